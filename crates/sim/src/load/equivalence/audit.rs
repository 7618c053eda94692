//! The auditor compares all data, resolves unknown outcomes, and triggers expiry and eviction.

use super::generator::{Call, DATABASES};
use super::reference::strings;
use super::stream::{AUDITOR, Checked, Fate, Stream, has_caught_refusal, show};
use super::table::{members, text};
use crate::chance::one;
use crate::load::wire::{Command, command};
use crate::queue::{MILLISECOND, Micros, SECOND};
use quorate_resp::Value;

/// After this time a command whose client is gone has arrived at its leader, or never will.
const IN_FLIGHT: Micros = 3 * SECOND;

/// The pause before the auditor repeats a command.
const RETRY: Micros = 50 * MILLISECOND;

/// The deadline for eviction in a healthy cluster, even while shards split.
const EVICTION_MAX: Micros = 15 * SECOND;

/// The reads of an audit with the cluster's replies, by database.
type Findings = Vec<(u64, Call, Value)>;

/// Such a payload contains times, so the hash is compared field by field.
fn has_field_ttls(dump: &Value) -> bool {
    const RDB_TYPE: u8 = 24;
    matches!(dump, Value::Bulk(payload) if payload.starts_with(&[RDB_TYPE]))
}

impl Stream {
    /// Selects each database once, because scripts cannot use it before that.
    pub(super) async fn prepare(&mut self) -> Checked {
        for database in 0..DATABASES {
            self.insist(database, command!["DBSIZE"]).await?;
        }
        Ok(())
    }

    /// Compares all data. Returns false if a fault prevented it.
    pub(super) async fn try_audit(&mut self) -> Checked<bool> {
        let Some(findings) = self.read_all().await? else { return Ok(false) };
        self.compare_all(&findings).map(|()| true)
    }

    /// Learns whether the cluster executed a command, and executes it at the reference if so.
    pub(super) async fn settle(
        &mut self,
        client: usize,
        call: &Call,
        id: Option<String>,
    ) -> Checked {
        let session = self.session(client);
        if session.in_multi && !call.is("exec") {
            self.hang_up(client).await;
            return Ok(());
        }
        self.count(|tally| &mut tally.unknown);
        // The outcome affects other connections' watches, tracking and messages.
        for other in self.pairs.keys().copied().filter(|it| *it != client).collect::<Vec<_>>() {
            self.hang_up(other).await;
        }
        self.cluster.hang_up(self.pairs[&client].conn).await;
        let outcome = match id.filter(|_| !call.is("flushall flushdb")) {
            Some(id) => self.ask_outcome(&id).await?,
            None => Vec::new(),
        };
        match (outcome.first().map(text).as_deref(), outcome.get(1)) {
            (Some("NOT-EXECUTED"), _) => self.count(|tally| &mut tally.outcomes),
            (Some("EXECUTED"), Some(reply)) if has_caught_refusal(call, reply) => {
                self.count(|tally| &mut tally.outcomes);
            }
            // The reply to EXEC lacks those of the commands that its own node executes.
            (Some("EXECUTED"), Some(reply)) if !call.is("exec") => {
                self.count(|tally| &mut tally.outcomes);
                let expected = self.replay(client, call, reply)?;
                self.compare(client, call, std::slice::from_ref(reply), &expected)?;
                // Unlike a reply, an outcome does not wait until other nodes know of the change.
                self.definitions = self.cluster.state().conditions.definitions.1;
                self.await_definitions().await;
            }
            _ => self.settle_by_audit(client, call, session.database).await?,
        }
        self.hang_up(client).await;
        Ok(())
    }

    async fn ask_outcome(&mut self, id: &str) -> Checked<Vec<Value>> {
        loop {
            self.await_auditor().await?;
            let conn = self.pairs[&AUDITOR].conn;
            match self.cluster.call(conn, &command!["QUORATE", "OUTCOME", id]).await {
                None | Some(Value::Error(_)) => self.hang_up(AUDITOR).await,
                Some(Value::Array(outcome)) => return Ok(outcome),
                Some(word) => return Ok(vec![word]),
            }
            self.cluster.sleep(RETRY).await;
        }
    }

    /// The cluster's data must be the reference's from before the command, or from after it.
    async fn settle_by_audit(&mut self, client: usize, call: &Call, database: u64) -> Checked {
        self.cluster.sleep(IN_FLIGHT).await;
        // Passes through the meta group, and ends any swap that has begun.
        self.insist(0, command!["SWAPDB", 0, 0]).await?;
        self.definitions = self.cluster.state().conditions.definitions.1;
        self.await_definitions().await;
        if call.is("flushall flushdb") {
            // It may have emptied some shards only.
            return self.insist(database, call.args.clone()).await;
        } else if call.writes_at_random() {
            return self.overwrite(database, call.args[1].clone()).await;
        }
        let findings = self.await_findings().await?;
        let Err(without) = self.compare_all(&findings) else { return Ok(()) };
        self.replay(client, call, &Value::Null)?;
        self.compare_all(&findings).map_err(|with| {
            let call = show(&call.args);
            format!("the data is wrong whether {call} was executed ({with}) or not ({without})")
        })
    }

