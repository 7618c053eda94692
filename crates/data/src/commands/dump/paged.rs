//! Like `rdb_write.rs`, for a big value that is read from its table page by page.

use super::rdb_write::{put_elements, put_header, put_len};
use super::stream;
use crate::keyspace::export::StoredElements;
use crate::table::TableError;
use crate::types::hash::{self, Fields};
use crate::types::stream::View;
use crate::types::stream::portable::{PendingList, PortableStream};
use crate::value::entry::{Entry, Kind};
use crate::value::range::{End, Range};

/// Passes the value to `sink` in pieces, until that returns false.
pub(crate) fn write(
    entry: &Entry,
    stored: &StoredElements<'_>,
    sink: &mut dyn FnMut(&[u8]) -> bool,
) -> Result<(), TableError> {
    let Some(coll) = entry.coll() else {
        let mut header = vec![super::kind::STRING];
        put_len(&mut header, entry.string_len().unwrap_or(0) as u64);
        return if sink(&header) { stored.each_part(entry, sink) } else { Ok(()) };
    };
    let (mut range, mut out) = (Range::first(coll.kind.ranked_prefix().0, usize::MAX), Vec::new());
    let (fields, earliest) = (Fields::new(coll, 0), hash::earliest(coll));
    let (mut nodes, mut first_id) = (0, None);
    if coll.kind == Kind::Stream {
        stored.each_page(coll, range.clone(), &mut |page| {
            let entries = PortableStream::of(page).entries;
            nodes += stream::nodes(&entries).len();
            first_id = first_id.or(entries.first().map(|it| it.0));
            Ok(true)
        })?;
    }
    (range.to, range.is_reversed) =
        (fields.end().map_or(End::Open, End::before), coll.kind == Kind::Zset);
    put_header(&mut out, coll, nodes);
    let mut written = 0;
    stored.each_page(coll, range, &mut |page| {
        written += page.len();
        if earliest.is_some() {
            let ttls = Vec::from_iter(
                Fields::new(page, 0).iter().filter_map(|it| fields.names(&it.0).nth(1)),
            );
            stored.add_named(page, ttls)?;
        }
        put_elements(&mut out, page);
        Ok(sink(&std::mem::take(&mut out)))
    })?;
    if coll.kind == Kind::Stream {
        let (head, view) = (PortableStream::of(coll), View::new(coll));
        stream::write_trailer(&mut out, &head, written, first_id);
        for (portable, (_, group)) in head.groups.iter().zip(view.groups()) {
            let (list, mut count) = (PendingList::of(view, group), 0);
            stored.each_page(coll, list.range(), &mut |page| {
                count += page.len();
                Ok(true)
            })?;
            let mut writer = stream::GroupWriter::begin(&mut out, portable, count);
            stored.each_page(coll, list.range(), &mut |page| {
                list.within(page).for_each(|pending| writer.add(&mut out, &pending));
                Ok(sink(&std::mem::take(&mut out)))
            })?;
            writer.finish(&mut out, stream::Layout::Counters);
        }
        sink(&out);
    }
    Ok(())
}
