//! Stores the ledger in the meta group, in the log entry that changes the cluster map.
//!
//! ```text
//! \0quorate:ledger     the `Writer`
//! \0quorate:ledger:N   record N
//! \0quorate:targets    a `Writer` that only lists the backup targets from before the first rule
//! ```

use quorate_base::Millis;
use quorate_cluster::ledger::{LedgerMark, LedgerRequest};
use quorate_cluster::{Change, ClusterMap};
use quorate_data::{Db, Error, Expiry};
use quorate_ledger::KnownCopy;
use quorate_ledger::{RECORDS_MAX, Reason, Writer, first_retained};
use quorate_protocol::replies;
use quorate_resp::{ErrorReply, Proto, Reply, error_reply};

pub const WRITER_KEY: &[u8] = b"\0quorate:ledger";

const TARGETS_KEY: &[u8] = b"\0quorate:targets";

/// Bytes of records in one reply to `QUORATE RESIDENCY READ`.
/// At the bound: the page ends with the current record.
const PAGE_BYTES_MAX: usize = 128 << 10;

const NO_LEDGER: &str =
    "ERR this cluster has no residency ledger, because it never had a strict space";

/// Records what is new in `map`, and what `change` asks for. Returns whether that changed the map.
pub(crate) fn append(
    db: &mut Db,
    map: &mut ClusterMap,
    change: &Change,
    now: Millis,
) -> Result<bool, Error> {
    if map.ledger.is_none() && map.rules().next().is_none() {
        if let Change::Ledger(LedgerRequest::Backup(backup)) = change {
            let mut earlier = load(db, TARGETS_KEY)?.unwrap_or_default();
            earlier.add_backup(backup, now);
            db.set_string(TARGETS_KEY, &earlier.encode(), Expiry::Never, false)?;
        }
        return Ok(false);
    }
    let view = map.ledger_view();
    let mut writer =
        load(db, WRITER_KEY)?.unwrap_or_else(|| Writer::new(view.cluster.clone(), now));
    if let Some(mark) = &map.ledger {
        writer.expect_head(mark.length, &mark.head, now);
    } else {
        let earlier = load(db, TARGETS_KEY)?.unwrap_or_default().state.backups;
        earlier.iter().for_each(|backup| writer.add_backup(backup, now));
        writer.observe(&view, now);
        former_nodes(map).iter().for_each(|copy| writer.add_copy(copy, now));
    }
    writer.observe(&view, now);
    if let Change::Ledger(request) = change {
        match request {
            LedgerRequest::Attest => writer.request(Reason::Report, now),
            LedgerRequest::Daily if mark(&writer).is_request_due(now) => {
                writer.request(Reason::Daily, now);
            }
            LedgerRequest::Statement(signed) => writer.add_statement(signed, now),
            LedgerRequest::Backup(backup) => writer.add_backup(backup, now),
            LedgerRequest::Copy(copy) => writer.add_copy(copy, now),
            LedgerRequest::Erased(erasure) => writer.add_erasure(erasure, now),
            LedgerRequest::Head | LedgerRequest::Read(_) | LedgerRequest::Daily => {}
        }
    }
    if writer.appended.is_empty() && map.ledger.is_some() {
        return Ok(false);
    }
    for record in &writer.appended {
        db.set_string(&key(record.index), &record.encode(), Expiry::Never, false)?;
        if let Some(expired) = record.index.checked_sub(RECORDS_MAX) {
            db.delete(&key(expired))?;
        }
    }
    db.set_string(WRITER_KEY, &writer.encode(), Expiry::Never, false)?;
    map.ledger = Some(mark(&writer));
    Ok(true)
}

/// Describes the nodes that left before the first rule, whose regions nobody has recorded.
fn former_nodes(map: &ClusterMap) -> Option<KnownCopy> {
    let left = (map.last_node as usize).saturating_sub(map.nodes.len());
    let (space, _) = map.rules().next().filter(|_| left > 0)?;
    let place = format!(
        "the files of the nodes ({left}) that left unknown regions before the ledger began"
    );
    Some(KnownCopy { space: space.name.clone(), place })
}

/// Returns the reply to a request that [`append`] has seen.
pub(crate) fn reply(db: &mut Db, request: &LedgerRequest) -> Vec<u8> {
    let mut out = Vec::new();
    match write_reply(db, request, &mut Reply::new(&mut out, Proto::Resp2)) {
        Ok(()) => out,
        Err(text) => replies::error(&text),
    }
}

fn write_reply(
    db: &mut Db,
    request: &LedgerRequest,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    let mut writer = || load(db, WRITER_KEY)?.ok_or(ErrorReply::from(NO_LEDGER));
    match request {
        LedgerRequest::Head | LedgerRequest::Attest => {
            let writer = writer()?;
            reply.array(4);
            reply.int(first_retained(writer.length) as i64);
            reply.int(writer.length as i64);
            reply.bulk(writer.head.as_bytes());
            reply.array(writer.state.awaited.len());
            writer.state.awaited.iter().for_each(|node| reply.int(*node as i64));
        }
        LedgerRequest::Read(from) => {
            let length = writer()?.length;
            let page = page(db, *from, length)?;
            reply.array(page.len());
            page.iter().for_each(|record| reply.bulk(record));
        }
        LedgerRequest::Daily | LedgerRequest::Statement(_) | LedgerRequest::Backup(_) => reply.ok(),
        LedgerRequest::Copy(_) | LedgerRequest::Erased(_) => {
            writer()?;
            reply.ok();
        }
    }
    Ok(())
}

fn page(db: &mut Db, from: u64, length: u64) -> Result<Vec<Vec<u8>>, ErrorReply> {
    let (mut page, mut bytes) = (Vec::new(), 0);
    for index in from..length {
        let record = db.string(&key(index))?.ok_or_else(|| {
            error_reply!("ERR no record {index}: the ledger begins at {}", first_retained(length))
        })?;
        page.push(record.to_vec());
        bytes += record.len();
        if bytes >= PAGE_BYTES_MAX {
            break;
        }
    }
    Ok(page)
}

fn load(db: &mut Db, key: &[u8]) -> Result<Option<Writer>, Error> {
    match db.string(key) {
        // Release 8da1496 let `SORT … STORE` write reserved keys.
        Err(Error::WrongType) => Ok(None),
        stored => Ok(stored?.and_then(Writer::decode)),
    }
}

fn mark(writer: &Writer) -> LedgerMark {
    LedgerMark {
        length: writer.length,
        head: writer.head.clone(),
        request: writer.state.request.clone(),
        request_at_ms: writer.request_at_ms,
        awaited: writer.state.awaited.clone(),
    }
}

fn key(index: u64) -> Vec<u8> {
    [WRITER_KEY, b":", index.to_string().as_bytes()].concat()
}
