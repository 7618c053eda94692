//! Transfers between accounts while an archiver follows all shards. Consistent cuts are restored
//! into new clusters, where the sum of the balances must be unchanged.

use super::players::{Play, Requests};
use super::wire::{Answer, Command, command};
use super::{FinalView, Options, Tally, Violation};
use crate::clock::EPOCH;
use crate::trace::shorten;
use quorate_archive::{About, Archiver, Ask, Cut, LogAnswer, Record};
use quorate_base::ShardId;
use quorate_base::prng::Prng;
use quorate_cluster::ClusterMap;
use quorate_node::Time;
use quorate_node::testing::backup::restored;
use quorate_resp::{Value as Reply, write_request};
use std::collections::BTreeMap;

/// Accounts, which lie in different shards.
const ACCOUNTS: u64 = 8;

/// How often a cut is made, depending on how many clients there are.
const CUT_MS: [u64; 3] = [30, 200, 700];

/// The archiver's pipeline depth.
const ASKS_MAX: usize = 20;

/// How many cuts are restored: the last one and some earlier ones.
const CHECKS_MAX: usize = 3;

/// How often, and at what interval, a restored node is polled for a reply.
const WAITS_MAX: usize = 400;
const WAIT_MS: u64 = 50;

/// The archiver's id.
const ARCHIVER: u64 = 1 << 63;

pub(super) enum Tag {
    Ask(Ask),
    /// `MULTI` or a queued command.
    Queued,
    Transfer(Transfer),
}

#[derive(Clone, Copy)]
pub(super) struct Transfer {
    from: usize,
    to: usize,
    amount: i64,
}

/// The `backups` load. The first client is the archiver.
pub(super) struct Backups {
    archiver: Archiver,
    records: Vec<Record>,
    /// For each eventual shard, how often the archived replica has changed.
    generations: BTreeMap<ShardId, u64>,
    seed: u64,
    /// The final reads of the preceding load, if any, with their replies.
    left: Option<Vec<(Vec<u8>, Vec<u8>)>>,
    /// The least and the most that each account can have. A refused transfer counts for neither.
    balances: [(i64, i64); ACCOUNTS as usize],
    tally: Tally,
}

impl Backups {
    pub(super) fn new(options: Options) -> Self {
        let archiver = Archiver::new(CUT_MS[options.clients % CUT_MS.len()]);
        let (records, generations, balances, tally) = Default::default();
        Self { archiver, records, generations, seed: 0, left: None, balances, tally }
    }

    /// Creates a load whose cuts must reproduce the final reads of the preceding load.
    pub(super) fn after(left: Vec<(Vec<u8>, Vec<u8>)>) -> Self {
        let archiver = Archiver::new(CUT_MS[0]);
        Self { archiver, left: Some(left), ..Self::new(Options::default()) }
    }

    /// Whether another replica of an eventual shard has answered. Like `quorate backup`, the load then
    /// copies that shard again.
    fn follow_replicas(&mut self, ask: &Ask, answer: &[u8]) -> bool {
        match ask {
            Ask::About => {
                let map = About::decode(answer).and_then(|about| ClusterMap::decode(&about.map));
                for shard in map.into_iter().flat_map(|map| map.copies.into_keys()) {
                    self.generations.entry(shard).or_default();
                }
                false
            }
            Ask::Log { shard: moved, .. }
                if matches!(LogAnswer::decode(answer), Some(LogAnswer::Other)) =>
            {
                let Some(generation) = self.generations.get_mut(moved) else { return false };
                *generation += 1;
                self.records.retain(|record| matches!(record, Record::Table { shard, .. } | Record::Log { shard, .. } if shard != moved));
                true
            }
            _ => false,
        }
    }

    /// Widens the balance bounds for a transfer in flight. A `sign` of -1 undoes that.
    fn widen(&mut self, Transfer { from, to, amount }: Transfer, sign: i64) {
        self.balances[from].0 -= sign * amount;
        self.balances[to].1 += sign * amount;
    }

    fn check_balances(&self, view: &FinalView) -> Result<(), Violation> {
        for (account, request) in self.final_requests().iter().enumerate() {
            let balance = match view.answer(account, request)? {
                Reply::Bulk(digits) => String::from_utf8_lossy(&digits).parse().unwrap_or(i64::MAX),
                _ => 0,
            };
            let (least, most) = self.balances[account];
            if !(least..=most).contains(&balance) {
                let what =
                    format!("backups: account {account} has {balance}, not {least} to {most}");
                return Err(Violation::new(what));
            }
        }
        Ok(())
    }

