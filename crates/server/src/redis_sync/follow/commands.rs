//! Turns a replication stream into steps for this node. A transaction is released only when it is complete.

use super::topology::MIGRATING;
use super::translate::{replacing_libraries, translate};
use crate::redis_sync::apply::Command;
use crate::redis_sync::target::{GLOBAL, Target, words};
use quorate_data::database::DATABASES;
use quorate_data::parse::integer;

pub(super) const NO_DATABASE: &str = "this server has no such database";

/// Where a partial resync continues: never inside a transaction.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Position {
    pub(super) offset: u64,
    pub(super) database: u64,
}

pub(super) enum Step {
    Apply(Command),
    LeaveOut(Vec<u8>, &'static str),
    /// Delete the keys of this primary's slots, in one database or in all.
    ClearSlots(Option<u64>),
    /// A `FUNCTION` command, which the next step applies.
    NoteLibraries(Vec<u8>),
    Acknowledge,
    Stop(&'static str),
}

impl Step {
    /// Whether it makes the data differ from that at an earlier position. Sentinel publishes all the time.
    pub(super) fn writes(&self) -> bool {
        match self {
            Self::Apply(command) => {
                words(&command.bytes).first().is_some_and(|it| !it.eq_ignore_ascii_case(b"publish"))
            }
            _ => !matches!(self, Self::Acknowledge),
        }
    }
}

/// The state of one connection's stream.
pub(super) struct Interpreter {
    pub(super) position: Position,
    from_cluster: bool,
    in_transaction: bool,
    steps: Vec<Step>,
}

impl Interpreter {
    pub(super) fn new(position: Position, from_cluster: bool) -> Self {
        Self { position, from_cluster, in_transaction: false, steps: Vec::new() }
    }

    /// Reads one command. Returns the steps that lead to the new position, or `None` in a transaction.
    pub(super) fn read(
        &mut self,
        bytes: &[u8],
        target: &Target,
    ) -> Result<Option<Vec<Step>>, String> {
        self.position.offset = self.position.offset.saturating_add(bytes.len() as u64);
        let args = words(bytes);
        let name = args.first().ok_or("the source sent a malformed command")?.to_ascii_lowercase();
        let (first, database) = (args.get(1).copied().unwrap_or_default(), self.position.database);
        match &name[..] {
            b"ping" => {}
            b"replconf" => self.steps.push(Step::Acknowledge),
            b"select" => {
                self.position.database =
                    database_number(first).ok_or("the source sent an invalid SELECT")?;
            }
            b"multi" => self.in_transaction = true,
            b"exec" => self.in_transaction = false,
            // A migration can begin and end between two polls of the topology.
            b"restore-asking" | b"cluster" | b"trimslots" if self.from_cluster => {
                self.steps.push(Step::Stop(MIGRATING));
            }
            _ if database >= DATABASES.into() && !GLOBAL.contains(&&name[..]) => {
                self.steps.push(Step::LeaveOut(first.to_vec(), NO_DATABASE));
            }
            b"flushall" if self.from_cluster => self.steps.push(Step::ClearSlots(None)),
            b"flushdb" if self.from_cluster => self.steps.push(Step::ClearSlots(Some(database))),
            b"function" => {
                self.steps.push(Step::NoteLibraries(bytes.to_vec()));
                let repeatable = replacing_libraries(&args).filter(|_| self.from_cluster);
                self.apply(&repeatable.unwrap_or(args));
            }
            _ => match translate(&name, &args) {
                Some(commands) => commands.iter().for_each(|words| self.apply(words)),
                None if target.knows(&name) => self.apply(&args),
                None => {
                    let about = Command::describe(&args);
                    self.steps.push(Step::LeaveOut(about, "this server does not have the command"));
                }
            },
        }
        Ok((!self.in_transaction).then(|| self.release(target)))
    }

    fn apply(&mut self, words: &[&[u8]]) {
        // Global commands may come from a database that does not exist here.
        let database = Some(self.position.database).filter(|it| *it < DATABASES.into());
        self.steps.push(Step::Apply(Command::new(database.unwrap_or(0), words)));
    }

    fn release(&mut self, target: &Target) -> Vec<Step> {
        let mut steps = std::mem::take(&mut self.steps);
        let is_atomic = |step: &Step| matches!(step, Step::Apply(command) if target.allows_in_transaction(&command.bytes));
        if let [Step::Apply(first), .., Step::Apply(last)] = &steps[..]
            && steps.iter().all(is_atomic)
        {
            let multi = Command::new(first.database, &[b"MULTI"]);
            let exec = Command::new(last.database, &[b"EXEC"]);
            steps.insert(0, Step::Apply(multi));
            steps.push(Step::Apply(exec));
        }
        let reached = Some(self.position.offset);
        match steps.last_mut() {
            Some(Step::Apply(last)) => last.reached = reached,
            _ => steps.push(Step::Apply(Command { reached, ..Command::default() })),
        }
        steps
    }
}

pub(super) fn database_number(word: &[u8]) -> Option<u64> {
    u64::try_from(integer(word)?).ok()
}
