use super::*;
use quorate_data::table::{NoTable, TableOp};
use quorate_data::testing::Harness;
use quorate_storage::store::ReadError;
use std::cell::{Cell, RefCell};

/// Tables that track only sizes and checkpoints.
#[derive(Default)]
struct Fake {
    unpersisted: RefCell<BTreeMap<ShardId, u64>>,
    marks: RefCell<BTreeMap<ShardId, Checkpoint>>,
    free_bytes: Cell<u64>,
    /// Fails every persist.
    read_error: Option<ReadError>,
}

impl Tables for Fake {
    fn free_bytes(&self) -> Result<u64, StoreError> {
        Ok(self.free_bytes.get())
    }

    fn make_ready(&self, _: ShardId, _: bool) -> Result<(), StoreError> {
        Ok(())
    }

    fn table(&self, _: ShardId) -> Box<dyn Table> {
        Box::new(NoTable)
    }

    fn unpersisted_bytes(&self, shard: ShardId) -> u64 {
        self.unpersisted.borrow().get(&shard).copied().unwrap_or(0)
    }

    fn shards(&self) -> Vec<ShardId> {
        self.marks.borrow().keys().copied().collect()
    }

    fn drop_shard(&self, shard: ShardId) -> Result<(), StoreError> {
        self.unpersisted.borrow_mut().remove(&shard);
        self.marks.borrow_mut().remove(&shard);
        Ok(())
    }
}

struct Server {
    driver: StoreDriver,
    tables: Fake,
    now: Micros,
    notices: Vec<Notice>,
    /// The shards that were persisted, each after a sync of the journal.
    persisted: Vec<ShardId>,
}

impl Server {
    fn new() -> Self {
        let tables = Fake { free_bytes: Cell::new(1 << 40), ..Fake::default() };
        let (notices, persisted) = (Vec::new(), Vec::new());
        Self { driver: StoreDriver::new(1_000, 0), tables, now: 0, notices, persisted }
    }

    /// Requests a flush of `bytes` bytes.
    fn write(&mut self, shard: ShardId, applied: Index, bytes: usize, durable: bool) {
        let mark = Checkpoint { applied, term: 1, keys: 1 };
        let ops = vec![TableOp::Put(Vec::new(), vec![0; bytes])];
        let flush = Flush { shard, mark, clear: false, durable, ops };
        self.driver.ask(Request::Write(flush));
    }

    fn run(&mut self, until: Micros) {
        let mut synced = false;
        loop {
            let (tables, notices) = (&self.tables, &mut self.notices);
            match self.driver.next(self.now, tables, notices).unwrap() {
                Next::Write(flush) => {
                    let bytes = |op: &TableOp| {
                        if let TableOp::Put(_, it) = op { it.len() } else { op.changes() }
                    };
                    *tables.unpersisted.borrow_mut().entry(flush.shard).or_default() +=
                        flush.ops.iter().map(bytes).sum::<usize>() as u64;
                    tables.marks.borrow_mut().insert(flush.shard, flush.mark);
                    self.driver.on_written(tables, notices);
                }
                Next::Sync => {
                    synced = true;
                    self.driver.on_synced();
                }
                Next::Persist(shard) => {
                    assert!(std::mem::take(&mut synced), "the journal is synced first");
                    if let Some(error) = tables.read_error.clone() {
                        self.driver.on_persisted(Err(error.into()), tables, notices).unwrap();
                        continue;
                    }
                    tables.unpersisted.borrow_mut().remove(&shard);
                    let mark = tables.marks.borrow().get(&shard).copied().unwrap_or_default();
                    self.driver.on_persisted(Ok(mark), tables, notices).unwrap();
                    self.persisted.push(shard);
                }
                Next::Wait(Some(at)) if at <= until => self.now = self.now.max(at),
                Next::Wait(_) | Next::End => return self.now = self.now.max(until),
            }
        }
    }

