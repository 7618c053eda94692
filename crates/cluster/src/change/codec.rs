//! The encoding of a [`Change`]: the options of a space that it sets, its tag, and its fields.

use super::Change;
use crate::ca::CaChange;
use crate::layout::{AlteredSpace, NewConsistency, NewSize, NewSpace};
use crate::ledger::LedgerRequest;
use crate::locality::NewLocality;
use crate::replica_sets::ReplicaSetChange;
use crate::residency::{NewResidency, ResidencyChange};
use crate::undo::UndoChange;
use crate::{ClusterMap, Member, elections};
use quorate_base::codec::{Reader, put_bytes, put_varint};
use quorate_base::{ShardId, wire_tags};
use quorate_data::database::DATABASES;

wire_tags! {
    /// The kind of a change. Those that begin with `Of` are options, which precede a change of a space.
    enum Tag {
        Found = 1,
        Admit = 2,
        Introduce = 3,
        AddToken = 4,
        Drain = 5,
        Remove = 6,
        KeepSecrets = 7,
        AlterSpace = 8,
        SetRepairAfter = 9,
        CreateSpace = 10,
        DropSpace = 11,
        Split = 12,
        Merge = 13,
        MigrationComplete = 14,
        MayFound = 15,
        Founded = 16,
        FoundElsewhere = 17,
        SetShardBytes = 18,
        SetShardLoad = 19,
        Forget = 20,
        Functions = 40,
        BecomeDrill = 41,
        OfElections = 42,
        OfSize = 43,
        SizeDefault = 44,
        UseDatabase = 45,
        DatabaseReady = 46,
        OfConsistency = 47,
        ReplicaSet = 48,
        Ca = 49,
        DiscardSpace = 50,
        OfTransactions = 51,
        OfLocality = 53,
        SetOrigin = 54,
        OfResidency = 55,
        Residency = 56,
        AddRegionalToken = 58,
        Ledger = 60,
        Reserve = 61,
        Unreserve = 62,
        SetByzantineMember = 63,
        OfLiteralPrefix = 70,
        Undo = 71,
        OfShardsMin = 72,
        AlignShardId = 73,
        EndFounding = 80,
    }
}

