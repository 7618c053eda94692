//! The stream of commands: each goes to the cluster, then to the reference, and the answers are compared.

use super::cluster::{Cluster, Conn};
use super::compare::Comparer;
use super::differences::is_allowed_refusal;
use super::generator::{Call, Context, Generator, script_loads};
use super::messages::Ledger;
use super::reference::{Reference, Session, strings};
use super::table::members;
use crate::chance::{one, ppm};
use crate::load::wire::{Answer, Command, command};
use crate::load::{Options, Tally};
use crate::queue::{MILLISECOND, Micros};
use quorate_base::Prng;
use quorate_node::ConnId;
use quorate_resp::Value;
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

/// The client that audits and resolves outcomes. It sends no random commands, so it keeps its
/// permissions.
pub(super) const AUDITOR: usize = 0;

/// How many commands a failure shows.
const HISTORY_MAX: usize = 40;

/// Commands that change users, functions or settings.
const DEFINITIONS: &str = "acl|setuser acl|deluser config|set function|load function|delete function|flush function|restore";

/// Commands that change which messages a connection can receive.
const LISTENING: &str = "subscribe psubscribe ssubscribe unsubscribe punsubscribe sunsubscribe hello \
                         reset client|tracking exec";

/// In the reply to an `EXEC` that a swap has aborted.
const SWAPPED: &str = "SWAPDB renumbered";

pub(super) type Checked<T = ()> = Result<T, String>;

/// A connection to the cluster and its twin at the reference.
pub(super) struct Pair {
    pub(super) conn: Conn,
    pub(super) twin: ConnId,
    /// Its client id in the cluster.
    pub(super) id: i64,
    pub(super) queued: Vec<Call>,
    /// When its last transaction began.
    queued_since: Micros,
    pub(super) ledger: Ledger,
    /// It has had tracking on, so the reference may remember keys that it read.
    has_tracked: bool,
    watch: Option<Watch>,
    /// When it last changed what it listens to.
    pub(super) listening_since: Micros,
}

/// The outcome of a command.
#[derive(Debug, PartialEq)]
pub(super) enum Fate {
    /// Both sides executed it; the cluster's reply.
    Executed(Value),
    /// Neither side did, because of a fault.
    Refused,
    /// Neither side did, because of an allowed difference.
    Different,
    /// The cluster may have executed it, and the reference has not. Holds the request id, if any.
    Unknown(Option<String>),
}

/// The keys that a client watches.
#[derive(Clone, Copy)]
struct Watch {
    since: Micros,
    has_stream: bool,
    has_missing: bool,
}

/// The state of the comparison.
pub(super) struct Stream {
    pub(super) cluster: Cluster,
    pub(super) reference: Reference,
    pub(super) prng: Prng,
    pub(super) comparer: Comparer,
    pub(super) pairs: BTreeMap<usize, Pair>,
    /// The version of users, functions and settings that nodes must have.
    pub(super) definitions: u64,
    /// The cluster has a size limit.
    pub(super) is_evicting: bool,
    /// Some connection has redirected its invalidations.
    pub(super) redirects: bool,
    /// Shards split and merge.
    pub(super) keys_move: bool,
    /// The reference's client ids by those of the cluster, also of clients that are gone.
    pub(super) ids: BTreeMap<i64, i64>,
    /// The arguments of the commands that a fault refused.
    pub(super) refused_args: BTreeSet<Vec<u8>>,
    /// When a command that may flush a database was last sent.
    flushed_at: Micros,
    generator: Generator,
    history: VecDeque<String>,
    tally: Rc<Cell<Tally>>,
}

impl Stream {
    pub(super) fn new(
        cluster: Cluster,
        seed: u64,
        options: &Options,
        tally: Rc<Cell<Tally>>,
    ) -> Self {
        let mut reference = Reference::new();
        Self {
            cluster,
            generator: Generator::new(&mut reference),
            reference,
            prng: Prng::new(seed),
            comparer: Comparer { tolerance_ms: options.tolerance_us / MILLISECOND },
            pairs: BTreeMap::new(),
            ids: BTreeMap::new(),
            refused_args: BTreeSet::new(),
            definitions: 0,
            is_evicting: false,
            redirects: false,
            keys_move: options.keys_move,
            flushed_at: 0,
            history: VecDeque::new(),
            tally,
        }
    }

