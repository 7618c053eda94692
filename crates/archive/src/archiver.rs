//! The archiver: what to ask the nodes next, and what to keep of their answers.
//!
//! It copies the table of each shard once, while it follows the shard's log from before that copy. Now
//! and then it makes a *cut*, a moment of all shards:
//!
//! ```text
//!  archiver                          nodes
//!   │ about: which shards are there?   │ the cluster map, version 7
//!   │ moment 12:00:07                  │ each worker tells all others before it tells them anything
//!   ├─────────────────────────────────▶│ else, and notes how far the logs have come that it leads
//!   │ log of each shard                │
//!   │◀─────────────────────────────────┤ term 3, entries …, and at 12:00:07 it ended at 512
//!   │ log of each shard, once more     │ still term 3
//!   │ about                            │ still version 7
//!   │ cut: each shard up to its end    │
//! ```
//!
//! # Why a cut has no half transaction
//!
//! Say that entry `e` lies behind the end of its shard, and had an effect `f` on another shard. The
//! leader of `e` knew of the moment when it proposed `e`, because it led from before the moment until
//! all ends were known: its term says so. So every message that `e` caused went out behind the news of
//! the moment, and so did the messages that these caused. Whoever proposed `f` therefore knew as well,
//! and `f` lies behind the end of its shard too. What a cut has is what a power failure of all nodes
//! could have left, and nodes know how to go on from there.
//!
//! A table is copied anew when the log behind its copy has become long: who restores it goes through
//! that.
//!
//! Where another replica takes the lead meanwhile, or the cluster map changes, there is no cut, and the
//! next one is tried soon. Clients are no part of this: one that writes at two nodes within the time
//! that a message takes may find only its second write before the cut.

use crate::answer::{About, LogAnswer, TableAnswer};
use crate::record::{Cut, Record};
use quorate_base::{Index, Millis, ShardId, Term};
use std::collections::BTreeMap;

/// Tables that are copied at the same time: nodes keep their files for so long.
/// At the bound: the next waits.
const COPIES_MAX: usize = 4;

/// How soon a shard is asked again that could not answer.
const LATER_MS: Millis = 20;

/// How soon a log is asked again that had much to say, something, or nothing.
const PAUSES_MS: [Millis; 3] = [0, 200, 1_000];

/// So many bytes of entries are much.
const MUCH_BYTES: usize = 256 << 10;

/// A shard is copied anew when the log behind its copy has as many bytes as its table, and so many.
const LOG_BYTES_MIN: u64 = 16 << 20;

/// And after so long, if there is anything behind its copy: nobody could delete an old log otherwise.
const COPY_MS_MAX: Millis = 24 * 3_600 * 1_000;

/// Cuts are at least so far apart for each shard that there is: each is asked several times.
const CUT_MS_PER_SHARD: Millis = 10;

/// A cut that is not complete after so long is given up, and the next one is tried.
const CUT_MS: Millis = 5_000;

/// The next one is tried so soon.
const AGAIN_MS: Millis = 500;

/// Copies of fewer bytes say little of how large other tables are.
const SAMPLE_BYTES: f64 = 65_536.0;

/// A question to the nodes, `QUORATE ARCHIVE …`. Whichever node is asked passes it on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ask {
    /// What there is.
    About,
    /// It is so late.
    Moment {
        /// By the archiver's clock.
        time: Millis,
        /// Up to when its backup has everything; 0 for nothing yet.
        backed_up: Millis,
    },
    /// The entries of a log, if the archiver has it up to some index.
    Log {
        /// Whose.
        shard: ShardId,
        /// Up to where it has everything, and the term of that entry or 0; none yet.
        after: Option<(Index, Term)>,
    },
    /// A piece of a table.
    Table {
        /// Whose.
        shard: ShardId,
        /// What the table must have at least.
        since: Index,
        /// Where the piece begins.
        from: Vec<u8>,
    },
}

