//! The scrub: reads all table files at a bounded rate, so that damage is found while another replica
//! still has the data.

use super::{Compact, lower_priority, report_damage};
use crate::datadir::milliseconds_since_1970;
use crate::inbox::Inboxes;
use crate::observed::Observed;
use quorate_base::ShardId;
use quorate_cluster::status::ScrubStatus;
use quorate_storage::store::{ReadError, Store};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};

/// The rate at which a scrub reads.
/// At the bound: it sleeps.
const SCRUB_BYTES_PER_SECOND: u64 = 8 << 20;

/// The least pause before a pass, which lets a start load its data first.
const LEAST_PAUSE: Duration = Duration::from_secs(2);
/// A pass is followed by a pause this many times as long, within the limits below.
const PAUSE_FACTOR: u32 = 100;
const PAUSE_SHORTEST: Duration = Duration::from_secs(60);
const PAUSE_LONGEST: Duration = Duration::from_secs(24 * 3_600);

/// Scrubs the tables of a node's shards.
pub(crate) struct ScrubThread {
    pub(crate) store: Arc<Store>,
    pub(crate) inboxes: Inboxes,
    pub(crate) untidy: Sender<Compact>,
    pub(crate) observed: Arc<Observed>,
    /// Ends a pause. Tables share their disk, so one failed read puts all in doubt.
    pub(crate) read_errors: Receiver<()>,
}

impl ScrubThread {
    pub(crate) fn run(self) {
        let sleep = |time| {
            std::thread::sleep(time);
            true
        };
        let report = |shard, error: &ReadError| {
            report_damage(&self.inboxes, shard, error);
            // An error means that the node is stopping.
            let _ = self.untidy.send(Compact::Shard(shard));
        };
        let rest =
            |time| self.read_errors.recv_timeout(time) != Err(RecvTimeoutError::Disconnected);
        repeat(&self.store, (&sleep, &rest), &report, &|pass| self.observed.scrubbed(pass));
    }
}

/// Waits, and returns whether to go on.
pub(crate) type Wait<'a> = &'a dyn Fn(Duration) -> bool;

/// Scrubs `store` again and again. `sleep` waits within a pass, and `rest` between two.
pub(crate) fn repeat(
    store: &Store,
    (sleep, rest): (Wait<'_>, Wait<'_>),
    report: &dyn Fn(ShardId, &ReadError),
    on_pass: &dyn Fn(ScrubStatus),
) {
    lower_priority();
    while sleep(LEAST_PAUSE) {
        let (started, mut bytes, mut faults, mut goes_on) = (Instant::now(), 0, 0, true);
        for shard in store.shards() {
            let mut pace = |read: u64| {
                bytes += read;
                goes_on = sleep(Duration::from_micros(read * 1_000_000 / SCRUB_BYTES_PER_SECOND));
                goes_on
            };
            let mut last: Option<ReadError> = None;
            store.scrub(shard, &mut pace, &mut |error| {
                if last.as_ref().is_none_or(|last| last.path() != error.path()) {
                    tracing::error!(shard, "the scrub found a fault: {error}. Check the disk");
                }
                faults += 1;
                report(shard, last.insert(error));
            });
            if !goes_on {
                return;
            }
        }
        let (took, finished_ms) = (started.elapsed(), milliseconds_since_1970());
        on_pass(ScrubStatus { finished_ms, duration_ms: took.as_millis() as u64, bytes, faults });
        if !rest((took * PAUSE_FACTOR).clamp(PAUSE_SHORTEST, PAUSE_LONGEST)) {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_data::table::{Checkpoint, Flush, TableOp};
    use quorate_storage::store::StoreOptions;
    use std::cell::RefCell;
    use std::sync::mpsc::channel;

    #[test]
    fn a_pass_sleeps_for_what_it_reads_and_reports_each_fault() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path(), StoreOptions::default()).unwrap();
        let ops = (0..250).map(|n| TableOp::Put(vec![0, n], vec![n; 8_000])).collect();
        let mark = Checkpoint::default();
        store.write(Flush { shard: 4, mark, clear: false, durable: true, ops }).unwrap();
        store.persist(4).unwrap();
        let path = dir.path().join("4/1/tables/0");
        let mut bytes = std::fs::read(&path).unwrap();
        bytes[20_000] ^= 1;
        std::fs::write(&path, &bytes).unwrap();

        let ((inboxes, _workers), (untidy, _requests)) = (Inboxes::new(1), channel());
        let read_errors = super::super::watch_reads(&store, inboxes, untidy);
        assert!(store.table(4).get(&[0, 0]).is_ok() && read_errors.try_recv().is_err());
        assert!(store.table(4).get(&[0, 2]).is_err() && read_errors.try_recv().is_ok());

        let (passes, faults) = (RefCell::new(Vec::new()), RefCell::new(Vec::new()));
        let slept = RefCell::new(Duration::ZERO);
        let sleep = |time| {
            *slept.borrow_mut() += time;
            passes.borrow().is_empty()
        };
        let report = |shard, error: &ReadError| faults.borrow_mut().push((shard, error.keys()));
        repeat(&store, (&sleep, &sleep), &report, &|pass| passes.borrow_mut().push(pass));
        let [pass] = passes.take()[..] else { panic!("there was not one pass") };
        assert_eq!((pass.bytes, pass.faults), (bytes.len() as u64, 1));
        assert!(matches!(&faults.take()[..], [(4, Some(keys))] if keys.contains(&[0, 2])));
        let slept = slept.take();
        assert!(slept >= LEAST_PAUSE + PAUSE_SHORTEST + Duration::from_millis(230), "{slept:?}");
    }
}