    /// Lets a key expire, and compares the resulting events and invalidations.
    pub(super) async fn expire(&mut self) -> Checked {
        let (database, began) = (self.prng.below(DATABASES), self.cluster.now());
        let key = one(&mut self.prng, &["register:1", "list1"]);
        self.insist(database, command!["SET", key, 1, "PX", 200]).await?;
        self.cluster.sleep(500 * MILLISECOND).await;
        self.reference.advance_to(self.cluster.now());
        self.check_messages(began).await?;
        self.overwrite(database, key.into()).await?;
        // The next command may unsubscribe a client that still awaits the events of this write.
        self.check_messages(began).await
    }

    /// Sets a size limit for a while. Keys may disappear, if the policy allows it, but not change.
    pub(super) async fn evict(&mut self) -> Checked {
        let policy = one(&mut self.prng, &["allkeys-lru", "allkeys-random", "volatile-ttl"]);
        let (bytes, began) = (one(&mut self.prng, &[1, 300, 1_000]), self.cluster.now());
        self.is_evicting = true;
        self.configure(command!["CONFIG", "SET", "maxmemory", bytes, "maxmemory-policy", policy])
            .await?;
        self.cluster.sleep(SECOND).await;
        if bytes == 1 && policy != "volatile-ttl" {
            self.await_eviction(began).await?;
        }
        let unlimited = command!["CONFIG", "SET", "maxmemory", 0, "maxmemory-policy", "noeviction"];
        self.configure(unlimited).await?;
        self.cluster.sleep(IN_FLIGHT / 4).await;
        let findings = self.await_findings().await?;
        for (database, _, keys) in findings.iter().filter(|(_, call, _)| call.is("keys")) {
            let kept = strings(keys);
            for key in self.reference.keys(*database) {
                let ttl = self.reference.inspect(*database, &vec![b"TTL".into(), key.clone()]);
                let may_go = policy.starts_with("allkeys") || ttl != Value::Int(-1);
                let shown = format!("{} of database {database}", key.escape_ascii());
                match kept.contains(&key) {
                    true => {}
                    false if may_go => {
                        self.reference.inspect(*database, &vec![b"DEL".into(), key]);
                    }
                    false => return Err(format!("{policy} has evicted {shown}, which has no TTL")),
                }
            }
        }
        // The reference has sent `del` events instead of `evicted`; its invalidations count.
        for pair in self.pairs.values_mut() {
            pair.ledger.add(
                self.cluster.now(),
                Vec::new(),
                self.reference.take_messages(pair.twin),
            );
            pair.ledger.forgive_messages();
        }
        self.check_messages(began).await?;
        self.is_evicting = false;
        self.compare_all(&findings)
    }

    /// A healthy cluster must get below its limit, which here means that no key is left.
    async fn await_eviction(&mut self, began: Micros) -> Checked {
        // The limit is that of the default space, and other spaces may have all keys but these.
        let keys_move = self.keys_move;
        let is_limited =
            |read: &Call| read.is("type") && (!keys_move || read.args[1].starts_with(b"zset"));
        while self.cluster.was_healthy(began) {
            let findings = self.await_findings().await?;
            let Some((database, read, _)) = findings.iter().find(|it| is_limited(&it.1)) else {
                break;
            };
            if self.cluster.now() > began + EVICTION_MAX && self.cluster.was_healthy(began) {
                let key = read.args[1].escape_ascii();
                return Err(format!(
                    "{key} of database {database} was not evicted despite the size limit"
                ));
            }
            self.cluster.sleep(SECOND / 2).await;
        }
        Ok(())
    }

    /// Changes a setting of the cluster only.
    async fn configure(&mut self, command: Command) -> Checked {
        loop {
            self.await_auditor().await?;
            let reply = self.cluster.call(self.pairs[&AUDITOR].conn, &command).await;
            if reply.is_some_and(|reply| reply.is_simple("OK")) {
                return Ok(());
            }
            self.hang_up(AUDITOR).await;
            self.cluster.sleep(IN_FLIGHT).await;
        }
    }

    /// Gives a key the same value on both sides, whatever it had.
    async fn overwrite(&mut self, database: u64, key: Vec<u8>) -> Checked {
        self.insist(database, vec![b"SET".into(), key, b"1".into()]).await
    }

