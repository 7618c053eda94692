//! Checks the replicas of an eventual space against the CRDT merge rules of `docs/eventual.md`.
//!
//! Each write to a *group* of keys also appends its number to the group's list, and each reply
//! includes that list. A reply thus shows which writes its replica had, and the reply to a write
//! shows its causal past. That determines the values: a write replaces exactly the writes it had
//! seen. The checker knows nothing of dots, batches or epochs.
//!
//! The causal past of a write is uncertain if its reply was lost, or if it was adopted from a
//! retired replica. The checker then uses a lower and an upper bound, and rejects a value that no
//! past between them explains. An adopted write may replace earlier writes that it had not seen,
//! but never a later one.

use std::collections::BTreeSet;

/// The most writes to a group. One bit per write, plus a write's number above them, must fit
/// exactly in a floating-point score.
pub(crate) const WRITES_MAX: usize = 46;

/// The values of a group that writes assign, increment and remove. Set members are only present or
/// absent.
pub(crate) const CELLS: [&str; 8] =
    ["register", "counter", "field 0", "field 1", "member 0", "member 1", "score 0", "score 1"];
pub(crate) const MEMBERS: [usize; 2] = [4, 5];

/// Timestamp tolerance: clocks count milliseconds, and a write may get the next one.
const CLOCK_US: u64 = 3_000;

/// A set of writes to a group, as a bit mask.
pub(crate) type Writes = u64;

/// What a write does to a cell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Act {
    /// Assigns [`put_value`].
    Put,
    /// Increments by the write's bit.
    Add,
    Remove,
}

/// How a write ended for its client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    Unknown,
    Refused,
    Acknowledged { at_us: u64 },
}

#[derive(Clone, Debug)]
pub(crate) struct Write {
    pub(crate) sent_us: u64,
    pub(crate) fate: Fate,
    /// It is a transaction, which also adds its bit to the group's sum.
    pub(crate) is_transaction: bool,
    pub(crate) acts: Vec<(usize, Act)>,
    /// `Some` if the write sends `PERSIST` for the lease: whether that succeeded.
    pub(crate) persists: Option<bool>,
    /// The writes that its replica already had, if the reply arrived.
    pub(crate) saw: Option<Writes>,
}

/// The state of a group in one reply.
#[derive(Clone, Debug)]
pub(crate) struct View {
    /// `None` for the final reads.
    pub(crate) client: Option<usize>,
    pub(crate) asked_us: u64,
    /// The writes that the session had already made or seen.
    pub(crate) floor: Writes,
    pub(crate) list: Vec<usize>,
    pub(crate) values: Option<Values>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Values {
    pub(crate) sum: u64,
    pub(crate) cells: [Option<u64>; CELLS.len()],
    pub(crate) has_lease: bool,
    /// Every transaction submits its [`score`] with `ZADD GT`.
    pub(crate) high_score: Option<u64>,
}

/// Keys of one slot, and their history.
#[derive(Clone, Debug, Default)]
pub(crate) struct Group {
    pub(crate) writes: Vec<Write>,
    pub(crate) views: Vec<View>,
    /// The TTL of the lease, a key that the first write creates.
    pub(crate) lease_ms: u64,
}

/// Events of a run that weaken the guarantees. Writes are identified by [`write_id`].
#[derive(Clone, Debug, Default)]
pub struct Mishaps {
    /// Writes that may have existed only on a permanently lost node.
    pub(crate) may_be_lost: BTreeSet<u64>,
    /// Writes adopted from retired replicas.
    pub(crate) adopted: BTreeSet<u64>,
    /// The nodes' clocks disagreed.
    pub(crate) clocks_differ: bool,
    /// A wall clock was set back.
    pub(crate) clock_set_back: bool,
    /// When all wall clocks first stepped together. A node that is cut off does not follow such a step.
    pub(crate) all_stepped_us: Option<u64>,
}

/// Returns an id for a write that is unique across groups.
pub(crate) fn write_id(group: usize, write: usize) -> u64 {
    (group * WRITES_MAX + write) as u64
}

/// Returns the value that a write assigns to a cell.
pub(crate) fn put_value(write: usize) -> u64 {
    (write as u64 + 1) << WRITES_MAX
}

/// Returns the score that a write submits. Scores are uncorrelated with the order of writes.
pub(crate) fn score(write: usize) -> u64 {
    1 + write as u64 * 17 % 47
}

impl View {
    pub(crate) fn has(&self) -> Writes {
        self.list.iter().fold(0, |all, write| all | 1 << write)
    }
}

impl Group {
    /// Checks all views of group `number`. The last view is from the healed cluster.
    pub(crate) fn check(&self, number: usize, mishaps: &Mishaps) -> Result<(), String> {
        let among = |ids: &BTreeSet<u64>| {
            let all = (0..self.writes.len()).filter(|n| ids.contains(&write_id(number, *n)));
            all.fold(0, |all, write| all | 1 << write)
        };
        let last = self.views.last().expect("each group has a final read");
        let lost = among(&mishaps.may_be_lost) & !last.has();
        let oracle = Oracle::new(self, among(&mishaps.adopted), lost, mishaps);
        for (nth, view) in self.views.iter().enumerate() {
            oracle.check(view, &self.views[..nth]).map_err(|why| {
                let who = view.client.map_or("the final read".into(), |n| format!("client {n}"));
                format!("{why}; {who} (sent at {} µs) saw {:?}", view.asked_us, view.list)
            })?;
        }
        let acknowledged = oracle.those(|write| matches!(write.fate, Fate::Acknowledged { .. }));
        let seen = self.views.iter().fold(0, |all, view| all | view.has());
        match first((acknowledged | seen) & !last.has() & !lost) {
            Some(write) => Err(format!("a write is lost: {}", oracle.describe(write))),
            None => Ok(()),
        }
    }
}

struct Oracle<'a> {
    group: &'a Group,
    mishaps: &'a Mishaps,
    adopted: Writes,
    lost: Writes,
    /// By write: the lower and the upper bound of its causal past.
    saw: Vec<Writes>,
    may_have_seen: Vec<Writes>,
}