impl Ask {
    /// The command, as the archiver with this id sends it.
    pub fn command(&self, archiver: u64) -> Vec<Vec<u8>> {
        let text = |number: u64| number.to_string().into_bytes();
        let mut command: Vec<Vec<u8>> = vec![b"QUORATE".into(), b"ARCHIVE".into()];
        match self {
            Self::About => command.push(b"ABOUT".into()),
            Self::Moment { time, backed_up } => {
                command.extend([b"MOMENT".into(), text(*time), text(*backed_up), text(0)]);
            }
            Self::Log { shard, after } => {
                command.extend([b"LOG".into(), text((*shard).into()), text(archiver)]);
                command.extend(after.iter().flat_map(|(index, term)| [text(*index), text(*term)]));
            }
            Self::Table { shard, since, from } => {
                command.extend([b"TABLE".into(), text((*shard).into())]);
                command.extend([text(archiver), text(*since), from.clone()]);
            }
        }
        command
    }
}

/// See the module.
#[derive(Debug)]
pub struct Archiver {
    every_ms: Millis,
    about: About,
    shards: BTreeMap<ShardId, Shard>,
    phase: Phase,
    /// When the phase goes on, or is given up.
    until: Millis,
    /// A question that concerns no single shard is under way.
    is_asked: bool,
    /// Up to when everything is kept.
    backed_up: Millis,
    progress: Progress,
}

/// How far an archiver is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Shards whose tables are copied.
    pub copied: usize,
    /// All shards.
    pub shards: usize,
    /// Bytes of tables and logs so far.
    pub bytes: u64,
    /// About how many bytes of tables are still to be copied, once the nodes have told their sizes.
    pub bytes_left: Option<u64>,
    /// Shards that had to be copied anew, because their logs had gone on without the archiver.
    pub gaps: u64,
    /// These are not the logs that the archiver followed before: nothing may be added to that backup.
    pub is_other: bool,
    /// The last piece of a table came from a worker that serves clients.
    pub is_busy: bool,
    /// When the last cut was.
    pub cut: Option<Millis>,
}

/// Where a shard stands.
#[derive(Clone, Debug, Default)]
struct Shard {
    /// The number of the copy that counts.
    copy: u64,
    /// Its log is here from behind this index on.
    since: Option<Index>,
    /// And up to this one.
    after: Index,
    /// The term of that entry, 0 if it is not known.
    after_term: Term,
    /// The term in which it was led when it last answered.
    term: Term,
    /// One copy of it is complete.
    has_copy: bool,
    /// What its leader says that it takes in memory.
    size: Option<u64>,
    /// When the last copy was, and what it and the log behind it take.
    copied_at: Millis,
    table_bytes: u64,
    log_bytes: u64,
    table: Table,
    log_asked: bool,
    /// It was asked when all ends were known.
    proves: bool,
    /// Nothing of its log is wanted before.
    log_at: Millis,
    /// Of the cut under way: the term in which it was led before, and its end.
    led_in: Term,
    end: Option<Index>,
    /// It has answered in that term since all ends are known.
    is_proven: bool,
}

impl Shard {
    /// The new copy must contain the log so far. The node's table may not have been flushed since the
    /// last copy, and would then replace none of it.
    fn renew(&mut self) {
        self.copy += 1;
        (self.table, self.since) = (Table::Missing, Some(self.after));
    }

