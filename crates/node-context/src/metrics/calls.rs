//! Per-command call counts and timing, for `INFO commandstats` and `SLOWLOG`.
//!
//! The clock is read per step, not per command. A step executes one batch of a client's input, and
//! its commands share its duration equally. If a step takes longer than usual, the excess is
//! attributed to its heaviest command.
//!
//! ```text
//!  step, at 5.000 s     GET a      GET b      KEYS *     3 commands, KEYS is the heaviest
//!  next step, 5.030 s   10 ms      10 ms      10 ms      slow: KEYS, 30 ms
//! ```

use quorate_base::ids::NodeId;
use quorate_data::command::flag;
use quorate_data::database;
use quorate_protocol::calls::{CallCounts, Caller, CommandCalls, SlowCommand};
use std::collections::BTreeMap;

/// Distinct error prefixes counted, as in Redis; scripts can invent new ones.
/// At the bound: further ones count only in the total.
const ERROR_KINDS_MAX: usize = 128;

/// Arguments in a slow log entry, as in Redis.
/// At the bound: the last one gives the number omitted.
const SLOW_ARGS_MAX: usize = 32;

/// Bytes of an argument in the slow log, as in Redis.
/// At the bound: the remaining bytes are only counted.
const SLOW_ARG_BYTES_MAX: usize = 128;

/// A shorter step is attributed entirely to its heaviest command.
const LONG_STEP_US: u64 = 1_000;

/// The size of the row lookup cache.
const NEAR: usize = 64;

/// One executed command.
#[derive(Clone, Copy, Debug)]
pub struct Called<'a> {
    pub name: &'static str,
    pub sub: &'static str,
    pub flags: u32,
    pub args: &'a [&'a [u8]],
    /// The first argument to redact.
    pub secret_from: Option<usize>,
    pub failed: bool,
    /// Bytes of its reply.
    pub reply_bytes: usize,
    pub caller: Option<Caller>,
}

impl Called<'_> {
    /// Orders commands by how long they may have taken.
    fn weight(&self) -> u64 {
        if self.flags & flag::SKIP_SLOWLOG != 0 {
            return 0;
        }
        let least = if self.flags & flag::FAST != 0 {
            1
        } else if self.flags & flag::SCRIPT != 0 || self.args.len() == 1 {
            1 << 20
        } else {
            1 << 10
        };
        least + (self.reply_bytes + self.args.len()) as u64
    }
}

/// A worker's command statistics and step timer.
#[derive(Debug, Default)]
pub struct Calls {
    pub counts: CallCounts,
    /// A cache of row indexes, hashed by the address of the command's name.
    near: Vec<usize>,
    /// When the current step began.
    began_us: u64,
    /// The step's commands, run-length encoded as row and count.
    step: Vec<(usize, u64)>,
    step_calls: u64,
    /// The remainder from dividing the last step's duration.
    rest_us: u64,
    heaviest: Heaviest,
    /// The duration of the last step's heaviest command, and whether it is a `fast` command.
    pub last_step: Option<(u64, bool)>,
    /// The client of the request that a leader executes.
    pub caller: Option<Caller>,
    /// The calls and failures of other nodes' clients that those have not collected, by node and row.
    forwarded: BTreeMap<(NodeId, usize), [u64; 2]>,
    skips_current: bool,
}

/// The heaviest command of the current step, in reused buffers.
#[derive(Debug, Default)]
struct Heaviest {
    weight: u64,
    row: usize,
    flags: u32,
    caller: Option<Caller>,
    /// Its truncated arguments, concatenated.
    bytes: Vec<u8>,
    /// The stored and the original length of each argument.
    lens: Vec<(usize, usize)>,
    args: usize,
}

impl Calls {
    /// Counts an executed command.
    #[inline]
    pub fn called(&mut self, called: &Called<'_>) {
        let row = self.find(called.name, called.sub);
        let own = &mut self.counts.commands[row];
        let [calls, failed] = match called.caller {
            Some(Caller::Node(node, ..)) => {
                self.forwarded.entry((node, row)).or_default().each_mut()
            }
            _ => [&mut own.calls, &mut own.failed],
        };
        *calls += 1;
        *failed += u64::from(called.failed);
        self.step_calls += 1;
        match self.step.last_mut() {
            Some((last, times)) if *last == row => *times += 1,
            _ => self.step.push((row, 1)),
        }
        let weight = called.weight();
        if weight > self.heaviest.weight {
            self.heaviest.row = row;
            self.heaviest.keep(weight, called);
        }
    }

    /// Leaves the running server command to [`Self::add`], because it ends later.
    pub fn skip_current(&mut self) {
        self.skips_current = true;
    }

    pub fn take_skip(&mut self) -> bool {
        std::mem::take(&mut self.skips_current)
    }

    /// Counts a rejected command.
    pub fn rejected(&mut self, name: &'static str, sub: &'static str) {
        let row = self.find(name, sub);
        self.counts.commands[row].rejected += 1;
    }

