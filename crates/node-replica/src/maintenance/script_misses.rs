//! Cache misses of scripts, which reveal their keys only as they run.
//!
//! A script that misses is rolled back, waits for the disk like any request, and runs again. Before the
//! rollback it *scouts*: it goes on against an empty database, which uncovers the keys that do not
//! depend on the missing value. So a loop over many keys needs a few attempts, not one for each key.

use quorate_base::Prng;
use quorate_base::hash::hash64;
use quorate_data::Spec;
use quorate_data::commands::demand::Execution;
use quorate_protocol::request::Args;
use std::collections::BTreeMap;

/// How often a script is rolled back for a miss.
/// At the bound: the worker reads the rest itself.
const ATTEMPTS_MAX: u32 = 32;

/// Bytes of the commands that missed, and of the effects that were rolled back, for one script.
/// At the bound: the worker reads the rest itself.
const REPEATED_BYTES_MAX: usize = 16 << 20;

/// The maintenance intervals after which a script that has stopped asking is forgotten.
const KEPT_TICKS: u8 = 20;

/// What earlier attempts of a script have shown.
#[derive(Debug)]
pub struct Misses {
    pub(crate) calls: Vec<(&'static Spec, Args)>,
    /// Every attempt draws the same numbers, lest `SPOP` lead to other keys each time.
    pub prng: Prng,
    /// Some command lacked other data than the declared keys.
    pub(crate) has_undeclared: bool,
    attempts: u32,
    bytes: usize,
    ticks: u8,
}

/// The waiting scripts of a worker, by a hash of their arguments. They only guide reads, so a collision
/// does no harm.
#[derive(Debug, Default)]
pub struct ScriptMisses(BTreeMap<u64, Misses>);

impl Misses {
    pub fn new(prng: Prng) -> Self {
        Self {
            calls: Vec::new(),
            prng,
            has_undeclared: false,
            attempts: 0,
            bytes: 0,
            ticks: KEPT_TICKS,
        }
    }

    /// Whether an attempt with this many bytes of effects may be rolled back.
    pub fn may_retry(&self, changed_bytes: usize) -> bool {
        self.attempts < ATTEMPTS_MAX && self.bytes + changed_bytes < REPEATED_BYTES_MAX
    }

    pub fn add(&mut self, spec: &'static Spec, args: &[&[u8]], is_declared: bool) {
        self.has_undeclared |= !is_declared;
        let args = Args::new(args);
        self.bytes += args.len_bytes();
        self.calls.push((spec, args));
    }

    /// A script that keeps missing gets its declared keys whole, if they fit.
    pub(crate) fn execution(&self) -> Execution {
        if self.attempts < ATTEMPTS_MAX / 2 { Execution::Alone } else { Execution::Final }
    }

    pub fn end_attempt(&mut self, changed_bytes: usize) {
        (self.attempts, self.bytes) = (self.attempts + 1, self.bytes + changed_bytes);
    }
}

impl ScriptMisses {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn take(&mut self, script: &[&[u8]]) -> Option<Misses> {
        if self.is_empty() { None } else { self.0.remove(&id(script)) }
    }

    pub fn put(&mut self, script: &[&[u8]], misses: Misses) {
        self.0.insert(id(script), Misses { ticks: KEPT_TICKS, ..misses });
    }

    pub fn age(&mut self) {
        self.0.retain(|_, misses| {
            misses.ticks -= 1;
            misses.ticks > 0
        });
    }
}

fn id(script: &[&[u8]]) -> u64 {
    script.iter().fold(0, |hash, arg| hash64(hash, arg))
}