    fn durable(&self) -> Vec<(ShardId, Index)> {
        let durable = self.notices.iter().filter_map(|notice| match notice {
            Notice::Durable { shard, applied } => Some((*shard, *applied)),
            _ => None,
        });
        durable.collect()
    }

    fn flushed(&self) -> usize {
        self.notices.iter().filter(|notice| matches!(notice, Notice::Flushed { .. })).count()
    }
}

#[test]
fn a_shard_that_was_flushed_before_the_journal_waits_for_it_is_persisted() {
    let mut server = Server::new();
    server.write(0, 7, 1, false);
    server.driver.ask(Request::Hurry(0));
    server.run(0);
    assert_eq!(server.durable(), [(0, 7)]);
}

#[test]
fn reopening_a_table_empties_it_and_resets_its_durable_index() {
    let mut server = Server::new();
    server.write(0, 7, 1, false);
    server.driver.ask(Request::Hurry(0));
    server.driver.ask(Request::Open(0));
    server.run(0);
    assert_eq!(server.durable(), [(0, 7), (0, 0)]);
    assert_eq!(server.notices.last(), Some(&Notice::Opened(0)));
    assert!(server.tables.shards().is_empty());
}

#[test]
fn the_largest_shard_is_persisted_when_over_budget() {
    let mut server = Server::new();
    for (shard, bytes) in [(0, 300), (1, 600), (2, 99)] {
        server.write(shard, 1, bytes, false);
    }
    server.run(0);
    assert!(server.persisted.is_empty());
    server.write(3, 1, 400, false);
    server.run(0);
    assert_eq!(server.persisted, [1]);
    // The others follow one by one while the store is idle.
    server.run(IDLE);
    assert_eq!(server.persisted, [1, 0]);
    server.run(10 * IDLE);
    assert_eq!(server.persisted, [1, 0, 2, 3]);
}

#[test]
fn a_flush_that_must_be_durable_is_reported_when_it_is() {
    let mut server = Server::new();
    server.write(4, 9, 1, true);
    server.run(0);
    assert_eq!((server.persisted.as_slice(), server.flushed()), (&[4][..], 1));
    let names = server.notices.iter().map(|notice| match notice {
        Notice::Durable { .. } => "durable",
        Notice::Flushed { .. } => "flushed",
        _ => "",
    });
    assert_eq!(names.filter(|name| !name.is_empty()).collect::<Vec<_>>(), ["durable", "flushed"]);
}

#[test]
fn a_full_disk_defers_work_and_notifies_the_journal() {
    let mut server = Server::new();
    server.write(0, 1, 100, false);
    server.run(0);
    server.tables.free_bytes.set(PERSIST_MARGIN_BYTES);
    // There is enough space to write a flush, but not to persist it.
    server.write(1, 2, 100, true);
    server.run(5 * SECOND);
    server.tables.free_bytes.set(0);
    server.write(2, 3, 100, false);
    server.run(10 * SECOND);
    assert_eq!((server.persisted.len(), server.flushed()), (0, 1));
    let waits = |server: &Server| {
        let all = server.notices.iter().filter(|notice| matches!(notice, Notice::Waits(_)));
        all.copied().collect::<Vec<_>>()
    };
    assert_eq!(waits(&server), [Notice::Waits(true)]);
    server.tables.free_bytes.set(1 << 40);
    server.run(11 * SECOND);
    assert_eq!((server.persisted.len(), server.flushed()), (3, 3));
    assert_eq!(waits(&server), [Notice::Waits(true), Notice::Waits(false)]);
}

#[test]
fn closing_persists_all_tables() {
    let mut server = Server::new();
    server.write(0, 1, 1, false);
    server.write(1, 1, 1, false);
    server.driver.ask(Request::Close);
    server.run(0);
    assert_eq!(server.persisted, [0, 1]);
    assert!(matches!(server.driver.doing, Operation::Ended));
}

