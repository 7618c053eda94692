use super::*;
use quorate_log::Entry;
use quorate_storage::journal::{MemoryDisk, Options};

/// Runs a driver on an in-memory journal with small segments. Sync callers are numbers.
struct Server {
    driver: JournalDriver<u32>,
    journal: Journal<MemoryDisk>,
    now: Micros,
    /// The duration of an append.
    append_us: Micros,
    notices: Vec<Notice<u32>>,
    /// The appends so far: how many records, and whether they were synced.
    appends: Vec<(usize, bool)>,
}

impl Server {
    fn new() -> Self {
        let options = Options { segment_bytes: 64 << 10, prepared_max: 16, id: 1 };
        let (journal, _) = Journal::open(MemoryDisk::default(), options).unwrap();
        let bounds =
            Bounds { tail_bytes_max: 256 << 20, behind_bytes_max: 1 << 20, segments_prepared: 16 };
        Self {
            driver: JournalDriver::new(BTreeMap::new(), bounds, 0),
            journal,
            now: 0,
            append_us: 100,
            notices: Vec::new(),
            appends: Vec::new(),
        }
    }

    fn ask(&mut self, request: Request<u32>) {
        self.driver.ask(self.now, request);
    }

    fn append(&mut self, ticket: u64, bytes: usize, sync: bool) {
        let entry = Entry { term: 1, index: ticket, payload: vec![0; bytes].into() };
        self.frame(ticket, Body::Entry(entry), sync);
    }

    fn frame(&mut self, ticket: u64, body: Body, sync: bool) {
        let records = vec![Record { shard: 0, body }];
        self.ask(Request::Append { worker: 0, frame: Frame { ticket, records, sync } });
    }

    /// Runs the driver until time `until`, or until it stops.
    fn run(&mut self, until: Micros) -> Next {
        loop {
            let next = self.driver.next(self.now, &mut self.journal, &mut self.notices).unwrap();
            match next {
                Next::Append => {
                    let batch = self.driver.batch();
                    self.appends.push((batch.records.len(), batch.sync));
                    let done = self.journal.append(&batch.records, batch.sync);
                    self.now += self.append_us;
                    let (journal, notices) = (&mut self.journal, &mut self.notices);
                    self.driver.on_appended(self.now, done, journal, notices).unwrap();
                }
                Next::Wait(wait) if wait.until <= until => self.now = self.now.max(wait.until),
                Next::Wait(_) | Next::End => {
                    self.now = self.now.max(until.min(Micros::MAX - 1));
                    return next;
                }
            }
        }
    }

    /// Serves the queued requests and their immediate consequences.
    fn serve(&mut self) {
        self.run(self.now + 10 * MILLISECOND);
    }

    /// Takes the notices about a full disk and throttling.
    fn reported(&mut self) -> Vec<Notice<u32>> {
        let is_how = |notice: &Notice<u32>| {
            matches!(notice, Notice::DiskFull(_) | Notice::ReserveUsed(_) | Notice::Throttled(_))
        };
        std::mem::take(&mut self.notices).into_iter().filter(is_how).collect()
    }
}

#[test]
fn writes_are_throttled_while_the_tables_lag() {
    let mut server = Server::new();
    let mut ticket = 0;
    while server.reported().is_empty() {
        ticket += 1;
        server.append(ticket, 20_000, true);
        server.serve();
        assert!(ticket < 100, "writes were never throttled");
    }
    assert!(server.journal.trimmable_bytes() > 1 << 20);
    // Persisting a few entries is not enough; persisting half is.
    for (applied, expected) in [(4, vec![]), (ticket / 2, vec![Notice::Throttled(false)])] {
        server.ask(Request::Durable { shard: 0, applied });
        server.serve();
        assert_eq!(server.reported(), expected, "{applied} of {ticket}");
    }
}

#[test]
fn a_removed_shard_does_not_throttle_writes() {
    let mut server = Server::new();
    for ticket in 1..80 {
        server.append(ticket, 20_000, true);
        server.serve();
    }
    assert_eq!(server.reported(), [Notice::Throttled(true)]);
    server.frame(80, Body::State(Vec::new()), true);
    server.run(server.now + SECOND);
    assert_eq!(server.reported(), [Notice::Throttled(false)]);
}