    fn check(&self, cut: &Cut) -> Result<(), Violation> {
        let wrong = |why| Violation::new(format!("the backup at marker {}: {why}", cut.time));
        let mut node = restored(&self.records, cut).map_err(wrong)?;
        // An earlier clock would show keys that had expired and were not removed yet.
        node.now = node.now.max(Time::from_us(EPOCH + cut.time * 1_000, 0));
        let keys: String = (0..ACCOUNTS).map(|account| format!(" account:{account}")).collect();
        let text = node.patiently(&format!("MGET{keys}")).map_err(wrong)?;
        let amounts = text.split('|').filter_map(|part| part.parse::<i64>().ok());
        let sum = amounts.sum::<i64>();
        if sum != 0 {
            return Err(wrong(format!("the balances sum to {sum} instead of 0: {text}")));
        }
        let client = node.client();
        for (request, reply) in self.left.iter().flatten() {
            let mut found = node.send(client, request);
            for _ in 0..WAITS_MAX {
                if !found.is_empty() {
                    break;
                }
                node.advance(WAIT_MS);
                found = node.take(client);
            }
            if found != *reply {
                let [request, found, reply] = [request, &found, reply].map(|bytes| shorten(bytes));
                return Err(wrong(format!("{request} returned {found} instead of {reply}")));
            }
        }
        Ok(())
    }
}

impl Play for Backups {
    type Tag = Tag;

    fn name(&self) -> &'static str {
        "backups"
    }

    fn ask(
        &mut self,
        client: usize,
        now_us: u64,
        prng: &mut Prng,
        requests: &mut Requests<'_, Tag>,
    ) {
        if client == 0 {
            for _ in 0..ASKS_MAX {
                let Some(ask) = self.archiver.next(now_us / 1_000, true) else { return };
                let generation = match &ask {
                    Ask::Log { shard, .. } | Ask::Table { shard, .. } => {
                        self.generations.get(shard)
                    }
                    Ask::About | Ask::Moment { .. } => None,
                };
                requests.send(&ask.command(ARCHIVER + generation.unwrap_or(&0)), Tag::Ask(ask));
            }
            return;
        }
        self.seed = prng.next_u64();
        let from = prng.below(ACCOUNTS);
        let to = (from + 1 + prng.below(ACCOUNTS - 1)) % ACCOUNTS;
        let amount = 1 + prng.below(100);
        let commands: [Command; 4] = [
            command!["MULTI"],
            command!["DECRBY", format!("account:{from}"), amount],
            command!["INCRBY", format!("account:{to}"), amount],
            command!["EXEC"],
        ];
        let transfer = Transfer { from: from as usize, to: to as usize, amount: amount as i64 };
        self.widen(transfer, 1);
        let tags = [Tag::Queued, Tag::Queued, Tag::Queued, Tag::Transfer(transfer)];
        commands.iter().zip(tags).for_each(|(command, tag)| requests.send(command, tag));
    }

    fn hear(&mut self, _: usize, tag: Tag, reply: Reply, now_us: u64) -> Result<(), String> {
        let counted = match tag {
            Tag::Queued => return Ok(()),
            Tag::Ask(ask) => {
                let (number, gap);
                let answer = match &reply {
                    Reply::Bulk(bytes) if self.follow_replicas(&ask, bytes) => {
                        gap = LogAnswer::Gone.encode();
                        Some(&gap[..])
                    }
                    Reply::Bulk(bytes) => Some(&bytes[..]),
                    Reply::Int(moment) => {
                        number = moment.to_string();
                        Some(number.as_bytes())
                    }
                    _ => None,
                };
                self.archiver.on_answer(now_us / 1_000, &ask, answer, &mut self.records);
                return Ok(());
            }
            Tag::Transfer(transfer) => match Answer::from(reply) {
                Answer::Executed(_) => {
                    self.balances[transfer.from].1 -= transfer.amount;
                    self.balances[transfer.to].0 += transfer.amount;
                    &mut self.tally.acknowledged
                }
                Answer::Refused => {
                    self.widen(transfer, -1);
                    &mut self.tally.refused
                }
                Answer::Unknown(_) => &mut self.tally.unknown,
                Answer::Wrong(text) => return Err(format!("-{text}")),
            },
        };
        *counted += 1;
        Ok(())
    }

    fn hurries(&self, client: usize) -> bool {
        client == 0
    }

    fn lose(&mut self, _: usize, tags: Vec<Tag>) {
        for tag in tags {
            if let Tag::Ask(ask) = tag {
                self.archiver.on_answer(0, &ask, None, &mut self.records);
            }
        }
    }

    fn final_requests(&self) -> Vec<Vec<u8>> {
        let read = |account| {
            let mut request = Vec::new();
            write_request(&mut request, &["GET", &format!("account:{account}")]);
            request
        };
        // After another load nothing is read.
        (0..ACCOUNTS).filter(|_| self.left.is_none()).map(read).collect()
    }

    fn finish(&mut self, view: &FinalView, _: Vec<Tag>) -> Result<(), Violation> {
        self.check_balances(view)?;
        let cuts: Vec<&Cut> = self.records.iter().filter_map(Record::cut).collect();
        let Some((last, others)) = cuts.split_last() else { return Ok(()) };
        let mut prng = Prng::new(self.seed);
        if self.left.is_some() {
            return self.check(cuts[prng.below(cuts.len() as u64) as usize]);
        }
        self.check(last)?;
        for _ in 1..CHECKS_MAX.min(cuts.len()) {
            self.check(others[prng.below(others.len() as u64) as usize])?;
        }
        Ok(())
    }

    fn tally(&self) -> Tally {
        Tally { keys: self.records.iter().filter_map(Record::cut).count() as u64, ..self.tally }
    }
}