impl<'a> Oracle<'a> {
    fn new(group: &'a Group, adopted: Writes, lost: Writes, mishaps: &'a Mishaps) -> Self {
        let saw: Vec<Writes> = group.writes.iter().map(|write| write.saw.unwrap_or(0)).collect();
        let views: Vec<Writes> = group.views.iter().map(View::has).collect();
        let upper = |write: usize| {
            let bit = 1 << write;
            let later = (0..saw.len()).filter(|other| saw[*other] & bit != 0);
            let not_later = !later.fold(bit, |all, other| all | 1 << other);
            if adopted & bit != 0 {
                return not_later;
            }
            let with_it = views.iter().filter(|has| *has & bit != 0);
            with_it.fold(not_later, |all, has| all & has)
        };
        let may_have_seen = (0..saw.len()).map(upper).collect();
        let mut oracle = Self { group, mishaps, adopted, lost, saw, may_have_seen };
        for write in each(adopted) {
            let later = (0..group.writes.len()).filter(|other| oracle.is_later(*other, write));
            oracle.may_have_seen[write] &= !later.fold(0, |all: Writes, other| all | 1 << other);
        }
        oracle
    }

    fn check(&self, view: &View, earlier: &[View]) -> Result<(), String> {
        self.check_list(view)?;
        let (has, Some(values)) = (view.has(), &view.values) else { return Ok(()) };
        let sum = has & self.those(|write| write.is_transaction);
        if values.sum != sum {
            return Err(format!(
                "a transaction is partly visible or applied twice: the sum is {:#b}, not {sum:#b}",
                values.sum
            ));
        }
        let high_score = each(sum).map(score).max();
        if values.high_score != high_score {
            return Err(format!("the high score is {:?}, not {high_score:?}", values.high_score));
        }
        for (cell, value) in values.cells.into_iter().enumerate() {
            self.check_cell(has, cell, value).map_err(|why| {
                let on_it = self.those(|write| write.acts.iter().any(|(at, _)| *at == cell));
                let writes: Vec<_> = each(has & on_it).map(|write| self.describe(write)).collect();
                format!("{}: {why}; history: {}", CELLS[cell], writes.join(", "))
            })?;
        }
        let differs = |other: &&View| {
            other.values.as_ref().is_some_and(|it| it.cells != values.cells) && other.has() == has
        };
        if let Some(other) = earlier.iter().find(differs).filter(|_| has & self.adopted == 0) {
            return Err(format!(
                "the same writes merged to both {values:?} and {:?}",
                other.values
            ));
        }
        self.check_lease(view, values.has_lease)
    }

