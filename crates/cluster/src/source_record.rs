//! The durable state of replication from Redis, by which any node can check a cutover.
//!
//! ```text
//! record   format = 2 │ authority │ heard │ sync began │ flags (1 partial, 2 TLS, 4 behind, 8 position) │ id │
//!          missing │ [position] │ count │ count × replica │ link …
//! position id │ offset │ database
//! replica  address │ absent since
//! link     address │ offset │ up │ id
//! ```
//!
//! Numbers are varints, and texts have a varint length. Format 1 has neither a position nor a count.

use quorate_base::Millis;
use quorate_base::codec::{Reader, put_bytes, put_varint};

const FORMAT: u64 = 2;

/// How long a node may apply a source's writes after it has asked the meta group.
/// At the bound: it stops until the meta group answers again.
pub const LEASE_MS: Millis = 3_000;

/// The error for a node that no longer holds the links.
pub const SUPERSEDED: &str = "READONLY this node no longer follows the source";

/// What a node or cluster has of its source's data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SourceRecord {
    /// The [number](crate::definitions::Authority::number) under which it was written.
    pub authority: u64,
    /// When the source last sent data, in Unix seconds; 0 before the first full sync.
    pub heard_s: u64,
    /// When the last full sync began to replace the data, or 0.
    pub sync_began: Millis,
    /// The data corresponds to no offset of the source.
    pub is_partial: bool,
    /// Commands have arrived that are not applied yet.
    pub is_behind: bool,
    /// The links use TLS.
    pub uses_tls: bool,
    /// The replication id of the first link.
    pub id: String,
    /// What is known to be missing; otherwise empty.
    pub missing: String,
    /// One for each primary.
    pub links: Vec<PrimaryFacts>,
    /// Where a partial resync can continue. It is removed before the next write is applied, so the data
    /// is exactly the source's at this position.
    pub position: Option<SourcePosition>,
    /// The source's other replicas, one of which may replace it.
    pub replicas: Vec<SourceReplica>,
}

/// A place between two commands of a replication stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourcePosition {
    /// The replication id.
    pub id: String,
    /// The bytes before it.
    pub offset: u64,
    /// The selected database.
    pub database: u64,
}

/// A replica that the source has listed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceReplica {
    /// `host:port`.
    pub address: String,
    /// Since when the source no longer lists it, in Unix seconds; otherwise 0.
    pub absent_since_s: u64,
}

/// The replication link to one primary.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PrimaryFacts {
    /// `host:port`.
    pub address: String,
    /// It is connected, and its full sync is complete.
    pub is_up: bool,
    /// The replication offset that has been applied.
    pub offset: u64,
    /// The replication id that the offset belongs to; empty if it is unknown, as in a node's report.
    pub id: String,
}

impl SourceRecord {
    /// Says why a copy of the data would be incomplete.
    pub fn unfinished_sync(&self) -> Option<String> {
        self.is_partial.then(|| "a full sync from Redis was neither finished nor abandoned with REPLICAOF NO ONE FORCE".into())
    }

    /// Encodes the record.
    pub fn encode(&self) -> Vec<u8> {
        let (mut out, flags) = (
            Vec::new(),
            u64::from(self.is_partial)
                | u64::from(self.uses_tls) << 1
                | u64::from(self.is_behind) << 2
                | u64::from(self.position.is_some()) << 3,
        );
        [FORMAT, self.authority, self.heard_s, self.sync_began, flags]
            .into_iter()
            .for_each(|it| put_varint(&mut out, it));
        [&self.id, &self.missing].into_iter().for_each(|it| put_bytes(&mut out, it.as_bytes()));
        if let Some(SourcePosition { id, offset, database }) = &self.position {
            put_bytes(&mut out, id.as_bytes());
            put_varint(&mut out, *offset);
            put_varint(&mut out, *database);
        }
        put_varint(&mut out, self.replicas.len() as u64);
        for replica in &self.replicas {
            put_bytes(&mut out, replica.address.as_bytes());
            put_varint(&mut out, replica.absent_since_s);
        }
        for link in &self.links {
            put_bytes(&mut out, link.address.as_bytes());
            put_varint(&mut out, link.offset);
            put_varint(&mut out, link.is_up.into());
            put_bytes(&mut out, link.id.as_bytes());
        }
        out
    }

    /// Returns `None` if the bytes are malformed.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let reader = &mut Reader::new(bytes);
        let text = |reader: &mut Reader<'_>| String::from_utf8(reader.bytes()?.to_vec()).ok();
        let format = reader.varint().filter(|format| (1..=FORMAT).contains(format))?;
        let (authority, heard_s, sync_began, flags) =
            (reader.varint()?, reader.varint()?, reader.varint()?, reader.varint()?);
        let (id, missing, mut links) = (text(reader)?, text(reader)?, Vec::new());
        let (mut position, mut replicas) = (None, Vec::new());
        if flags & 8 != 0 {
            position = Some(SourcePosition {
                id: text(reader)?,
                offset: reader.varint()?,
                database: reader.varint()?,
            });
        }
        for _ in 0..if format == 1 { 0 } else { reader.varint()? } {
            replicas
                .push(SourceReplica { address: text(reader)?, absent_since_s: reader.varint()? });
        }
        while !reader.is_empty() {
            links.push(PrimaryFacts {
                address: text(reader)?,
                offset: reader.varint()?,
                is_up: reader.varint()? == 1,
                id: text(reader)?,
            });
        }
        Some(Self {
            authority,
            heard_s,
            sync_began,
            is_partial: flags & 1 != 0,
            uses_tls: flags & 2 != 0,
            is_behind: flags & 4 != 0,
            id,
            missing,
            links,
            position,
            replicas,
        })
    }
}

/// Joins a host and a port.
pub fn address_of(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_formats_are_read() {
        let link = PrimaryFacts { address: "s".into(), is_up: true, offset: 9, id: "a".into() };
        let mut record = SourceRecord {
            authority: 3,
            is_partial: true,
            links: vec![link],
            ..Default::default()
        };
        assert_eq!(
            SourceRecord::decode(b"\x01\x03\0\0\x01\0\0\x01s\x09\x01\x01a").as_ref(),
            Some(&record)
        );
        record.position = Some(SourcePosition { id: "a".into(), offset: 9, database: 2 });
        record.replicas.push(SourceReplica { address: "r".into(), absent_since_s: 7 });
        assert_eq!(SourceRecord::decode(&record.encode()), Some(record));
    }
}
