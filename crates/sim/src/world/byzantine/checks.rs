//! The operator of a seeded run with a byzantine space, and the invariants of its honest members. The
//! load checks what clients see.

use super::NO_CLIENT;
use crate::chance::ppm;
use crate::queue::{MILLISECOND, Micros, SECOND};
use crate::table::SimTable;
use crate::trace::NoteKind;
use crate::world::World;
use quorate_byzantine::export::proof;
use quorate_byzantine::origin::{self, Origin};
use quorate_byzantine::{Charter, RULES};
use quorate_byzantine::{MemberId, Notice, Request};
use quorate_data::table::{Table as _, read_pairs};
use quorate_resp::Proto;
use std::io::Write as _;

/// How long honest replicas may take to catch up after the last fault.
const CATCH_UP_US_MAX: Micros = 60 * SECOND;

/// More keys than the end of a flush drops tombstones.
const BULK_KEYS: usize = 550;

impl World {
    /// Gives the planned members their charter and their lies.
    pub(in crate::world) fn plan_byzantine_space(&mut self) {
        let Some(plan) = self.shape.byzantine.clone() else { return };
        for id in plan.charter.members.keys() {
            self.add_byzantine_member(*id as usize, plan.charter.clone());
        }
        for (node, lies) in &plan.faulty {
            self.byzantine.set_lies(*node, lies);
            *self.happened.entry("lying replicas").or_default() += u64::from(!lies.is_empty());
        }
    }

    /// Sometimes corrupts a faulty member's data, or accepts the next charter.
    pub(super) fn operate_byzantine(&mut self, node: usize) {
        let (Some(plan), Some(member)) = (&self.shape.byzantine, self.byzantine.all.get_mut(&node))
        else {
            return;
        };
        let (Some(process), prng) = (&mut member.process, &mut self.machines[node].prng) else {
            return;
        };
        if plan.faulty.get(&node).is_some_and(Vec::is_empty) && !self.healed && ppm(prng, 30_000) {
            let key = [&plan.charter.prefix, prng.below(6).to_string().as_bytes()].concat();
            match prng.below(4) {
                0 => _ = member.table.damage(prng.next_u64(), false),
                _ => process.participant.corrupt(&key, b"7"),
            }
        }
        let Some((_, next)) = plan.next.as_ref().filter(|(at, _)| *at <= self.now) else { return };
        if member.accepted.version == 1
            && next.members.contains_key(&(node as MemberId))
            && ppm(prng, 100_000)
        {
            process.participant.check_charter(next).expect("the planned charter is valid");
            process.participant.accept(next.clone());
            member.accepted = next.clone();
            if let Some(new) =
                next.members.keys().find(|id| !self.byzantine.all.contains_key(&(**id as usize)))
            {
                self.add_byzantine_member(*new as usize, next.clone());
            }
        }
    }

    /// Sometimes creates or deletes many keys, and scans, so that replies depend on tombstones. Some
    /// requests exceed their budget.
    pub(super) fn delete_in_bulk(&mut self, node: usize) {
        let plan = self.shape.byzantine.as_ref();
        let plan = plan.filter(|it| it.deletes_in_bulk && it.first_gateway == node && !self.healed);
        let (Some(plan), Some(process)) = (plan, self.byzantine.process(node)) else { return };
        let (prefix, machine) = (plan.charter.prefix.escape_ascii(), &mut self.machines[node]);
        let keys = |value: &str| {
            String::from_iter((0..BULK_KEYS).map(|n| format!(" {prefix}~{n}{value}")))
        };
        let line = match machine.prng.below(12) {
            0 => format!("MSET{}", keys(" v")),
            1 => format!("DEL{}", keys("")),
            2 if plan.charter.has_rules_2() && machine.prng.below(8) == 0 => {
                format!("SRANDMEMBER {prefix}~set -16000000")
            }
            3 if plan.charter.has_rules_2() => format!("SADD {prefix}~set a"),
            _ => "SCAN 0".into(),
        };
        let request = Request::Command(line.split(' ').map(str::as_bytes).collect());
        let now = machine.clock.read(self.now);
        process.participant.submit(now, NO_CLIENT, request.encode(Proto::Resp2), false);
        *self.happened.entry("byzantine bulk commands").or_default() += 1;
    }