    /// The last commands, for a report.
    pub(super) fn history(&self) -> String {
        self.history.iter().map(|line| format!("\n  {line}")).collect()
    }

    pub(super) fn count(&self, counter: fn(&mut Tally) -> &mut u64) {
        let mut tally = self.tally.get();
        *counter(&mut tally) += 1;
        self.tally.set(tally);
    }

    /// Sends one drawn command through a random connection. Returns whether a fault refused it.
    pub(super) async fn step(&mut self) -> Checked<bool> {
        let client = AUDITOR + 1 + self.prng.below(self.clients() as u64 - 1) as usize;
        if !self.connect(client).await? {
            self.cluster.sleep(MILLISECOND).await;
            return Ok(false);
        }
        let session = self.session(client);
        let call = self.draw(client, session);
        if call.is("scan") && !session.in_multi {
            return self.scan(client, call).await.map(|()| false);
        } else if call.is("evalsha evalsha_ro") {
            // A restart or `SCRIPT FLUSH` may have dropped them.
            for load in script_loads() {
                if self
                    .exchange(client, &load)
                    .await?
                    .is_none_or(|it| !matches!(it, Value::Bulk(_)))
                {
                    return Ok(false);
                }
            }
        }
        let refused = self.tally.get().refused;
        let reply = self.exchange(client, &call).await?;
        if call.is("swapdb") && reply.is_some_and(|reply| reply.is_simple("OK")) {
            self.write_everywhere().await?;
        }
        Ok(self.tally.get().refused > refused)
    }

    /// Writes to several shards through every connection, because some node may have missed a swap.
    async fn write_everywhere(&mut self) -> Checked {
        for client in AUDITOR + 1..self.clients() {
            if self.connect(client).await? {
                let value = self.cluster.now();
                let mset =
                    command!["MSET", "register:1", value, "register:2", value, "counter:a", value];
                self.exchange(client, &Call::of(mset)).await?;
            }
        }
        Ok(())
    }

    fn clients(&self) -> usize {
        self.cluster.state().sockets.len()
    }

    fn draw(&mut self, client: usize, session: Session) -> Call {
        if !self.cluster.was_healthy(self.cluster.now()) && ppm(&mut self.prng, 10_000) {
            return Call::of(command!["SWAPDB", 0, 1]);
        }
        if session.in_multi && ppm(&mut self.prng, 250_000) {
            return Call::of(command!["EXEC"]);
        } else if session.only_listens && ppm(&mut self.prng, 100_000) {
            return Call::of(command![one(&mut self.prng, &["RESET", "UNSUBSCRIBE", "PING"])]);
        }
        let ids: Vec<i64> = self.pairs.range(AUDITOR + 1..).map(|(_, pair)| pair.id).collect();
        let client_id = one(&mut self.prng, &[ids, vec![self.pairs[&client].id]].concat());
        let mut context =
            Context { prng: &mut self.prng, reference: &mut self.reference, client_id };
        loop {
            let call = self.generator.draw(&mut context);
            // The reference cannot follow a random choice, or a refusal, in the middle of a transaction.
            let redirects = call.args.iter().any(|arg| arg == b"REDIRECT");
            if !(session.in_multi && (call.writes_at_random() || redirects)) {
                return call;
            }
        }
    }

    pub(super) fn session(&mut self, client: usize) -> Session {
        self.reference.session(self.pairs[&client].twin)
    }

