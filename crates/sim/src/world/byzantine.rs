//! The simulated runtime of a byzantine space: each member's process, journal and table, on the
//! machines and network of the other spaces. `byzantine/checks.rs` has its operator and invariants.

mod checks;

use super::{What, World};
use crate::byzantine::key_seed;
use crate::chance::one;
use crate::journal::set_free_space;
use crate::machine::{End, Input};
use crate::net::Payload;
use crate::queue::{MILLISECOND, Micros};
use crate::table::SimTable;
use quorate_base::Index;
use quorate_byzantine::{Charter, Effect, Event, Lie, MemberId, Participant};
use quorate_cluster::status::ByzantineStatus;
use quorate_data::table::{Flush, Table};
use quorate_drivers::byzantine::{SpaceJournal, hosted, status, submit};
use quorate_node::ReplyId;
use quorate_node::{ConnId, WorkerId};
use quorate_protocol::byzantine::Task;
use quorate_storage::journal::memory::Fate;
use quorate_storage::journal::{JournalError, MemoryDisk};
use std::collections::BTreeMap;
use std::sync::Arc;

const SEGMENT_BYTES: u64 = 128 << 10;

/// The ticket of requests whose replies no client awaits.
const NO_CLIENT: u64 = 0;

/// The members of the world's byzantine space, by machine.
#[derive(Default)]
pub(crate) struct Members {
    all: BTreeMap<usize, Member>,
    /// The state hash of each block, as honest replicas report it.
    state_hashes: BTreeMap<Index, [u8; 32]>,
}

struct Member {
    accepted: Charter,
    lies: Vec<Lie>,
    /// The journal while no process has it open.
    disk: MemoryDisk,
    table: SimTable,
    process: Option<Process>,
}

struct Process {
    participant: Participant,
    journal: SpaceJournal<MemoryDisk>,
    is_syncing: bool,
    /// The clients that wait for a reply, by ticket.
    waiting: BTreeMap<u64, (WorkerId, ConnId, ReplyId)>,
    last_ticket: u64,
}

/// A scheduled event of a member's process.
#[derive(Debug)]
pub(crate) enum Due {
    Tick,
    Synced(u64),
    Flushed(Box<Flush>),
    LinkDown(usize),
}

impl Members {
    /// Sets the lies of a member, which outlast restarts.
    pub(crate) fn set_lies(&mut self, node: usize, lies: &[Lie]) {
        let Some(member) = self.all.get_mut(&node) else { return };
        member.lies = lies.to_vec();
        member.process.iter_mut().for_each(|it| it.participant.set_lies(lies, node as u64));
    }

    pub(crate) fn has_damaged_table(&self) -> bool {
        self.all.values().any(|member| member.table.is_damaged())
    }

    pub(crate) fn lies(&self, node: usize) -> bool {
        self.all.get(&node).is_some_and(|member| !member.lies.is_empty())
    }

    pub(crate) fn is_mute(&self, node: usize) -> bool {
        self.all.get(&node).is_some_and(|member| member.lies.contains(&Lie::Mute))
    }

    fn process(&mut self, node: usize) -> Option<&mut Process> {
        self.all.get_mut(&node)?.process.as_mut()
    }
}

impl World {
    /// Creates a node's key, and accepts its first charter.
    pub(crate) fn add_byzantine_member(&mut self, node: usize, accepted: Charter) {
        let disk = SpaceJournal::create(MemoryDisk::default(), 1, &key_seed(node));
        let (disk, table) = (disk.expect("a new disk works"), SimTable::open(Default::default()));
        self.byzantine
            .all
            .insert(node, Member { accepted, lies: Vec::new(), disk, table, process: None });
        if self.machines[node].process.is_some() {
            self.start_byzantine(node);
        }
    }

    pub(crate) fn byzantine_status(&self, node: usize) -> Option<ByzantineStatus> {
        let process = self.byzantine.all.get(&node)?.process.as_ref()?;
        Some(status(&process.participant, self.machines[node].clock.read(self.now)))
    }

    pub(super) fn start_byzantine(&mut self, node: usize) {
        let (Some(member), machine) = (self.byzantine.all.get_mut(&node), &mut self.machines[node])
        else {
            return;
        };
        let (table, nonce) = (member.table.clone(), machine.prng.next_u64());
        let table = Box::new(move || Box::new(table.clone()) as Box<dyn Table>);
        let opened = SpaceJournal::open(std::mem::take(&mut member.disk), SEGMENT_BYTES, table);
        let (journal, key, restored) = opened.expect("a crash leaves a readable journal");
        let started = Participant::start(
            machine.clock.read(self.now),
            member.accepted.clone(),
            key,
            nonce,
            restored,
        );
        let mut participant = started.expect("a crash leaves readable votes");
        participant.set_lies(&member.lies, nonce);
        let space = hosted(&member.accepted, Some(participant.id()));
        let (waiting, last_ticket) = Default::default();
        member.process =
            Some(Process { participant, journal, is_syncing: false, waiting, last_ticket });
        self.deliver_all(node, || Input::ByzantineSpace(Box::new(space.clone())));
        self.plan_byzantine(node, 0, Due::Tick);
    }

    pub(super) fn stop_byzantine(&mut self, node: usize, end: End) {
        let Some(member) = self.byzantine.all.get_mut(&node) else { return };
        let Some(mut process) = member.process.take() else { return };
        let prng = &mut self.machines[node].prng;
        let fates = one(prng, &[[Fate::Kept; 2], [Fate::Lost; 2], [Fate::Kept, Fate::Torn(100)]]);
        let fate = || if end == End::Killed { Fate::Kept } else { one(prng, &fates) };
        member.disk = process.journal.inner().disk().crash(fate);
        for peer in (0..self.shape.nodes).filter(|peer| end == End::Killed && *peer != node) {
            self.plan_byzantine(peer, MILLISECOND, Due::LinkDown(node));
        }
    }