#[test]
fn a_deferred_flush_survives_a_persist_of_its_table() {
    let mut server = Server::new();
    server.write(0, 1, 10, false);
    server.run(0);
    server.tables.free_bytes.set(0);
    server.write(0, 2, 10, false);
    server.run(1);
    server.tables.free_bytes.set(1 << 40);
    server.driver.ask(Request::Hurry(0));
    server.run(2);
    server.run(2 * SECOND);
    let mark = Checkpoint { applied: 2, term: 1, keys: 1 };
    assert!(server.notices.contains(&Notice::Flushed { shard: 0, mark }), "{:?}", server.notices);
}

#[test]
fn all_shards_with_many_changes_are_persisted_once_writes_stop() {
    let mut server = Server { driver: StoreDriver::new(32 << 20, 0), ..Server::new() };
    for (shard, bytes) in [(0, 1), (1, 1), (2, 1 << 20), (3, 1 << 20)] {
        server.write(shard, 1, bytes, false);
    }
    server.run(IDLE);
    assert_eq!(server.persisted, [2, 3, 0]);
}

#[test]
fn a_persist_outlasts_read_errors_and_only_a_long_outage_stops_writes() {
    for (outage, waits) in [(3 * SECOND, &[][..]), (2 * UNREADABLE_TIMEOUT, &[true, false])] {
        let mut server = Server::new();
        server.tables.read_error =
            Some(ReadError::of_new_file("7".into(), std::io::Error::from_raw_os_error(5)));
        server.write(0, 7, 1, true);
        server.run(outage);
        assert_eq!((server.durable(), server.flushed()), (Vec::new(), 0));
        server.tables.read_error = None;
        server.run(outage + SECOND);
        assert_eq!((server.durable().first(), server.flushed()), (Some(&(0, 7)), 1));
        server.notices.retain(|notice| matches!(notice, Notice::Waits(_)));
        assert_eq!(server.notices, Vec::from_iter(waits.iter().copied().map(Notice::Waits)));
    }
}

/// Returns a flush that copies three pages.
fn copying_flush(is_damaged: bool) -> Flush {
    let mut h = Harness::new(1);
    h.settings.paged_bytes = 0..usize::MAX;
    (0..250).for_each(|_| drop(h.run(&format!("RPUSH l {}", "v".repeat(10_000)))));
    let flush = h.db.shard(0).flush_now(h.index - 1, 1);
    h.tables[0].apply(&flush);
    h.db.shard(0).flushed(flush.mark);
    h.check("COPY l m", ":1|");
    if is_damaged {
        h.tables[0].damage();
    }
    h.db.shard(0).flush_now(h.index - 1, 1)
}

#[test]
fn other_flushes_pass_one_that_copies_pages() {
    let mut server = Server::new();
    server.driver.ask(Request::Write(copying_flush(false)));
    server.write(1, 7, 1, false);
    server.run(0);
    let flushed = server.notices.iter().filter_map(|it| match it {
        Notice::Flushed { shard, .. } => Some(*shard),
        _ => None,
    });
    assert_eq!(Vec::from_iter(flushed), [1, 0]);
}

#[test]
fn dropping_a_table_ends_its_copy() {
    let mut server = Server::new();
    server.driver.ask(Request::Write(copying_flush(false)));
    server.driver.ask(Request::Drop(0));
    server.run(SECOND);
    assert_eq!((server.flushed(), server.tables.shards()), (0, Vec::new()));
}

#[test]
fn a_copy_that_cannot_read_its_origin_is_retried_and_then_fatal() {
    let mut server = Server::new();
    server.driver.ask(Request::Write(copying_flush(true)));
    server.run(UNREADABLE_TIMEOUT - IDLE);
    assert!(
        server.driver.next(UNREADABLE_TIMEOUT + IDLE, &server.tables, &mut Vec::new()).is_err()
    );
}