    /// Gives a client's new connection a twin. Returns whether the client is connected.
    pub(super) async fn connect(&mut self, client: usize) -> Checked<bool> {
        self.reference.advance_to(self.cluster.now());
        if self.pairs.get(&client).is_some_and(|pair| self.cluster.is_open(pair.conn)) {
            return Ok(true);
        }
        self.drop_pair(client);
        let Some(conn) = self.cluster.conn(client) else { return Ok(false) };
        let Some(Value::Int(id)) = self.cluster.call(conn, &command!["CLIENT", "ID"]).await else {
            self.cluster.hang_up(conn).await;
            return Ok(false);
        };
        // A node that has just started may not have heard of the last change.
        self.await_definitions().await;
        let twin = self.reference.connect();
        self.ids.insert(id, self.reference.session(twin).id);
        let listening_since = self.cluster.now();
        let (queued, queued_since, ledger, has_tracked, watch) = Default::default();
        self.pairs.insert(
            client,
            Pair {
                conn,
                twin,
                id,
                queued,
                queued_since,
                ledger,
                has_tracked,
                watch,
                listening_since,
            },
        );
        Ok(true)
    }

    pub(super) async fn await_definitions(&self) {
        let is_known = || self.cluster.state().conditions.definitions.0 >= self.definitions;
        self.cluster.until(is_known).await;
    }

    pub(super) async fn hang_up(&mut self, client: usize) {
        if let Some(pair) = self.pairs.get(&client) {
            self.cluster.hang_up(pair.conn).await;
        }
        self.drop_pair(client);
    }

    pub(super) fn drop_pair(&mut self, client: usize) {
        if let Some(pair) = self.pairs.remove(&client) {
            self.reference.disconnect(pair.twin);
            // It may have been the target of a redirect, or its source.
            self.pairs.values_mut().for_each(|pair| pair.ledger.forgive_invalidations());
        }
    }

    /// Executes a command on both sides, recovering from faults. Returns the reply if the command
    /// was executed and the connection is still usable.
    pub(super) async fn exchange(&mut self, client: usize, call: &Call) -> Checked<Option<Value>> {
        let began = self.cluster.now();
        let reply = match self.attempt(client, call).await? {
            Fate::Executed(reply) => Some(reply),
            Fate::Refused | Fate::Different => None,
            Fate::Unknown(id) => self.settle(client, call, id).await.map(|()| None)?,
        };
        self.check_messages(began).await?;
        Ok(reply.filter(|_| self.pairs.contains_key(&client)))
    }

    /// Sends a command to the cluster and, if that executes it, to the reference.
    pub(super) async fn attempt(&mut self, client: usize, call: &Call) -> Checked<Fate> {
        let (began, conn) = (self.cluster.now(), self.pairs[&client].conn);
        let queued = self.pairs[&client].queued.iter().filter(|_| call.is("exec"));
        let names_flush =
            |arg: &Vec<u8>| arg.windows(5).any(|it| it.eq_ignore_ascii_case(b"flush"));
        if queued.chain([call]).flat_map(|it| &it.args).any(names_flush) {
            self.flushed_at = began;
        }
        let reply = self.cluster.call(conn, &call.args).await;
        self.record(client, call, reply.as_ref());
        let Some(reply) = reply else { return Ok(Fate::Unknown(None)) };
        if is_allowed_refusal(&reply) || reply == Value::Null && self.may_lose_watch(client, call) {
            self.mirror_refusal(client, call);
            return Ok(Fate::Different);
        }
        if self.may_have_missed_swap(client, &reply) {
            self.mirror_refusal(client, call);
            return Ok(Fate::Refused);
        }
        let fate = match Answer::from(reply.clone()) {
            _ if has_caught_refusal(call, &reply) => Fate::Refused,
            // The reference aborts transactions too.
            Answer::Refused if !is_aborted(&reply) => Fate::Refused,
            Answer::Unknown(id) => {
                Fate::Unknown(id.filter(|id| !id.starts_with(char::is_uppercase)))
            }
            _ => return self.confirm(client, call, reply, began).await.map(Fate::Executed),
        };
        if self.cluster.was_healthy(began) {
            return Err(format!("{} returned {reply:?} in a healthy cluster", show(&call.args)));
        } else if fate == Fate::Refused {
            self.count(|tally| &mut tally.refused);
            let queued = self.pairs[&client].queued.iter().filter(|_| call.is("exec"));
            self.refused_args.extend(queued.chain([call]).flat_map(|it| it.args[1..].to_vec()));
            self.mirror_refusal(client, call);
            // Its node may be cut off for long. After a failed WATCH the sides watch different keys.
            if call.is("watch") || ppm(&mut self.prng, 500_000) {
                self.hang_up(client).await;
            }
        }
        Ok(fate)
    }