#[test]
fn a_large_frame_in_the_current_segment_does_not_throttle_writes() {
    let mut server = Server::new();
    server.append(1, 3 << 20, true);
    server.run(SECOND);
    assert!(server.journal.bytes() > 3 << 20);
    assert!(server.reported().is_empty());
    // The frame counts from when its segment is closed until it is trimmed.
    server.append(2, 1, true);
    server.run(2 * SECOND);
    assert_eq!(server.reported(), [Notice::Throttled(true)]);
    server.ask(Request::Durable { shard: 0, applied: 2 });
    server.serve();
    assert_eq!(server.reported(), [Notice::Throttled(false)]);
}

#[test]
fn a_store_waiting_for_space_means_a_full_disk() {
    let mut server = Server::new();
    for waits in [true, true, false] {
        server.ask(Request::StoreWaits(waits));
        server.serve();
    }
    assert_eq!(server.reported(), [Notice::DiskFull(true), Notice::DiskFull(false)]);
}

#[test]
fn frames_are_batched_in_order_up_to_a_bound() {
    let mut server = Server::new();
    for (ticket, bytes) in [(1, 1 << 20), (2, 1 << 20), (3, 20 << 20), (4, 1), (5, 1)] {
        server.append(ticket, bytes, true);
    }
    server.serve();
    assert_eq!(server.appends, [(2, true), (1, true), (2, true)]);
    let tickets = server.notices.iter().filter_map(|notice| match notice {
        Notice::Persisted { ticket, .. } => Some(*ticket),
        _ => None,
    });
    assert_eq!(tickets.collect::<Vec<_>>(), [1, 2, 3, 4, 5]);
}

#[test]
fn relaxed_frames_are_batched_and_synced_in_time() {
    let mut server = Server::new();
    server.run(SECOND);
    server.append(1, 1, false);
    server.run(server.now);
    let waits = server.driver.wait().ends_with;
    server.append(2, 1, false);
    assert_eq!((waits, server.driver.wait().ends_with), (EndsWith::Awaited, EndsWith::Awaited));
    server.append(3, 1, true);
    server.run(server.now);
    assert_eq!(server.appends, [(1, false), (2, true)], "an awaited frame ends the wait");
    server.append(4, 1, false);
    server.run(server.now + RELAXED_SYNC - MILLISECOND);
    assert_eq!(server.appends.len(), 3);
    server.run(server.now + 2 * MILLISECOND);
    assert_eq!(server.appends[2..], [(1, false), (0, true)]);
}

#[test]
fn an_idle_journal_marks_its_end() {
    let mut server = Server::new();
    server.append(1, 1, true);
    server.serve();
    for _ in 0..5 {
        server.run(server.now + IDLE_MARK / 2);
        assert!(!server.driver.is_end_marked());
        server.ask(Request::Used);
    }
    server.run(server.now + IDLE_MARK);
    assert!(server.driver.is_end_marked());
    server.ask(Request::Used);
    assert!(!server.driver.is_end_marked());
}

#[test]
fn the_root_follows_a_journal_that_is_never_idle() {
    let mut server = Server::new();
    server.journal.keep_root(quorate_storage::journal::RootDetail::Summary).unwrap();
    let mut roots = std::collections::BTreeSet::new();
    for index in 1..=4 * ROOT_LAG / (IDLE_MARK / 2) {
        server.append(index, 1, true);
        server.run(server.now + IDLE_MARK / 2);
        assert!(!server.driver.is_end_marked());
        roots.insert([0, 1].map(|copy| server.journal.disk_mut().read_root(copy).ok()));
    }
    assert!(roots.len() >= 4, "{}", roots.len());
}

#[test]
fn an_append_is_retried_until_there_is_space() {
    let mut server = Server::new();
    server.append(1, 1, true);
    server.run(SECOND);
    server.notices.clear();
    let disk = server.journal.disk_mut();
    (disk.capacity_bytes, disk.refuses_writes) = (1, true);
    server.append(2, 1, true);
    server.ask(Request::Sync(7));
    server.run(server.now + 3 * SECOND);
    assert_eq!(server.reported(), [Notice::ReserveUsed(true), Notice::DiskFull(true)]);
    let disk = server.journal.disk_mut();
    (disk.capacity_bytes, disk.refuses_writes) = (0, false);
    // A trim may free space, so it triggers an immediate retry.
    server.ask(Request::Durable { shard: 0, applied: 1 });
    server.run(server.now);
    assert!(server.notices.contains(&Notice::Persisted { worker: 0, ticket: 2 }));
    assert!(server.notices.contains(&Notice::Synced(7)));
    server.run(server.now + 2 * SECOND);
    assert_eq!(server.reported(), [Notice::ReserveUsed(false), Notice::DiskFull(false)]);
}