    /// Counts an error reply, given without the leading `-`.
    pub fn error(&mut self, text: &[u8]) {
        let end = text.iter().take(ERROR_KINDS_MAX).position(|byte| b" \r\n".contains(byte));
        let kind = String::from_utf8_lossy(&text[..end.unwrap_or(0)]);
        let kind = if kind.is_empty() { "ERR" } else { &kind };
        if let Some(count) = self.counts.errors.get_mut(kind) {
            *count += 1;
        } else if self.counts.errors.len() < ERROR_KINDS_MAX {
            self.counts.errors.insert(kind.to_owned(), 1);
        }
    }

    #[inline]
    fn find(&mut self, name: &'static str, sub: &'static str) -> usize {
        self.near.resize(NEAR, 0);
        let at = (name.as_ptr() as usize >> 2 ^ sub.as_ptr() as usize) % NEAR;
        // Comparing empty strings, whose addresses are invalid, stalls some processors for long.
        let is_it = |row: &CommandCalls| {
            row.name == name && row.sub.len() == sub.len() && (sub.is_empty() || row.sub == sub)
        };
        if !self.counts.commands.get(self.near[at]).is_some_and(is_it) {
            self.near[at] = self.counts.row(name, sub);
        }
        self.near[at]
    }

    /// Ends the current step at `now_us`. Returns its heaviest command and the caller if it took at
    /// least `slow_us`; a negative threshold disables this.
    #[inline]
    pub fn record_time(
        &mut self,
        now_us: u64,
        slow_us: i64,
    ) -> Option<(SlowCommand, Option<Caller>)> {
        let began_us = std::mem::replace(&mut self.began_us, now_us);
        if self.step_calls == 0 {
            return None;
        }
        self.end_step(now_us.saturating_sub(began_us), slow_us)
    }

    fn end_step(&mut self, took_us: u64, slow_us: i64) -> Option<(SlowCommand, Option<Caller>)> {
        let long_us = self.heaviest_us(took_us);
        let all_us = took_us + self.rest_us;
        let calls = std::mem::take(&mut self.step_calls);
        let each_us = all_us / calls;
        self.rest_us = all_us % calls;
        for (row, times) in self.step.drain(..) {
            self.counts.commands[row].took.record(each_us, times);
        }
        let is_shown = std::mem::take(&mut self.heaviest.weight) > 0;
        self.last_step = is_shown.then_some((long_us, self.heaviest.flags & flag::FAST != 0));
        let is_slow = u64::try_from(slow_us).is_ok_and(|slow_us| long_us >= slow_us);
        (is_slow && is_shown).then(|| {
            let slow =
                SlowCommand { us: long_us, args: self.heaviest.shown(), ..SlowCommand::default() };
            (slow, self.heaviest.caller)
        })
    }

    /// How long the heaviest command of a step took, if the others took as long as they usually do.
    fn heaviest_us(&self, took_us: u64) -> u64 {
        if self.step_calls == 1 || took_us < LONG_STEP_US {
            return took_us;
        }
        let usual_us = |row: usize| {
            let took = &self.counts.commands[row].took;
            took.sum_us().checked_div(took.count()).unwrap_or(0)
        };
        let all_us: u64 = self.step.iter().map(|&(row, times)| usual_us(row) * times).sum();
        took_us.saturating_sub(all_us.saturating_sub(usual_us(self.heaviest.row)))
    }

    /// Takes the counts for a node's clients: each command's name, calls, failures and mean time.
    pub fn take_forwarded(&mut self, node: NodeId) -> impl Iterator<Item = (String, [u64; 3])> {
        let rows = self.forwarded.extract_if((node, 0)..=(node, usize::MAX), |_, _| true);
        rows.map(|((_, row), [calls, failed])| {
            let row = &self.counts.commands[row];
            (row.full_name(), [calls, failed, row.took.sum_us() / row.took.count().max(1)])
        })
    }

    /// Adds what another node has executed for this one's clients.
    pub fn add(&mut self, name: &'static str, sub: &'static str, [calls, failed, us]: [u64; 3]) {
        let row = self.find(name, sub);
        let row = &mut self.counts.commands[row];
        (row.calls, row.failed) = (row.calls + calls, row.failed + failed);
        row.took.record(us, calls);
    }

    /// Keeps only what other nodes have yet to collect.
    pub fn reset(&mut self) {
        let old = std::mem::replace(self, Self { began_us: self.began_us, ..Self::default() });
        for ((node, row), counts) in old.forwarded {
            let row = self.find(old.counts.commands[row].name, old.counts.commands[row].sub);
            self.forwarded.insert((node, row), counts);
        }
    }
}