    /// Whether this `EXEC` may fail though its watched keys are unchanged.
    fn may_lose_watch(&self, client: usize, call: &Call) -> bool {
        let Some(Watch { since, has_stream, has_missing }) = self.pairs[&client].watch else {
            return false;
        };
        let is_fragile = has_stream || has_missing && self.flushed_at >= since;
        call.is("exec") && (is_fragile || !self.cluster.was_healthy(since))
    }

    /// A node that missed a swap aborts the transactions queued before it learns of the swap.
    fn may_have_missed_swap(&self, client: usize, reply: &Value) -> bool {
        matches!(reply, Value::Error(text) if text.contains(SWAPPED))
            && !self.cluster.was_healthy(self.pairs[&client].queued_since)
    }

    /// Makes the reference's transaction fail or end as the cluster's did.
    fn mirror_refusal(&mut self, client: usize, call: &Call) {
        if self.session(client).in_multi {
            let instead = if call.is("exec") { "DISCARD" } else { "NO-SUCH-COMMAND" };
            self.reference.execute(self.pairs[&client].twin, &command![instead]);
        }
    }

    /// The cluster has executed a command: the reference does too, and must answer the same.
    async fn confirm(
        &mut self,
        client: usize,
        call: &Call,
        reply: Value,
        began: Micros,
    ) -> Checked<Value> {
        let (conn, before) = (self.pairs[&client].conn, self.session(client));
        let mut expected = self.replay(client, call, &reply)?;
        let mut actual = vec![reply.clone()];
        while actual.len() < expected.len() && matches!(reply, Value::Array(_) | Value::Push(_)) {
            match self.cluster.reply(conn).await {
                Some(further) => actual.push(further),
                None => expected.truncate(actual.len()),
            }
        }
        let is_healthy = self.cluster.was_healthy(began);
        if call.is("client|getredir client|trackinginfo") {
            actual = actual.iter().map(|reply| self.with_reference_ids(reply)).collect();
            actual.iter_mut().chain(&mut expected).for_each(|it| self.drop_broken_redirect(it));
        }
        // PUBSUB counts the nodes that answer.
        if is_healthy || !call.is("pubsub") {
            self.compare(client, call, &actual, &expected)?;
        }
        self.count(|tally| &mut tally.acknowledged);
        if call.is("watch") && reply.is_simple("OK") {
            let database = self.session(client).database;
            let keys = self.reference.keys(database);
            let scan = command!["SCAN", 0, "COUNT", 1_000, "TYPE", "stream"];
            let streams = strings(&self.reference.inspect(database, &scan));
            let pair = self.pairs.get_mut(&client).expect("the client is connected");
            let watch = pair.watch.get_or_insert(Watch {
                since: began,
                has_stream: false,
                has_missing: false,
            });
            watch.has_stream |= call.args[1..].iter().any(|key| streams.contains(key));
            watch.has_missing |= call.args[1..].iter().any(|key| !keys.contains(key));
        }
        let (now, is_queueing) = (self.cluster.now(), self.session(client).in_multi);
        let pair = self.pairs.get_mut(&client).expect("the client is connected");
        if call.is("exec discard unwatch reset")
            && !is_queueing
            && !matches!(reply, Value::Error(_))
        {
            pair.watch = None;
        }
        if reply.is_simple("QUEUED") {
            pair.queued.push(call.clone());
        } else if call.is("multi") && reply.is_simple("OK") {
            pair.queued.clear();
            pair.queued_since = began;
        } else if call.is(LISTENING) {
            pair.listening_since = now;
            pair.ledger.switches_protocol =
                call.is("exec") && pair.queued.iter().any(|it| it.is("hello"));
            pair.has_tracked |= before.redirect.is_some();
            if !before.can_hear && (self.redirects || pair.has_tracked) {
                pair.ledger.begin_hearing();
            }
            self.follow_redirect(client, before);
            self.pairs.values_mut().for_each(|pair| pair.ledger.forgive_invalidations());
        }
        if call.is("swapdb")
            && let Some(ledger) = self.ledger_of_target(before)
        {
            ledger.swapped_at = Some(now);
        }
        if call.is(DEFINITIONS) {
            self.definitions = self.cluster.state().conditions.definitions.1;
            if !is_healthy {
                self.await_definitions().await;
            }
        }
        Ok(reply)
    }