    /// Repeats an idempotent command until both sides have executed it.
    async fn insist(&mut self, database: u64, command: Command) -> Checked {
        let calls = [Call::of(command!["SELECT", database]), Call::of(command)];
        loop {
            self.await_auditor().await?;
            let mut fate = self.attempt(AUDITOR, &calls[0]).await?;
            if matches!(fate, Fate::Executed(_)) {
                fate = self.attempt(AUDITOR, &calls[1]).await?;
            }
            let pause = match fate {
                Fate::Executed(_) | Fate::Different => return Ok(()),
                Fate::Refused => RETRY,
                Fate::Unknown(_) => {
                    for client in self.pairs.keys().copied().collect::<Vec<_>>() {
                        self.cluster.hang_up(self.pairs[&client].conn).await;
                    }
                    IN_FLIGHT
                }
            };
            self.cluster.sleep(pause).await;
        }
    }

    async fn await_auditor(&mut self) -> Checked {
        while !self.connect(AUDITOR).await? {
            self.cluster.sleep(MILLISECOND).await;
        }
        Ok(())
    }

    pub(super) async fn await_findings(&mut self) -> Checked<Findings> {
        loop {
            if let Some(findings) = self.read_all().await? {
                return Ok(findings);
            }
            self.cluster.sleep(RETRY).await;
        }
    }

    /// Reads all keys, users, functions and settings of the cluster; `None` if a read fails.
    async fn read_all(&mut self) -> Checked<Option<Findings>> {
        self.await_auditor().await?;
        let mut findings = Vec::new();
        for database in 0..DATABASES {
            let mut reads = vec![command!["SELECT", database], command!["KEYS", "*"]];
            if database == 0 {
                reads.push(command!["ACL", "LIST"]);
                reads.push(command!["FUNCTION", "LIST", "WITHCODE"]);
                reads.push(command!["CONFIG", "GET", "notify-keyspace-events"]);
            }
            let Some(replies) = self.read(database, reads, &mut findings).await else {
                return Ok(None);
            };
            let keys = strings(&replies[1]);
            let on = |name: &str, key: &Vec<u8>| vec![name.into(), key.clone()];
            let reads = keys.iter().map(|key| on("TYPE", key)).collect();
            let Some(types) = self.read(database, reads, &mut findings).await else {
                return Ok(None);
            };
            let reads = keys.iter().zip(&types).flat_map(|(key, kind)| {
                // A stream's serialized value has the times of its deliveries.
                let stream = vec![b"XINFO".into(), b"STREAM".into(), key.clone(), b"FULL".into()];
                [
                    if kind.is_simple("stream") { stream } else { on("DUMP", key) },
                    on("PEXPIRETIME", key),
                ]
            });
            let Some(values) = self.read(database, reads.collect(), &mut findings).await else {
                return Ok(None);
            };
            for (key, _) in keys.iter().zip(values.chunks(2)).filter(|it| has_field_ttls(&it.1[0]))
            {
                let reads = vec![on("HKEYS", key), on("HVALS", key)];
                let Some(replies) = self.read(database, reads, &mut findings).await else {
                    return Ok(None);
                };
                let fields = strings(&replies[0]);
                let times = [on("HPEXPIRETIME", key), command!["FIELDS", fields.len()], fields];
                if self.read(database, vec![times.concat()], &mut findings).await.is_none() {
                    return Ok(None);
                }
            }
        }
        Ok(Some(findings))
    }

    /// Sends reads to the cluster in one pipeline.
    async fn read(
        &mut self,
        database: u64,
        reads: Vec<Command>,
        findings: &mut Findings,
    ) -> Option<Vec<Value>> {
        let conn = self.pairs[&AUDITOR].conn;
        reads.iter().for_each(|read| self.cluster.send(conn, read));
        let mut replies = Vec::new();
        for _ in &reads {
            replies
                .extend(self.cluster.reply(conn).await.filter(|it| !matches!(it, Value::Error(_))));
        }
        if replies.len() < reads.len() {
            self.hang_up(AUDITOR).await;
            return None;
        }
        let calls = reads.into_iter().map(Call::of);
        findings.extend(calls.zip(&replies).map(|(call, reply)| (database, call, reply.clone())));
        Some(replies)
    }

    pub(super) fn compare_all(&mut self, findings: &Findings) -> Checked {
        self.reference.advance_to(self.cluster.now());
        for (database, call, actual) in findings {
            let expected = self.reference.execute(self.pairs[&AUDITOR].twin, &call.args);
            let checked = self.compare(AUDITOR, call, std::slice::from_ref(actual), &expected);
            checked.map_err(|why| format!("in database {database} {why}"))?;
            if call.is("dump")
                && !has_field_ttls(actual)
                && expected != std::slice::from_ref(actual)
            {
                let key = call.args[1].escape_ascii();
                return Err(format!(
                    "{key} of database {database} is {actual:?} in the cluster and {expected:?} on a \
                     standalone node"
                ));
            } else if call.is("keys") {
                members(Some(actual)).iter().for_each(|_| self.count(|tally| &mut tally.keys));
            }
        }
        Ok(())
    }
}