    fn check_list(&self, view: &View) -> Result<(), String> {
        let mut before: Writes = 0;
        for &write in &view.list {
            if before & 1 << write != 0 {
                return Err(format!("a write was executed twice: {}", self.describe(write)));
            } else if self.group.writes[write].fate == Fate::Refused {
                return Err(format!("a refused write was executed: {}", self.describe(write)));
            } else if let Some(cause) = first(self.saw[write] & !before) {
                return Err(format!(
                    "causal order is violated: write {cause} does not precede {}",
                    self.describe(write)
                ));
            }
            before |= 1 << write;
        }
        if let Some(write) = first(view.floor & !before & !self.lost) {
            return Err(format!("a session no longer sees {}", self.describe(write)));
        }
        let last = self.group.views.last().expect("there is at least one view");
        let both = before & last.has();
        let shared = |write: &&usize| both & 1 << **write != 0;
        if !view.list.iter().filter(shared).eq(last.list.iter().filter(shared)) {
            return Err(format!("the final list has a different order: {:?}", last.list));
        }
        Ok(())
    }

    fn check_cell(&self, has: Writes, cell: usize, value: Option<u64>) -> Result<(), String> {
        let doing = |act| has & self.those(|write| write.acts.contains(&(cell, act)));
        let [puts, adds, removals] = [Act::Put, Act::Add, Act::Remove].map(doing);
        let outranked = self.outranked(cell, [puts, adds, removals]);
        let replaced_by = |writes, seen: &[Writes]| each(writes).fold(0, |all, by| all | seen[by]);
        // Increments that an outranked write had seen stay in the sum with those that outranked it.
        let may_stay = !replaced_by((puts | removals) & !outranked, &self.saw);
        let must_stay = !replaced_by(puts | removals, &self.may_have_seen) & !outranked;
        let Some(value) = value else {
            let missing = first((puts | adds) & must_stay);
            return missing.map_or(Ok(()), |n| {
                Err(format!("write {n} is missing, but no write superseded it"))
            });
        };
        if MEMBERS.contains(&cell) {
            return if puts & may_stay == 0 {
                Err("the member is present without a surviving add".into())
            } else {
                Ok(())
            };
        }
        let added = value & (put_value(0) - 1);
        if let Some(write) = first(added & !(adds & may_stay)) {
            return Err(format!("the increment of write {write} should not be visible"));
        } else if let Some(write) = first(adds & must_stay & !added) {
            return Err(format!(
                "the increment of write {write} is missing, but no write superseded it"
            ));
        }
        let Some(shown) = ((value >> WRITES_MAX) as usize).checked_sub(1) else {
            return match first(puts & must_stay) {
                Some(write) => Err(format!("write {write} is missing, but no write superseded it")),
                None if added == 0 => Err("the value 0 was never written".into()),
                None => Ok(()),
            };
        };
        if shown >= WRITES_MAX || puts & may_stay & 1 << shown == 0 {
            return Err(format!("write {shown} should not be visible"));
        }
        let is_later = |write: &usize| self.is_later(*write, shown);
        match each(puts & must_stay).find(is_later) {
            Some(write) => Err(format!("write {shown} wins over the later write {write}")),
            None => Ok(()),
        }
    }

    /// Returns the writes to a cell that adoption may have dropped. A write yields to a concurrent
    /// one that is not earlier; a removal or set operation yields to any concurrent assignment.
    fn outranked(&self, cell: usize, [puts, adds, removals]: [Writes; 3]) -> Writes {
        let is_outranked = |write: &usize| {
            let bit = 1 << write;
            let yields = removals & bit != 0 || MEMBERS.contains(&cell);
            let concurrent = each((puts | adds) & !self.saw[*write] & !bit);
            concurrent
                .filter(|other| self.saw[*other] & bit == 0)
                .any(|other| !self.is_later(*write, other) || yields && puts & 1 << other != 0)
        };
        each(self.adopted & (puts | removals)).filter(is_outranked).fold(0, |all, n| all | 1 << n)
    }

    /// Whether `write` is later than `other` by every clock.
    fn is_later(&self, write: usize, other: usize) -> bool {
        let Fate::Acknowledged { at_us } = self.group.writes[other].fate else { return false };
        !self.mishaps.clocks_differ
            && self.mishaps.all_stepped_us.is_none_or(|stepped_us| at_us < stepped_us)
            && at_us + CLOCK_US < self.group.writes[write].sent_us
    }