    pub(super) fn check_notice(&mut self, node: usize, notice: Notice) {
        let Some(plan) = &self.shape.byzantine else { return };
        let is_honest = |node: usize| !plan.faulty.contains_key(&node);
        let (event, is_wrong) = match notice {
            Notice::Executed(index, hash) if is_honest(node) => {
                if *self.byzantine.state_hashes.entry(index).or_insert(hash) != hash {
                    self.violate(format!("byzantine: honest replicas differ after block {index}"));
                }
                return;
            }
            Notice::Executed(..) | Notice::Leader(_) | Notice::Audited(_) => return,
            Notice::Adopted(_) => ("byzantine state hashes adopted", true),
            Notice::Round(..) => ("byzantine rounds after the first", false),
            Notice::Transferred(_) => ("byzantine snapshots", false),
            Notice::Damaged => ("byzantine tables found damaged", false),
            Notice::Repaired(_) => ("byzantine tables repaired", false),
            Notice::Diverged(_) => ("byzantine replicas that found their data corrupt", true),
            Notice::Lied(id, _) => ("lies detected", is_honest(id as usize)),
            Notice::Charter(version) => ("charter changes", version > 2 || plan.next.is_none()),
        };
        *self.happened.entry(event).or_default() += 1;
        self.trace
            .record(self.now, || NoteKind::Node { node, what: format!("byzantine: {notice:?}") });
        if is_wrong && is_honest(node) {
            self.violate(format!("byzantine: the honest node {} reports {notice:?}", node + 1));
        }
    }

    /// An export must verify if it has a proof, and a new space must be able to begin with it.
    fn check_export(&mut self, node: usize, charter: &Charter) {
        let Some(export) = self.byzantine.process(node).and_then(|it| it.participant.export())
        else {
            return;
        };
        let (state, mut file) = (export.rebuild().expect("the replica is current"), Vec::new());
        let (_, sha256) =
            state.write_rdb(state.time(), |bytes| file.write_all(bytes)).expect("it is in memory");
        if let Some(bytes) = state.proof().expect("its table is intact") {
            *self.happened.entry("byzantine exports verified").or_default() += 1;
            if let Err(why) = proof::verify(charter, &file, &bytes) {
                self.violate(format!("byzantine: an honest export is not valid: {why}"));
            }
        }
        let resumed = Charter {
            rules: RULES,
            origin: Some(Origin { space: charter.space, sha256 }),
            ..charter.clone()
        };
        if let Err(why) = origin::check(&resumed, &file) {
            self.violate(format!("byzantine: an honest export cannot be resumed: {why}"));
        }
    }

    /// Waits until all replicas but the liars have the last charter and every block so far, and
    /// have repaired their tables. Compares the tables of the honest ones.
    pub(in crate::world) fn check_byzantine_agreement(&mut self) {
        let Some(plan) = self.shape.byzantine.clone() else { return };
        let charter = plan.next.as_ref().map_or(&plan.charter, |(_, next)| next);
        let replicas = charter.replicas().map(|id| id as usize);
        let replicas = Vec::from_iter(replicas.filter(|node| !self.byzantine.lies(*node)));
        let honest = Vec::from_iter(replicas.iter().filter(|node| !plan.faulty.contains_key(node)));
        let last = self.byzantine.state_hashes.last_key_value().map_or(0, |(index, _)| *index);
        let end = self.now + CATCH_UP_US_MAX;
        while self.violation.is_none() {
            let is_current = |node: &usize| {
                self.byzantine_status(*node).is_some_and(|status| {
                    let own = status.replicas.iter().find(|it| it.name == status.member);
                    status.version == charter.version && own.is_some_and(|it| it.index >= last)
                })
            };
            let tables = honest.iter().map(|node| &self.byzantine.all[node].table);
            if replicas.iter().all(is_current)
                && !tables.clone().any(SimTable::is_damaged)
                && tables.clone().is_sorted_by(|a, b| a.mark() == b.mark())
            {
                let pairs = tables.map(|table| read_pairs(table, &[], None, usize::MAX));
                if !pairs.is_sorted_by(PartialEq::eq) {
                    self.violate("byzantine: honest replicas have different tables".into());
                }
                return honest
                    .first()
                    .into_iter()
                    .for_each(|node| self.check_export(**node, charter));
            } else if self.now >= end {
                let behind = replicas.iter().find(|node| !is_current(node));
                let status = behind.and_then(|node| self.byzantine_status(*node));
                return self.violate(format!(
                    "liveness: a byzantine replica stays behind block {last}: {status:?}"
                ));
            }
            self.run_until(self.now + 50 * MILLISECOND);
        }
    }
}