    /// If a client's invalidations have a new target, the early ones went to the old target. If it turns
    /// tracking on again, only a worker with other trackers still remembers its earlier reads.
    fn follow_redirect(&mut self, client: usize, before: Session) {
        let session = self.session(client);
        if session.redirect != before.redirect
            && self.pairs[&client].has_tracked
            && let Some(ledger) = self.ledger_of_target(session)
        {
            ledger.begin_hearing();
        }
    }

    /// The ledger of the connection that gets the invalidations of a session.
    fn ledger_of_target(&mut self, session: Session) -> Option<&mut Ledger> {
        let target = Some(session.redirect?).filter(|id| *id > 0).unwrap_or(session.id);
        let pair = self.pairs.values_mut().find(|pair| self.ids[&pair.id] == target)?;
        Some(&mut pair.ledger)
    }

    pub(super) fn compare(
        &self,
        client: usize,
        call: &Call,
        actual: &[Value],
        expected: &[Value],
    ) -> Checked {
        let queued = &self.pairs[&client].queued;
        let matches = |(actual, expected)| self.comparer.matches(call, queued, actual, expected);
        if actual.len() == expected.len() && actual.iter().zip(expected).all(matches) {
            return Ok(());
        }
        let queued = queued.iter().filter(|_| call.is("exec"));
        let queued: String = queued.map(|call| show(&call.args) + "; ").collect();
        Err(format!(
            "the cluster returned {actual:?} but a standalone node {expected:?} for {queued}{}",
            show(&call.args)
        ))
    }

    fn record(&mut self, client: usize, call: &Call, reply: Option<&Value>) {
        if self.history.len() == HISTORY_MAX {
            self.history.pop_front();
        }
        let reply = reply.map_or("connection closed".into(), |reply| format!("{reply:?}"));
        let (now, call) = (self.cluster.now(), show(&call.args));
        self.history.push_back(format!("{now} µs, client {client}: {call} → {reply:.200}"));
    }
}

/// Whether `pcall` caught the refusal of a write on a full disk. Such a script must have changed
/// nothing, like any refused command.
pub(super) fn has_caught_refusal(call: &Call, reply: &Value) -> bool {
    let is_refusal = |it: &Value| matches!(it, Value::Error(text) if text.starts_with("MISCONF"));
    call.is("eval evalsha fcall") && members(Some(reply)).iter().any(is_refusal)
}

/// Whether `EXEC` failed for a reason that has nothing to do with faults.
fn is_aborted(reply: &Value) -> bool {
    matches!(reply, Value::Error(text) if text.starts_with("EXECABORT")
        && ["previous errors", "NOPERM", "Can't execute", SWAPPED].iter().any(|why| text.contains(why)))
}

/// Formats a command for a report, truncating long arguments.
pub(super) fn show(command: &Command) -> String {
    let word = |arg: &Vec<u8>| format!("{:.40}", arg.escape_ascii().to_string());
    command.iter().map(word).collect::<Vec<_>>().join(" ")
}