    /// Damages the part of a running member's table that `is_hit` accepts, and reports it as a scrub does.
    pub(super) fn rot_byzantine_table(&mut self, node: usize, is_hit: impl Fn(&[u8]) -> bool) {
        let member = self.byzantine.all.get(&node).filter(|member| member.process.is_some());
        if member.is_some_and(|member| member.table.damage_some(false, is_hit)) {
            self.byzantine_turn(node, Some(Event::TableDamaged));
        }
    }

    pub(super) fn on_byzantine_task(
        &mut self,
        node: usize,
        client: (WorkerId, ConnId, ReplyId),
        task: Task,
    ) {
        let (Task::Request(_, proto, request), Some(process)) =
            (task, self.byzantine.process(node))
        else {
            let reply = b"-ERR A simulated node has no files\r\n".to_vec();
            return self.deliver(node, client.0, Input::ByzantineReply(client.1, client.2, reply));
        };
        let now = self.machines[node].clock.read(self.now);
        process.last_ticket += 1;
        process.waiting.insert(process.last_ticket, client);
        submit(&mut process.participant, now, process.last_ticket, proto, &request);
        self.byzantine_turn(node, None);
    }

    pub(super) fn on_byzantine_message(&mut self, node: usize, from: usize, bytes: &[u8]) {
        let from = from as MemberId;
        // Real links exist only between members.
        if let Some(Process { participant, .. }) = self.byzantine.process(node)
            && [&participant.charter(), participant.accepted()]
                .iter()
                .any(|it| it.members.contains_key(&from))
        {
            self.trace.add_bytes(bytes);
            self.byzantine_turn(node, Some(Event::Message(from, bytes)));
        }
    }

    pub(super) fn on_byzantine_due(&mut self, node: usize, due: Due) {
        let Some(Member { process: Some(process), table, .. }) = self.byzantine.all.get_mut(&node)
        else {
            return;
        };
        let event = match due {
            Due::Tick => {
                self.plan_byzantine(node, Participant::TICK_MS * MILLISECOND, Due::Tick);
                self.operate_byzantine(node);
                self.delete_in_bulk(node);
                None
            }
            Due::Synced(ticket) => {
                process.journal.inner().sync().expect("the disk works");
                process.is_syncing = false;
                Some(Event::Persisted(ticket))
            }
            Due::Flushed(flush) => {
                table.write(*flush);
                let checkpoint = table.persist();
                process.journal.trim(checkpoint.applied).expect("the disk works");
                Some(Event::Flushed(checkpoint))
            }
            Due::LinkDown(peer) => Some(Event::LinkDown(peer as MemberId)),
        };
        self.byzantine_turn(node, event);
    }

    fn byzantine_turn(&mut self, node: usize, event: Option<Event<'_>>) {
        let (now, mut effects) = (self.machines[node].clock.read(self.now), Vec::new());
        let participant = &mut self.member_process(node).participant;
        event.into_iter().for_each(|event| participant.step(now, event));
        participant.end_turn(now, &mut effects);
        for effect in effects {
            match effect {
                Effect::Send { to, mut bytes } => {
                    if self.machines[node].rewrites.is_some() {
                        self.machines[node].rewrite(Arc::make_mut(&mut bytes).as_mut_slice());
                    }
                    self.transmit(node, to as usize, 0, Payload::Byzantine(bytes));
                }
                Effect::Persist(frame) => self.member_process(node).journal.push(frame),
                Effect::Flush(flush) => self.plan_disk(node, 10, Due::Flushed(Box::new(flush))),
                Effect::Reply { ticket: NO_CLIENT, .. } => {}
                Effect::Reply { ticket, reply } => {
                    let client = self.member_process(node).waiting.remove(&ticket);
                    let (worker, conn, reply_id) = client.expect("a request gets one reply");
                    self.deliver(node, worker, Input::ByzantineReply(conn, reply_id, reply));
                }
                Effect::Notice(notice) => self.check_notice(node, notice),
            }
        }
        let (free_space, process) = (self.machines[node].free_space, self.member_process(node));
        if process.journal.is_awaited() && !process.is_syncing {
            set_free_space(process.journal.inner().disk_mut(), free_space);
            let written = process.journal.write(false);
            if !matches!(written, Err(JournalError::Full { .. })) {
                process.is_syncing = true;
                let ticket = written.expect("the disk works").expect("a frame was awaited");
                self.plan_disk(node, 2, Due::Synced(ticket));
            }
        }
    }

    fn member_process(&mut self, node: usize) -> &mut Process {
        self.byzantine.process(node).expect("only a running member takes a turn")
    }

    /// Schedules the end of a write that takes up to `syncs` times as long as a typical sync.
    fn plan_disk(&mut self, node: usize, syncs: u64, due: Due) {
        let machine = &mut self.machines[node];
        let us =
            machine.disk_fault.draw(&mut machine.prng, 1, 1 + syncs * self.shape.knobs.sync_us);
        let us = machine.disk_fault.stretch(self.now, us);
        self.plan_byzantine(node, us, due);
    }

    fn plan_byzantine(&mut self, node: usize, after: Micros, due: Due) {
        self.queue
            .push(self.now + after, What::Byzantine { node, life: self.machines[node].life, due });
    }
}