impl Heaviest {
    fn keep(&mut self, weight: u64, called: &Called<'_>) {
        (self.weight, self.flags, self.caller) = (weight, called.flags, called.caller);
        self.args = called.args.len();
        self.bytes.clear();
        self.lens.clear();
        for (at, arg) in called.args.iter().take(SLOW_ARGS_MAX).enumerate() {
            let arg = database::name(arg);
            let is_secret = called.secret_from.is_some_and(|from| at >= from);
            let arg = if is_secret { REDACTED } else { arg };
            let shown = arg.len().min(SLOW_ARG_BYTES_MAX);
            self.bytes.extend_from_slice(&arg[..shown]);
            self.lens.push((shown, arg.len()));
        }
    }

    fn shown(&self) -> Vec<Vec<u8>> {
        let (mut args, mut rest) = (Vec::with_capacity(self.lens.len()), &self.bytes[..]);
        for (shown, len) in &self.lens {
            let (arg, more) = rest.split_at(*shown);
            rest = more;
            let mut arg = arg.to_vec();
            if len > shown {
                arg.extend_from_slice(format!("... ({} more bytes)", len - shown).as_bytes());
            }
            args.push(arg);
        }
        if self.args > SLOW_ARGS_MAX {
            let more = self.args - SLOW_ARGS_MAX + 1;
            args[SLOW_ARGS_MAX - 1] = format!("... ({more} more arguments)").into_bytes();
        }
        args
    }
}

/// The replacement for a secret argument.
pub(crate) const REDACTED: &[u8] = b"(redacted)";

#[cfg(test)]
mod tests {
    use super::*;

    fn call(calls: &mut Calls, name: &'static str, flags: u32, args: &[&[u8]]) {
        calls.called(&Called {
            name,
            sub: "",
            flags,
            args,
            secret_from: None,
            failed: false,
            reply_bytes: 5,
            caller: None,
        });
    }

    #[test]
    fn commands_share_the_time_of_their_step() {
        let mut calls = Calls::default();
        assert!(calls.record_time(1_000, 0).is_none(), "nothing has executed");
        for _ in 0..3 {
            call(&mut calls, "get", flag::FAST, &[b"get", b"a"]);
        }
        assert!(calls.record_time(1_100, 10_000).is_none());
        call(&mut calls, "get", flag::FAST, &[b"get", b"a"]);
        assert!(calls.record_time(1_109, -1).is_none());
        let get = &calls.counts.commands[0];
        assert_eq!((get.name, get.calls, get.took.count()), ("get", 4, 4));
        // 3 times 33, and the rest counts for the next one.
        assert_eq!(get.took.sum_us(), 109);
    }

    #[test]
    fn the_heaviest_command_of_a_long_step_is_the_slow_one() {
        let mut calls = Calls::default();
        calls.record_time(0, 10);
        let long = [b'x'; 200];
        call(&mut calls, "get", flag::FAST, &[b"get", b"a"]);
        call(&mut calls, "sort", 0, &[b"sort", &long]);
        call(&mut calls, "get", flag::FAST, &[b"get", b"b"]);
        let (slow, _) = calls.record_time(10, 10).expect("it is slow");
        assert_eq!((slow.us, slow.args.len()), (10, 2));
        assert_eq!(slow.args[0], b"sort");
        assert!(slow.args[1].ends_with(b"x... (72 more bytes)"));
        let many = [&b"a"[..]; 40];
        call(&mut calls, "del", 0, &many);
        let (slow, _) = calls.record_time(20, 10).expect("it is slow");
        assert_eq!((slow.args.len(), &slow.args[31][..]), (32, &b"... (9 more arguments)"[..]));
    }

    #[test]
    fn a_long_pipeline_is_no_slow_command() {
        let mut calls = Calls::default();
        let mut step = |names: &[&'static str], took_us: u64| {
            calls.record_time(0, 0);
            for name in names {
                let flags = if *name == "eval" { flag::SCRIPT } else { 0 };
                call(&mut calls, name, flags, &[name.as_bytes(), b"k"]);
            }
            calls.record_time(took_us, 0).map(|(slow, _)| slow.us)
        };
        assert_eq!(step(&["get"], 20), Some(20));
        assert_eq!(step(&["get"; 1_000], 20_000), Some(20));
        let mut one_is_slow = ["get"; 1_000];
        one_is_slow[500] = "eval";
        assert_eq!(step(&one_is_slow, 50_000), Some(50_000 - 999 * 20));
    }

    #[test]
    fn errors_are_told_apart_by_their_first_word() {
        let mut calls = Calls::default();
        for text in ["ERR a", "WRONGTYPE b", "ERR c", "", "LONE\r\n"] {
            calls.error(text.as_bytes());
        }
        let counted: Vec<_> = calls.counts.errors.iter().map(|(k, n)| (k.as_str(), *n)).collect();
        assert_eq!(counted, [("ERR", 3), ("LONE", 1), ("WRONGTYPE", 1)]);
        (0..1_000).for_each(|n| calls.error(format!("E{n} x").as_bytes()));
        assert_eq!(calls.counts.errors.len(), ERROR_KINDS_MAX);
    }
}