    fn check_lease(&self, view: &View, has_lease: bool) -> Result<(), String> {
        let (has, maker) = (view.has(), &self.group.writes[0]);
        let did = self.those(|write| write.persists == Some(true));
        let may_have = did | self.those(|it| it.persists.is_some() && it.fate == Fate::Unknown);
        // Replicas do not wait for a clock that passed the expiry time before it was set back.
        let counts = if self.mishaps.clock_set_back { 0 } else { did };
        if let Some(write) = first(has & counts).filter(|_| !has_lease) {
            return Err(format!("a key expired despite {}", self.describe(write)));
        }
        let is_over = match maker.fate {
            Fate::Acknowledged { at_us } if !self.mishaps.clocks_differ => {
                view.asked_us > at_us + 1_000 * self.group.lease_ms + CLOCK_US
            }
            _ => false,
        };
        if has_lease && (has & 1 == 0 || is_over && has & may_have == 0) {
            return Err(format!("a key outlived its TTL of {} ms", self.group.lease_ms));
        }
        Ok(())
    }

    fn those(&self, is_one: impl Fn(&Write) -> bool) -> Writes {
        let writes = self.group.writes.iter().enumerate();
        writes.filter(|(_, write)| is_one(write)).fold(0, |all, (n, _)| all | 1 << n)
    }

    fn describe(&self, number: usize) -> String {
        let Write { sent_us, fate, acts, saw, .. } = &self.group.writes[number];
        let acts: Vec<_> = acts.iter().map(|(at, act)| format!("{act:?} {}", CELLS[*at])).collect();
        let saw = saw.map_or("?".into(), |saw| format!("{:?}", Vec::from_iter(each(saw))));
        let adoption = if self.adopted & 1 << number == 0 { "" } else { ", adopted" };
        format!(
            "write {number} ({}; sent at {sent_us} µs, {fate:?}, saw {saw}{adoption})",
            acts.join(", ")
        )
    }
}

fn each(writes: Writes) -> impl Iterator<Item = usize> {
    (0..WRITES_MAX).filter(move |write| writes & 1 << write != 0)
}

fn first(writes: Writes) -> Option<usize> {
    each(writes).next()
}

#[cfg(test)]
mod tests {
    use super::Act::{Add, Put, Remove};
    use super::*;

    const COUNTER: usize = 1;

    /// Whether the checker accepts `value` after these writes, each given with its causal past.
    fn may_be(writes: &[(Act, Option<Writes>)], value: Option<u64>, adopted: &[u64]) -> bool {
        let write = |&(act, saw): &(Act, Option<Writes>)| Write {
            sent_us: 0,
            fate: saw.map_or(Fate::Unknown, |_| Fate::Acknowledged { at_us: 0 }),
            is_transaction: true,
            acts: vec![(COUNTER, act)],
            persists: None,
            saw,
        };
        let mut cells = [None; CELLS.len()];
        cells[COUNTER] = value;
        let view =
            |list: Vec<usize>, values| View { client: None, asked_us: 0, floor: 0, list, values };
        let own = |(n, (_, saw)): (usize, &(Act, Option<Writes>))| {
            Some(view(each((*saw)? | 1 << n).collect(), None))
        };
        let mut views: Vec<View> = writes.iter().enumerate().filter_map(own).collect();
        let values = Values {
            sum: (1 << writes.len()) - 1,
            cells,
            has_lease: false,
            high_score: (0..writes.len()).map(score).max(),
        };
        views.push(view((0..writes.len()).collect(), Some(values)));
        let mishaps = Mishaps { adopted: adopted.iter().copied().collect(), ..Mishaps::default() };
        Group { writes: writes.iter().map(write).collect(), views, lease_ms: 0 }
            .check(0, &mishaps)
            .is_ok()
    }

    #[test]
    fn a_write_replaces_what_it_saw_and_nothing_else() {
        let writes = [(Put, Some(0)), (Remove, Some(0b1)), (Add, Some(0b1))];
        assert!(may_be(&writes, Some(0b100), &[]));
        for wrong in [None, Some(0), Some(put_value(0) + 0b100), Some(0b1000)] {
            assert!(!may_be(&writes, wrong, &[]), "{wrong:?}");
        }
    }

    #[test]
    fn an_unanswered_or_adopted_write_may_have_seen_more() {
        for (saw, adopted, may_be_gone) in
            [(Some(0), &[][..], false), (None, &[], true), (Some(0), &[1], true)]
        {
            let writes = [(Put, Some(0)), (Remove, saw)];
            assert!(may_be(&writes, Some(put_value(0)), adopted));
            assert_eq!(may_be(&writes, None, adopted), may_be_gone);
        }
        assert!(!may_be(&[(Remove, None), (Put, Some(0b1))], None, &[0]));
    }
}