#[test]
fn closing_makes_everything_durable() {
    let mut server = Server::new();
    server.append(1, 1, false);
    server.ask(Request::Close);
    assert_eq!(server.run(SECOND), Next::End);
    assert_eq!(server.appends, [(1, true)]);
    let options = Options { segment_bytes: 64 << 10, prepared_max: 16, id: 1 };
    let disk = server.journal.into_disk().crash(|| quorate_storage::journal::memory::Fate::Lost);
    assert_eq!(Journal::open(disk, options).unwrap().1.shards[&0].entries.len(), 1);
}

#[test]
fn a_wipe_removes_segments_and_spares_once_the_disk_and_the_tables_allow() {
    let has_secret = |server: &Server| {
        let mut segments = server.journal.disk().contents();
        segments.any(|(_, bytes)| bytes.windows(6).any(|it| it == b"secret"))
    };
    let mut server = Server::new();
    for index in 1..=12 {
        let entry = Entry { term: 1, index, payload: b"secret".repeat(3_000).into() };
        server.frame(index, Body::Entry(entry), true);
        server.serve();
    }
    server.ask(Request::Durable { shard: 0, applied: 8 });
    server.serve();
    server.journal.disk_mut().capacity_bytes = 1;
    server.ask(Request::Wipe(Wipe::Journal));
    server.run(server.now + SECOND);
    server.journal.disk_mut().capacity_bytes = 0;
    server.run(server.now + SECOND);
    assert!(server.notices.contains(&Notice::FlushWanted(0)));
    assert!(has_secret(&server) && !server.notices.contains(&Notice::Wiped(Wipe::Journal)));

    server.append(13, 100, true);
    server.ask(Request::Durable { shard: 0, applied: 12 });
    server.run(server.now + SECOND);
    assert!(!has_secret(&server) && server.notices.contains(&Notice::Wiped(Wipe::Journal)));
    let options = Options { segment_bytes: 64 << 10, prepared_max: 16, id: 1 };
    let (_, recovered) = Journal::open(server.journal.into_disk(), options).unwrap();
    assert_eq!(Vec::from_iter(recovered.shards[&0].entries.iter().map(|it| it.index)), [13]);
}

impl Server {
    /// Appends and flushes a segment for each of `count` entries that a follower lacks.
    fn with_laggard(count: u64) -> Self {
        Self::retaining(CatchUpRequest::Retain { shard: 0, after: Some(0) }, count)
    }

    fn retaining(request: CatchUpRequest, count: u64) -> Self {
        let mut server = Self::new();
        server.ask(Request::CatchUp(request));
        for applied in 1..=count {
            server.append(applied, 40 << 10, true);
            server.run(server.now + SECOND);
            server.ask(Request::Durable { shard: 0, applied });
        }
        server.run(server.now + SECOND);
        server
    }

    fn serves_laggard(&mut self) -> bool {
        self.run(self.now + SECOND);
        let read = JournalRead { worker: 0, shard: 0, peer: Some(2), after: 0 };
        self.ask(Request::CatchUp(CatchUpRequest::Read(read)));
        self.run(self.now);
        let Some(Notice::Located(_, plan)) = self.notices.pop() else { panic!("no answer") };
        assert_eq!(plan.is_some(), self.journal.retained_bytes() > 0);
        plan.is_some()
    }
}

#[test]
fn segments_are_retained_up_to_the_bound_without_throttling_or_flushes() {
    for (count, serves) in [(17, true), (18, false)] {
        let mut server = Server::with_laggard(count);
        assert_eq!(server.serves_laggard(), serves);
        let presses = |it: &_| matches!(it, Notice::Throttled(_) | Notice::FlushWanted(_));
        assert!(!server.notices.iter().any(presses));
    }
}

#[test]
fn retained_segments_go_when_they_are_unneeded_or_space_is_short() {
    let caught_up = Request::CatchUp(CatchUpRequest::Retain { shard: 0, after: None });
    for (request, capacity_bytes) in
        [(caught_up, 0), (Request::StoreWaits(true), 0), (Request::Used, SPARE_BYTES)]
    {
        let mut server = Server::with_laggard(8);
        server.journal.disk_mut().capacity_bytes = capacity_bytes;
        server.ask(request);
        assert!(!server.serves_laggard());
    }
}

#[test]
fn segments_are_held_for_a_period() {
    for (since, now, serves) in [(5, 9, true), (6, 9, false), (5, 5, false)] {
        let mut server = Server::retaining(CatchUpRequest::Hold { since: 0, now: 5 }, 8);
        server.ask(Request::CatchUp(CatchUpRequest::Hold { since, now }));
        assert_eq!(server.serves_laggard(), serves);
    }
}