    fn is_copy_old(&self, now: Millis) -> bool {
        let is_long = self.log_bytes >= self.table_bytes.max(LOG_BYTES_MIN);
        is_long || self.log_bytes > 0 && now >= self.copied_at + COPY_MS_MAX
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
enum Table {
    #[default]
    Missing,
    /// The piece of this number begins here.
    Copying {
        number: u64,
        from: Vec<u8>,
        is_asked: bool,
        at: Millis,
    },
    Copied,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Until the next cut.
    Resting,
    /// Which shards are there?
    Looking,
    /// The moment is to be told.
    Beginning,
    /// All ends are wanted.
    Ending(Millis),
    /// They are known; the leaders must still be the same.
    Proving(Millis),
    /// So must the cluster map.
    Checking(Millis),
}

impl Archiver {
    /// One that has nothing yet, and makes a cut so often.
    pub fn new(every_ms: Millis) -> Self {
        Self {
            every_ms,
            about: About::default(),
            shards: BTreeMap::new(),
            phase: Phase::Resting,
            until: 0,
            is_asked: false,
            backed_up: 0,
            progress: Progress::default(),
        }
    }

    /// One that goes on where another one ended at `now`: of these shards it had everything up to an
    /// index, an entry of this term or, if that is not known, of term 0.
    pub fn resume(now: Millis, every_ms: Millis, ends: &BTreeMap<ShardId, (Index, Term)>) -> Self {
        let shard = |(&shard, &(after, after_term)): (&ShardId, &(Index, Term))| {
            let table = Table::Copied;
            let (has_copy, copied_at, since) = (true, now, Some(after));
            (
                shard,
                Shard { has_copy, copied_at, since, after, after_term, table, ..Shard::default() },
            )
        };
        let shards = ends.iter().map(shard).collect();
        Self { shards, ..Self::new(every_ms) }
    }

    /// The copy of a shard was lost on its way to where it is to be kept. Another one begins at `at`.
    pub fn copy_again(&mut self, shard: ShardId, at: Millis) {
        if let Some(shard) = self.shards.get_mut(&shard) {
            shard.copy += 1;
            shard.table = Table::Copying { number: 0, from: Vec::new(), is_asked: false, at };
        }
    }

    /// Copies a shard again so that its old log can be deleted. With `delays_cuts` no cut is made until
    /// the copy is complete.
    pub fn renew(&mut self, shard: ShardId, delays_cuts: bool) {
        if let Some(shard) = self.shards.get_mut(&shard).filter(|it| it.table == Table::Copied) {
            shard.renew();
            shard.has_copy &= !delays_cuts;
        }
    }

    /// Everything up to a cut is where it is to be kept. The nodes are told, to show it.
    pub fn has_kept(&mut self, cut: Millis) {
        self.backed_up = cut;
    }

    /// How far it is.
    pub fn progress(&self) -> Progress {
        let copied = self.shards.values().filter(|shard| shard.has_copy).count();
        let (shards, bytes_left) = (self.shards.len(), self.bytes_left());
        Progress { copied, shards, bytes_left, ..self.progress.clone() }
    }

    /// Tables are smaller or larger than shards are in memory. Those that are copied show by how much.
    fn bytes_left(&self) -> Option<u64> {
        let (mut tables, mut sizes) = (SAMPLE_BYTES, SAMPLE_BYTES);
        for shard in self.shards.values().filter(|shard| shard.table == Table::Copied) {
            // Of a backup that was resumed it is not known what they took.
            if let Some(size) = shard.size.filter(|_| shard.table_bytes > 0) {
                tables += shard.table_bytes as f64;
                sizes += size as f64;
            }
        }
        let left = |shard: &Shard| {
            let whole = (shard.size? as f64 * tables / sizes) as u64;
            Some(whole.saturating_sub(shard.table_bytes))
        };
        let mut missing = self.shards.values().filter(|shard| !shard.has_copy);
        missing.try_fold(0, |sum: u64, shard| Some(sum.saturating_add(left(shard)?)))
    }

    /// What to ask now, one question after the other. Tables are left out while the archiver is not to
    /// read so fast.
    pub fn next(&mut self, now: Millis, copies: bool) -> Option<Ask> {
        if matches!(self.phase, Phase::Ending(_) | Phase::Proving(_)) && now >= self.until {
            self.give_up(now);
        }
        if !self.is_asked
            && let Some(ask) = self.next_of_all(now)
        {
            self.is_asked = true;
            return Some(ask);
        }
        let wants_log = |(_, shard): &(_, &mut Shard)| !shard.log_asked && now >= shard.log_at;
        if let Some((&id, shard)) = self.shards.iter_mut().find(wants_log) {
            shard.log_asked = true;
            shard.proves = matches!(self.phase, Phase::Proving(_));
            let after = shard.since.map(|_| (shard.after, shard.after_term));
            return Some(Ask::Log { shard: id, after });
        }
        if copies { self.next_table(now) } else { None }
    }

    fn next_of_all(&mut self, now: Millis) -> Option<Ask> {
        match self.phase {
            Phase::Resting if now >= self.until => {
                self.phase = Phase::Looking;
                Some(Ask::About)
            }
            Phase::Beginning => Some(Ask::Moment { time: now, backed_up: self.backed_up }),
            Phase::Checking(_) => Some(Ask::About),
            _ => None,
        }
    }

    fn next_table(&mut self, now: Millis) -> Option<Ask> {
        let under_way = |shard: &&Shard| matches!(shard.table, Table::Copying { .. });
        let mut count = self.shards.values().filter(under_way).count();
        // Where logs grow faster than tables are read, the first shards would take all turns otherwise.
        let is_due = |shard: &Shard| shard.table == Table::Missing || !shard.has_copy;
        if !self.shards.values().any(is_due) {
            let is_old =
                |shard: &&mut Shard| shard.table == Table::Copied && shard.is_copy_old(now);
            self.shards.values_mut().filter(is_old).for_each(Shard::renew);
        }
        for (&id, shard) in &mut self.shards {
            let Some(since) = shard.since else { continue };
            if shard.table == Table::Missing && count < COPIES_MAX {
                count += 1;
                shard.table =
                    Table::Copying { number: 0, from: Vec::new(), is_asked: false, at: now };
            }
            if let Table::Copying { from, is_asked, at, .. } = &mut shard.table
                && !*is_asked
                && now >= *at
            {
                *is_asked = true;
                return Some(Ask::Table { shard: id, since, from: from.clone() });
            }
        }
        None
    }

    /// When there may be something to ask again, if nothing is answered before.
    pub fn next_at(&self) -> Millis {
        let logs = self.shards.values().filter(|shard| !shard.log_asked).map(|shard| shard.log_at);
        let tables = self.shards.values().filter_map(|shard| match shard.table {
            Table::Copying { is_asked: false, at, .. } => Some(at),
            _ => None,
        });
        let phase = match self.phase {
            Phase::Resting | Phase::Ending(_) | Phase::Proving(_) => Some(self.until),
            Phase::Looking | Phase::Beginning | Phase::Checking(_) => (!self.is_asked).then_some(0),
        };
        logs.chain(tables).chain(phase).min().unwrap_or(self.until)
    }

    /// A question was answered; what is to be kept is appended to `records`. Questions without an
    /// answer that makes sense are asked again.
    pub fn on_answer(
        &mut self,
        now: Millis,
        ask: &Ask,
        answer: Option<&[u8]>,
        records: &mut Vec<Record>,
    ) {
        match ask {
            Ask::About => {
                self.is_asked = false;
                match answer.and_then(About::decode) {
                    Some(about) => self.on_about(now, about, records),
                    None => self.give_up(now),
                }
            }
            Ask::Moment { .. } => {
                self.is_asked = false;
                let moment = answer.and_then(|text| std::str::from_utf8(text).ok()?.parse().ok());
                match moment {
                    Some(moment) if self.phase == Phase::Beginning => self.begin_cut(now, moment),
                    _ => self.give_up(now),
                }
            }
            Ask::Log { shard, .. } => {
                let answer = answer.and_then(LogAnswer::decode).unwrap_or(LogAnswer::Later);
                self.on_log(now, *shard, answer, records);
            }
            Ask::Table { shard, from, .. } => {
                let answer = answer.and_then(TableAnswer::decode).unwrap_or(TableAnswer::Later);
                self.on_table(now, *shard, from, answer, records);
            }
        }
    }

    fn on_about(&mut self, now: Millis, about: About, records: &mut Vec<Record>) {
        if let Phase::Checking(moment) = self.phase {
            if about != self.about {
                return self.give_up(now);
            }
            let ends = self.shards.iter().map(|(id, shard)| (*id, shard.end.unwrap_or_default()));
            records.push(Record::Cut(Cut { time: moment, about, ends: ends.collect() }));
            self.progress.cut = Some(moment);
            let least_ms = self.shards.len() as u64 * CUT_MS_PER_SHARD;
            return self.rest(now + self.every_ms.max(least_ms));
        }
        self.shards.retain(|id, _| about.shards.contains(id));
        for &id in &about.shards {
            self.shards.entry(id).or_default();
        }
        self.about = about;
        if self.shards.values().all(|shard| shard.has_copy && shard.term > 0) {
            self.phase = Phase::Beginning;
        } else {
            self.rest(now + AGAIN_MS);
        }
    }

    fn begin_cut(&mut self, now: Millis, moment: Millis) {
        for shard in self.shards.values_mut() {
            (shard.led_in, shard.end, shard.is_proven) = (shard.term, None, false);
            shard.log_at = 0;
        }
        (self.phase, self.until) = (Phase::Ending(moment), now + CUT_MS);
    }

    fn on_log(&mut self, now: Millis, id: ShardId, answer: LogAnswer, records: &mut Vec<Record>) {
        let Some(shard) = self.shards.get_mut(&id) else { return };
        shard.log_asked = false;
        let (new_term, moments, entries) = match answer {
            LogAnswer::Here { term, commit, size, moments, entries } => {
                shard.size = size.or(shard.size);
                if shard.since.is_none() {
                    (shard.since, shard.after) = (Some(commit), commit);
                }
                (term, moments, entries)
            }
            LogAnswer::Later => return shard.log_at = now + LATER_MS,
            LogAnswer::Other => {
                self.progress.is_other = true;
                return shard.log_at = now + LATER_MS;
            }
            LogAnswer::Gone => {
                let copy = shard.copy + 1;
                *shard = Shard { copy, ..Shard::default() };
                self.progress.gaps += 1;
                return self.give_up(now);
            }
        };
        shard.term = new_term;
        // What was asked before a gap may come behind it.
        let entries: Vec<_> =
            entries.into_iter().filter(|entry| entry.index > shard.after).collect();
        let bytes: usize = entries.iter().map(|entry| entry.payload.len()).sum();
        let pause = usize::from(bytes < MUCH_BYTES) + usize::from(entries.is_empty());
        shard.log_at = now + PAUSES_MS[pause];
        if let Some(last) = entries.last() {
            (shard.after, shard.after_term) = (last.index, last.term);
            shard.log_bytes += bytes as u64;
            self.progress.bytes += bytes as u64;
            records.push(Record::Log { shard: id, entries });
        }
        let (Phase::Ending(moment) | Phase::Proving(moment)) = self.phase else { return };
        if shard.term != shard.led_in {
            return self.give_up(now);
        }
        if let Phase::Proving(_) = self.phase {
            shard.is_proven |= shard.proves;
        } else {
            let end = moments.iter().find(|(of, _)| *of == moment).map(|(_, index)| *index);
            shard.end = shard.end.or(end);
            if shard.end.is_none_or(|end| shard.after < end) {
                shard.log_at = now + LATER_MS;
            }
        }
        self.go_on(moment);
    }

    fn go_on(&mut self, moment: Millis) {
        let mut shards = self.shards.values_mut();
        match self.phase {
            Phase::Ending(_) if shards.all(|s| s.end.is_some_and(|end| s.after >= end)) => {
                self.phase = Phase::Proving(moment);
                for shard in self.shards.values_mut() {
                    shard.log_at = 0;
                }
            }
            Phase::Proving(_) if shards.all(|shard| shard.is_proven) => {
                self.phase = Phase::Checking(moment);
            }
            _ => {}
        }
    }

    fn on_table(
        &mut self,
        now: Millis,
        id: ShardId,
        of: &[u8],
        answer: TableAnswer,
        records: &mut Vec<Record>,
    ) {
        let Some(shard) = self.shards.get_mut(&id) else { return };
        let Table::Copying { number, from, is_asked, at } = &mut shard.table else { return };
        if from != of {
            return;
        }
        *is_asked = false;
        match answer {
            TableAnswer::Later => *at = now + LATER_MS,
            TableAnswer::Gone => {
                shard.copy += 1;
                shard.table = Table::Missing;
            }
            TableAnswer::Piece { mark, next, pairs, is_busy } => {
                self.progress.is_busy = is_busy;
                let bytes: usize = pairs.iter().map(|(key, value)| key.len() + value.len()).sum();
                self.progress.bytes += bytes as u64;
                let (copy, number, last) = (shard.copy, *number, next.is_none());
                if number == 0 {
                    (shard.table_bytes, shard.log_bytes) = (0, 0);
                }
                shard.table_bytes += bytes as u64;
                records.push(Record::Table { shard: id, copy, number, mark, last, pairs });
                shard.table = match next {
                    None => {
                        (shard.has_copy, shard.copied_at) = (true, now);
                        Table::Copied
                    }
                    Some(from) => {
                        Table::Copying { number: number + 1, from, is_asked: false, at: now }
                    }
                };
            }
        }
    }

    /// There will be no cut of this moment.
    fn give_up(&mut self, now: Millis) {
        if self.phase != Phase::Resting {
            self.rest(now + AGAIN_MS);
        }
    }

    fn rest(&mut self, until: Millis) {
        (self.phase, self.until) = (Phase::Resting, until);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Checkpoint;

    #[test]
    fn what_is_left_goes_by_sizes_and_not_by_shards() {
        const GB: u64 = 1 << 30;
        let shard = |size| Shard { size, ..Shard::default() };
        let shards = [(0, shard(Some(0))), (1, shard(Some(2 * GB))), (2, shard(None))].into();
        let mut archiver = Archiver { shards, ..Archiver::new(1) };
        let left = |archiver: &Archiver| archiver.progress().bytes_left.map(|left| left / GB);
        assert_eq!(left(&archiver), None);
        archiver.shards.insert(2, shard(Some(8 * GB)));
        assert_eq!(left(&archiver), Some(10));
        let copied = Shard { has_copy: true, table: Table::Copied, ..shard(Some(2 * GB)) };
        archiver.shards.insert(1, Shard { table_bytes: GB, ..copied });
        assert_eq!(left(&archiver), Some(4));
        archiver.shards.insert(2, Shard { table_bytes: 3 * GB, ..shard(Some(8 * GB)) });
        assert_eq!(left(&archiver), Some(1));
    }

    #[test]
    fn each_shard_gets_its_turn_however_fast_logs_grow() {
        let shard = |id| (id, Shard { since: Some(0), ..Shard::default() });
        let mut archiver = Archiver { shards: (0..10).map(shard).collect(), ..Archiver::new(1) };
        let mut copied = Vec::new();
        for _ in 0..20 {
            archiver.shards.values_mut().for_each(|shard| shard.log_bytes = LOG_BYTES_MIN);
            let Some(Ask::Table { shard, .. }) = archiver.next_table(0) else { panic!("none") };
            let (mark, pairs) = (Checkpoint::default(), Vec::new());
            let whole = TableAnswer::Piece { mark, next: None, pairs, is_busy: false };
            archiver.on_table(0, shard, &[], whole, &mut Vec::new());
            copied.push(shard);
        }
        assert_eq!(copied, (0..10).chain(0..10).collect::<Vec<_>>());
    }

    #[test]
    fn a_renewed_copy_contains_the_log_so_far() {
        let mut archiver = Archiver::resume(0, 1, &[(3, (10, 1))].into());
        archiver.shards.get_mut(&3).unwrap().after = 50;
        assert_eq!(archiver.next_table(0), None);
        archiver.renew(3, false);
        assert_eq!(archiver.next_table(0), Some(Ask::Table { shard: 3, since: 50, from: vec![] }));
    }
}