impl Change {
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.encode_options(out);
        self.tag().put(out);
        match self {
            Self::Found(map) => put_bytes(out, &map.encode()),
            Self::EndFounding => {}
            Self::Admit { hash, candidate, newer_than } => {
                put_bytes(out, hash);
                put_member(out, candidate);
                put_varint(out, *newer_than);
            }
            Self::Introduce { node, candidate } => {
                put_varint(out, *node);
                put_member(out, candidate);
            }
            Self::AddToken { hash, lasts, region } => {
                put_bytes(out, hash);
                put_varint(out, *lasts);
                if !region.is_empty() {
                    put_bytes(out, region.as_bytes());
                }
            }
            Self::Drain { node, on } => {
                put_bytes(out, node.as_bytes());
                out.push(u8::from(*on));
            }
            Self::Remove { node: name }
            | Self::Forget { node: name }
            | Self::DropSpace(name)
            | Self::DiscardSpace(name)
            | Self::Unreserve(name) => put_bytes(out, name.as_bytes()),
            Self::KeepSecrets(bytes) | Self::Functions(bytes) => put_bytes(out, bytes),
            Self::SetRepairAfter(number)
            | Self::MigrationComplete(number)
            | Self::SetShardBytes(number)
            | Self::SetShardLoad(number) => put_varint(out, *number),
            Self::UseDatabase(database) | Self::DatabaseReady(database) => {
                put_varint(out, u64::from(*database));
            }
            Self::CreateSpace(new) => new.encode(out),
            Self::AlterSpace(altered) => altered.encode(out),
            Self::SizeDefault(size) => size.encode(out),
            Self::Split { shard, at, founder } => {
                put_numbers(out, [u64::from(*shard), u64::from(*at), *founder]);
            }
            Self::AlignShardId { worker, workers } => {
                put_numbers(out, [*worker, *workers].map(u64::from));
            }
            Self::Merge { left, right } => put_numbers(out, [u64::from(*left), u64::from(*right)]),
            Self::MayFound(shard, node)
            | Self::Founded(shard, node)
            | Self::FoundElsewhere(shard, node) => put_numbers(out, [u64::from(*shard), *node]),
            Self::ReplicaSet { shard, epoch, change } => {
                put_numbers(out, [u64::from(*shard), *epoch]);
                change.encode(out);
            }
            Self::BecomeDrill { id, name } => {
                put_varint(out, *id);
                put_bytes(out, name.as_bytes());
            }
            Self::Ca(change) => change.encode(out),
            Self::Residency(change) => change.encode(out),
            Self::Undo(change) => change.encode(out),
            Self::Ledger(request) => request.encode(out),
            Self::Reserve(name, prefix) => {
                put_bytes(out, name.as_bytes());
                put_bytes(out, prefix);
            }
            Self::SetByzantineMember(node, is_member) => {
                put_varint(out, *node);
                out.push(u8::from(*is_member));
            }
            Self::SetOrigin { shard, region } => {
                put_varint(out, u64::from(*shard));
                put_bytes(out, region.as_bytes());
            }
        }
    }

    fn encode_options(&self, out: &mut Vec<u8>) {
        if let Some(rule) = self.elections() {
            out.extend([Tag::OfElections as u8, elections::number_of(rule)]);
        }
        if let (Self::CreateSpace(_) | Self::AlterSpace(_), Some(size)) = (self, self.size()) {
            Tag::OfSize.put(out);
            size.encode(out);
        }
        if let Some(consistency) = self.consistency() {
            Tag::OfConsistency.put(out);
            consistency.encode(out);
            if let Some(splits) = consistency.splits_transactions {
                out.extend([Tag::OfTransactions as u8, u8::from(splits)]);
            }
        }
        if let Some(locality) = self.locality() {
            Tag::OfLocality.put(out);
            locality.encode(out);
        }
        if let Some(residency) = self.residency() {
            Tag::OfResidency.put(out);
            residency.encode(out);
        }
        let confirms_prefix = match self {
            Self::CreateSpace(new) => new.has_literal_prefix,
            Self::AlterSpace(altered) => altered.has_literal_prefix,
            _ => false,
        };
        out.extend(confirms_prefix.then_some(Tag::OfLiteralPrefix as u8));
        if let Self::AlterSpace(altered) = self
            && let Some(shards) = altered.shards
        {
            Tag::OfShardsMin.put(out);
            put_varint(out, u64::from(shards));
        }
    }

    fn tag(&self) -> Tag {
        match self {
            Self::Found(..) => Tag::Found,
            Self::Admit { .. } => Tag::Admit,
            Self::Introduce { .. } => Tag::Introduce,
            Self::AddToken { region, .. } if !region.is_empty() => Tag::AddRegionalToken,
            Self::AddToken { .. } => Tag::AddToken,
            Self::Drain { .. } => Tag::Drain,
            Self::Remove { .. } => Tag::Remove,
            Self::Forget { .. } => Tag::Forget,
            Self::KeepSecrets(..) => Tag::KeepSecrets,
            Self::SetRepairAfter(..) => Tag::SetRepairAfter,
            Self::CreateSpace(..) => Tag::CreateSpace,
            Self::AlterSpace(..) => Tag::AlterSpace,
            Self::SizeDefault(..) => Tag::SizeDefault,
            Self::UseDatabase(..) => Tag::UseDatabase,
            Self::DatabaseReady(..) => Tag::DatabaseReady,
            Self::EndFounding => Tag::EndFounding,
            Self::DropSpace(..) => Tag::DropSpace,
            Self::DiscardSpace(..) => Tag::DiscardSpace,
            Self::Split { .. } => Tag::Split,
            Self::AlignShardId { .. } => Tag::AlignShardId,
            Self::Merge { .. } => Tag::Merge,
            Self::MigrationComplete(..) => Tag::MigrationComplete,
            Self::MayFound(..) => Tag::MayFound,
            Self::Founded(..) => Tag::Founded,
            Self::FoundElsewhere(..) => Tag::FoundElsewhere,
            Self::ReplicaSet { .. } => Tag::ReplicaSet,
            Self::SetShardBytes(..) => Tag::SetShardBytes,
            Self::SetShardLoad(..) => Tag::SetShardLoad,
            Self::Functions(..) => Tag::Functions,
            Self::BecomeDrill { .. } => Tag::BecomeDrill,
            Self::Ca(..) => Tag::Ca,
            Self::Residency(..) => Tag::Residency,
            Self::Undo(..) => Tag::Undo,
            Self::Ledger(..) => Tag::Ledger,
            Self::Reserve(..) => Tag::Reserve,
            Self::Unreserve(..) => Tag::Unreserve,
            Self::SetByzantineMember(..) => Tag::SetByzantineMember,
            Self::SetOrigin { .. } => Tag::SetOrigin,
        }
    }

    /// Returns `None` if the change is malformed.
    pub fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        let (mut elections, mut size, mut tag) = (None, NewSize::default(), Tag::read(reader)?);
        if tag == Tag::OfElections {
            elections = Some(elections::numbered(reader.u8()?)?);
            tag = Tag::read(reader)?;
        }
        if tag == Tag::OfSize {
            size = NewSize::decode(reader)?;
            tag = Tag::read(reader)?;
        }
        let mut consistency = NewConsistency::default();
        if tag == Tag::OfConsistency {
            consistency = NewConsistency::decode(reader)?;
            tag = Tag::read(reader)?;
        }
        if tag == Tag::OfTransactions {
            consistency.splits_transactions = Some(reader.u8()? != 0);
            tag = Tag::read(reader)?;
        }
        let mut locality = NewLocality::default();
        if tag == Tag::OfLocality {
            locality = NewLocality::decode(reader)?;
            tag = Tag::read(reader)?;
        }
        let mut residency = NewResidency::default();
        if tag == Tag::OfResidency {
            residency = NewResidency::decode(reader)?;
            tag = Tag::read(reader)?;
        }
        let is_literal = tag == Tag::OfLiteralPrefix;
        if is_literal {
            tag = Tag::read(reader)?;
        }
        let mut shards_min = None;
        if tag == Tag::OfShardsMin {
            shards_min = Some(reader.varint()?.try_into().ok()?);
            tag = Tag::read(reader)?;
        }
        let mut change = Self::decode_fields(tag, reader)?;
        let said = (elections, size, consistency, locality, residency);
        match &mut change {
            Self::AlterSpace(it) => {
                (it.has_literal_prefix, it.shards) = (is_literal, shards_min);
                (it.elections, it.size, it.consistency, it.locality, it.residency) = said;
            }
            _ if shards_min.is_some() => return None,
            Self::CreateSpace(it) => {
                it.has_literal_prefix = is_literal;
                (it.elections, it.size, it.consistency, it.locality, it.residency) = said;
            }
            _ if is_literal || said != Default::default() => return None,
            _ => {}
        }
        Some(change)
    }

    fn decode_fields(tag: Tag, reader: &mut Reader<'_>) -> Option<Self> {
        Some(match tag {
            Tag::Found => Self::Found(Box::new(ClusterMap::decode(reader.bytes()?)?)),
            Tag::Admit => Self::Admit {
                hash: reader.bytes()?.to_vec(),
                candidate: member(reader)?,
                newer_than: reader.varint()?,
            },
            Tag::Introduce => {
                Self::Introduce { node: reader.varint()?, candidate: member(reader)? }
            }
            Tag::AddToken | Tag::AddRegionalToken => Self::AddToken {
                hash: reader.bytes()?.to_vec(),
                lasts: reader.varint()?,
                region: if tag == Tag::AddToken { String::new() } else { text(reader)? },
            },
            Tag::Drain => Self::Drain { node: text(reader)?, on: reader.u8()? == 1 },
            Tag::Remove => Self::Remove { node: text(reader)? },
            Tag::KeepSecrets => Self::KeepSecrets(reader.bytes()?.to_vec()),
            Tag::AlterSpace => Self::AlterSpace(Box::new(AlteredSpace::decode(reader)?)),
            Tag::SetRepairAfter => Self::SetRepairAfter(reader.varint()?),
            Tag::CreateSpace => Self::CreateSpace(Box::new(NewSpace::decode(reader)?)),
            Tag::DropSpace => Self::DropSpace(text(reader)?),
            Tag::Split => Self::Split {
                shard: id(reader)?,
                at: reader.varint()?.try_into().ok()?,
                founder: reader.varint()?,
            },
            Tag::AlignShardId => Self::AlignShardId {
                worker: reader.varint()?.try_into().ok()?,
                workers: reader.varint()?.try_into().ok()?,
            },
            Tag::Merge => Self::Merge { left: id(reader)?, right: id(reader)? },
            Tag::MigrationComplete => Self::MigrationComplete(reader.varint()?),
            Tag::MayFound => Self::MayFound(id(reader)?, reader.varint()?),
            Tag::Founded => Self::Founded(id(reader)?, reader.varint()?),
            Tag::FoundElsewhere => Self::FoundElsewhere(id(reader)?, reader.varint()?),
            Tag::SetShardBytes => Self::SetShardBytes(reader.varint()?),
            Tag::SetShardLoad => Self::SetShardLoad(reader.varint()?),
            Tag::Functions => Self::Functions(reader.bytes()?.to_vec()),
            Tag::Forget => Self::Forget { node: text(reader)? },
            Tag::UseDatabase => Self::UseDatabase(database(reader)?),
            Tag::DatabaseReady => Self::DatabaseReady(database(reader)?),
            Tag::EndFounding => Self::EndFounding,
            Tag::BecomeDrill => Self::BecomeDrill { id: reader.varint()?, name: text(reader)? },
            Tag::SizeDefault => Self::SizeDefault(NewSize::decode(reader)?),
            Tag::ReplicaSet => Self::ReplicaSet {
                shard: id(reader)?,
                epoch: reader.varint()?,
                change: ReplicaSetChange::decode(reader)?,
            },
            Tag::Ca => Self::Ca(CaChange::decode(reader)?),
            Tag::DiscardSpace => Self::DiscardSpace(text(reader)?),
            Tag::SetOrigin => Self::SetOrigin { shard: id(reader)?, region: text(reader)? },
            Tag::Residency => Self::Residency(ResidencyChange::decode(reader)?),
            Tag::Undo => Self::Undo(UndoChange::decode(reader)?),
            Tag::Ledger => Self::Ledger(LedgerRequest::decode(reader)?),
            Tag::Reserve => Self::Reserve(text(reader)?, reader.bytes()?.to_vec()),
            Tag::Unreserve => Self::Unreserve(text(reader)?),
            Tag::SetByzantineMember => {
                Self::SetByzantineMember(reader.varint()?, reader.u8()? != 0)
            }
            Tag::OfElections
            | Tag::OfSize
            | Tag::OfConsistency
            | Tag::OfTransactions
            | Tag::OfLocality
            | Tag::OfResidency
            | Tag::OfLiteralPrefix
            | Tag::OfShardsMin => return None,
        })
    }
}

fn put_numbers<const N: usize>(out: &mut Vec<u8>, numbers: [u64; N]) {
    numbers.into_iter().for_each(|number| put_varint(out, number));
}

/// Reads the number of a database other than 0.
fn database(reader: &mut Reader<'_>) -> Option<u8> {
    reader.varint()?.try_into().ok().filter(|number| (1..DATABASES).contains(number))
}

fn id(reader: &mut Reader<'_>) -> Option<ShardId> {
    reader.varint()?.try_into().ok()
}

fn put_member(out: &mut Vec<u8>, member: &Member) {
    let mut bytes = Vec::new();
    member.encode(&mut bytes);
    put_bytes(out, &bytes);
}

fn member(reader: &mut Reader<'_>) -> Option<Box<Member>> {
    Member::decode(&mut Reader::new(reader.bytes()?)).map(Box::new)
}

fn text(reader: &mut Reader<'_>) -> Option<String> {
    String::from_utf8(reader.bytes()?.to_vec()).ok()
}
