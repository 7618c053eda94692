//! Encoding of the cluster map. `lib.rs` describes the layout.

use super::ca::CaState;
use super::ledger::LedgerMark;
use super::locality::{Leaders, Locality};
use super::replica_sets::ReplicaSet;
use super::residency::Rule;
use super::{ClusterMap, Member, Space, SpaceKind, Token, elections};
use crate::config::{Durability, SizeLimit};
use quorate_base::codec::{Reader, put_bytes, put_varint};
use quorate_data::eviction::Eviction;
use quorate_data::place::{Migration, Part};
use quorate_log::ElectionRule;

const FORMAT: u8 = 1;

/// Decoded fields, in input order.
type Fields<'a> = Vec<(u64, &'a [u8])>;

fn fields<'a>(reader: &mut Reader<'a>) -> Option<Fields<'a>> {
    let mut fields = Vec::new();
    while !reader.is_empty() {
        fields.push((reader.varint()?, reader.bytes()?));
    }
    Some(fields)
}

fn put(out: &mut Vec<u8>, field: u64, bytes: &[u8]) {
    put_varint(out, field);
    put_bytes(out, bytes);
}

fn put_number(out: &mut Vec<u8>, field: u64, number: u64) {
    let mut bytes = Vec::new();
    put_varint(&mut bytes, number);
    put(out, field, &bytes);
}

fn put_others(out: &mut Vec<u8>, others: &[(u64, Vec<u8>)]) {
    others.iter().for_each(|(field, bytes)| put(out, *field, bytes));
}

fn number<T: TryFrom<u64>>(bytes: &[u8]) -> Option<T> {
    let mut reader = Reader::new(bytes);
    let number = T::try_from(reader.varint()?).ok()?;
    reader.is_empty().then_some(number)
}

fn text(bytes: &[u8]) -> Option<String> {
    String::from_utf8(bytes.to_vec()).ok()
}

impl ClusterMap {
    /// Encodes the map.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![FORMAT];
        let numbers = [self.version, self.id, self.seed, u64::from(self.meta)];
        for (field, number) in (1..).zip(numbers) {
            put_number(&mut out, field, number);
        }
        put(&mut out, 5, self.name.as_bytes());
        put_number(&mut out, 6, u64::from(self.level));
        put_number(&mut out, 7, self.last_node);
        put(&mut out, 8, &self.secrets);
        for (id, member) in &self.nodes {
            let mut bytes = Vec::new();
            put_varint(&mut bytes, *id);
            member.encode(&mut bytes);
            put(&mut out, 9, &bytes);
        }
        for space in &self.spaces {
            let mut bytes = Vec::new();
            space.encode(&mut bytes);
            put(&mut out, 10, &bytes);
        }
        for token in &self.tokens {
            let mut bytes = Vec::new();
            put_varint(&mut bytes, token.expires);
            put_bytes(&mut bytes, &token.hash);
            bytes.extend(token.region.as_bytes());
            put(&mut out, 11, &bytes);
        }
        put_number(&mut out, 12, self.repair_after_ms);
        put_number(&mut out, 13, u64::from(self.last_space));
        put_number(&mut out, 14, u64::from(self.last_shard));
        put_number(&mut out, 15, self.last_migration);
        for migration in &self.moving {
            let mut bytes = Vec::new();
            put_migration(&mut bytes, migration);
            put(&mut out, 16, &bytes);
        }
        for (shard, node) in &self.founders {
            let mut bytes = Vec::new();
            put_varint(&mut bytes, u64::from(*shard));
            put_varint(&mut bytes, *node);
            put(&mut out, 17, &bytes);
        }
        put_number(&mut out, 18, self.shard_bytes_max);
        put_number(&mut out, 19, self.shard_load_max);
        if self.forgotten > 0 {
            put_number(&mut out, 20, self.forgotten);
        }
        for (shard, copies) in &self.copies {
            let mut bytes = Vec::new();
            put_varint(&mut bytes, u64::from(*shard));
            copies.encode(&mut bytes);
            put(&mut out, 21, &bytes);
        }
        if self.ca != CaState::default() {
            let mut bytes = Vec::new();
            self.ca.encode(&mut bytes);
            put(&mut out, 22, &bytes);
        }
        if let Some(ledger) = &self.ledger {
            put(&mut out, 24, &ledger.encode());
        }
        for (name, prefix) in &self.reserved {
            let mut bytes = Vec::new();
            put_bytes(&mut bytes, name.as_bytes());
            bytes.extend_from_slice(prefix);
            put(&mut out, 25, &bytes);
        }
        self.byzantine_members.iter().for_each(|node| put_number(&mut out, 26, *node));
        for (migration, stage) in &self.cancelling {
            let mut bytes = vec![*stage as u8];
            put_varint(&mut bytes, *migration);
            put(&mut out, 30, &bytes);
        }
        if self.founding_nodes > 0 {
            put_number(&mut out, 35, self.founding_nodes.into());
        }
        if self.functions.0 > 0 || !self.functions.1.is_empty() {
            let mut bytes = Vec::new();
            put_varint(&mut bytes, self.functions.0);
            bytes.extend_from_slice(&self.functions.1);
            put(&mut out, 40, &bytes);
        }
        put_others(&mut out, &self.other);
        out
    }

    /// Decodes a map. Returns `None` if it is malformed or has an unknown format.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        if reader.u8()? != FORMAT {
            return None;
        }
        let mut map = Self::default();
        for (field, bytes) in fields(&mut reader)? {
            match field {
                1 => map.version = number(bytes)?,
                2 => map.id = number(bytes)?,
                3 => map.seed = number(bytes)?,
                4 => map.meta = number(bytes)?,
                5 => map.name = text(bytes)?,
                6 => map.level = number(bytes)?,
                7 => map.last_node = number(bytes)?,
                8 => map.secrets = bytes.to_vec(),
                9 => {
                    let mut reader = Reader::new(bytes);
                    let id = reader.varint()?;
                    map.nodes.insert(id, Member::decode(&mut reader)?);
                }
                10 => map.spaces.push(Space::decode(&mut Reader::new(bytes))?),
                11 => {
                    let mut reader = Reader::new(bytes);
                    let (expires, hash) = (reader.varint()?, reader.bytes()?.to_vec());
                    let region = String::from_utf8(reader.rest().to_vec()).ok()?;
                    map.tokens.push(Token { hash, expires, region });
                }
                12 => map.repair_after_ms = number(bytes)?,
                13 => map.last_space = number(bytes)?,
                14 => map.last_shard = number(bytes)?,
                15 => map.last_migration = number(bytes)?,
                16 => map.moving.push(migration(&mut Reader::new(bytes))?),
                17 => {
                    let mut reader = Reader::new(bytes);
                    map.founders.insert(reader.varint()?.try_into().ok()?, reader.varint()?);
                }
                18 => map.shard_bytes_max = number(bytes)?,
                19 => map.shard_load_max = number(bytes)?,
                20 => map.forgotten = number(bytes)?,
                21 => {
                    let mut reader = Reader::new(bytes);
                    let shard = reader.varint()?.try_into().ok()?;
                    map.copies.insert(shard, ReplicaSet::decode(&mut reader)?);
                }
                22 => map.ca = CaState::decode(&mut Reader::new(bytes))?,
                24 => map.ledger = Some(LedgerMark::decode(&mut Reader::new(bytes))?),
                26 => drop(map.byzantine_members.insert(number(bytes)?)),
                25 => {
                    let mut reader = Reader::new(bytes);
                    map.reserved.insert(text(reader.bytes()?)?, reader.rest().to_vec());
                }
                30 => {
                    let mut reader = Reader::new(bytes);
                    let stage = super::undo::CancelStage::from_number(reader.u8()?)?;
                    map.cancelling.insert(reader.varint()?, stage);
                }
                35 => map.founding_nodes = number(bytes)?,
                40 => {
                    let mut reader = Reader::new(bytes);
                    map.functions = (reader.varint()?, reader.rest().to_vec());
                }
                _ => map.other.push((field, bytes.to_vec())),
            }
        }
        let in_order = map.spaces.windows(2).all(|pair| pair[0].id < pair[1].id);
        let catch_all = map.spaces.iter().filter(|space| space.prefix.is_empty()).count() == 1;
        let sound = |space: &Space| {
            let from_0 = space.ranges.first().is_none_or(|(slot, _)| *slot == 0);
            from_0 && space.shards > 0 && space.replicas > 0
        };
        let shards = map.spaces.iter().all(sound);
        (in_order && catch_all && shards && !map.nodes.contains_key(&0)).then_some(map)
    }
}

impl Member {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let texts = [
            &self.name,
            &self.peer_address,
            &self.client_address,
            &self.region,
            &self.zone,
            &self.version,
        ];
        for (field, text) in (1..).zip(texts) {
            put(out, field, text.as_bytes());
        }
        put_number(out, 8, self.directory);
        put_number(out, 9, u64::from(self.weight));
        put_number(out, 10, u64::from(self.draining));
        put_others(out, &self.other);
    }

    /// Encodes the member, as a joining node sends it.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.encode(&mut bytes);
        bytes
    }

    /// Reads what [`Member::to_bytes`] wrote.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Self::decode(&mut Reader::new(bytes))
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        let mut member = Self::default();
        for (field, bytes) in fields(reader)? {
            match field {
                1 => member.name = text(bytes)?,
                2 => member.peer_address = text(bytes)?,
                3 => member.client_address = text(bytes)?,
                4 => member.region = text(bytes)?,
                5 => member.zone = text(bytes)?,
                6 => member.version = text(bytes)?,
                // Stored maps may have the level of each member.
                7 => {}
                8 => member.directory = number(bytes)?,
                9 => member.weight = number(bytes)?,
                10 => member.draining = number::<u64>(bytes)? != 0,
                _ => member.other.push((field, bytes.to_vec())),
            }
        }
        Some(member)
    }
}

impl Space {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_number(out, 1, u64::from(self.id));
        put(out, 2, self.name.as_bytes());
        put(out, 3, &self.prefix);
        put_number(out, 4, u64::from(self.first));
        put_number(out, 5, u64::from(self.shards));
        put_number(out, 6, u64::from(self.durability == Durability::Relaxed));
        put_number(out, 7, u64::from(self.replicas));
        self.regions.iter().for_each(|region| put(out, 8, region.as_bytes()));
        for (slot, shard) in &self.ranges {
            let mut bytes = Vec::new();
            put_varint(&mut bytes, u64::from(*slot));
            put_varint(&mut bytes, u64::from(*shard));
            put(out, 9, &bytes);
        }
        if self.leaving {
            put_number(out, 10, 1);
        }
        if self.kind != SpaceKind::default() {
            put_number(out, 11, self.kind.number().into());
        }
        if self.elections != ElectionRule::default() {
            put_number(out, 12, u64::from(elections::number_of(self.elections)));
        }
        if self.size != SizeLimit::default() {
            let mut bytes = vec![self.size.eviction.number()];
            put_varint(&mut bytes, self.size.bytes);
            put(out, 13, &bytes);
        }
        if self.preparing {
            put_number(out, 14, 1);
        }
        if self.allows_unsafe {
            put_number(out, 15, 1);
        }
        if self.discards {
            put_number(out, 16, 1);
        }
        if self.splits_transactions {
            put_number(out, 17, 1);
        }
        let Locality { leaders, voters, readers, stale_ms, stale_for_all } = &self.locality;
        if *leaders != Leaders::Any {
            put(out, 18, leaders.name().as_bytes());
        }
        voters.iter().for_each(|region| put(out, 19, region.as_bytes()));
        readers.iter().for_each(|region| put(out, 20, region.as_bytes()));
        stale_ms.iter().for_each(|ms| put_number(out, 21, *ms));
        if *stale_for_all {
            put_number(out, 22, 1);
        }
        for (shard, region) in &self.origins {
            let mut bytes = Vec::new();
            put_varint(&mut bytes, u64::from(*shard));
            bytes.extend_from_slice(region.as_bytes());
            put(out, 23, &bytes);
        }
        self.residency.iter().for_each(|rule| put(out, 24, &rule.encode()));
        if self.has_literal_prefix {
            put_number(out, 25, 1);
        }
        self.relocation.iter().for_each(|rule| put(out, 26, &rule.encode()));
        put_others(out, &self.other);
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        let mut space = Self::default();
        for (field, bytes) in fields(reader)? {
            match field {
                1 => space.id = number(bytes)?,
                2 => space.name = text(bytes)?,
                3 => space.prefix = bytes.to_vec(),
                4 => space.first = number(bytes)?,
                5 => space.shards = number(bytes)?,
                6 if number::<u64>(bytes)? != 0 => space.durability = Durability::Relaxed,
                6 => space.durability = Durability::Sync,
                7 => space.replicas = number(bytes)?,
                8 => space.regions.push(text(bytes)?),
                9 => {
                    let mut reader = Reader::new(bytes);
                    let slot = reader.varint()?.try_into().ok()?;
                    space.ranges.push((slot, reader.varint()?.try_into().ok()?));
                }
                10 => space.leaving = number::<u64>(bytes)? != 0,
                11 => space.kind = SpaceKind::from_number(number(bytes)?)?,
                12 => space.elections = elections::numbered(number(bytes)?)?,
                13 => {
                    let mut reader = Reader::new(bytes);
                    let eviction = Eviction::numbered(reader.u8()?)?;
                    space.size = SizeLimit { eviction, bytes: reader.varint()? };
                }
                14 => space.preparing = number::<u64>(bytes)? != 0,
                15 => space.allows_unsafe = number::<u64>(bytes)? != 0,
                16 => space.discards = number::<u64>(bytes)? != 0,
                17 => space.splits_transactions = number::<u64>(bytes)? != 0,
                18 => space.locality.leaders = Leaders::parse(&text(bytes)?).ok()?,
                19 => space.locality.voters.push(text(bytes)?),
                20 => space.locality.readers.push(text(bytes)?),
                21 => space.locality.stale_ms = Some(number(bytes)?),
                22 => space.locality.stale_for_all = number::<u64>(bytes)? != 0,
                23 => {
                    let mut reader = Reader::new(bytes);
                    space.origins.insert(reader.varint()?.try_into().ok()?, text(reader.rest())?);
                }
                24 => space.residency = Some(Rule::decode(&mut Reader::new(bytes))?),
                25 => space.has_literal_prefix = number::<u64>(bytes)? != 0,
                26 => space.relocation = Some(Rule::decode(&mut Reader::new(bytes))?),
                _ => space.other.push((field, bytes.to_vec())),
            }
        }
        Some(space)
    }
}

/// `id │ from │ to │ done u8`, and the part.
fn put_migration(out: &mut Vec<u8>, migration: &Migration) {
    put_varint(out, migration.id);
    put_varint(out, u64::from(migration.from));
    put_varint(out, u64::from(migration.to));
    out.push(u8::from(migration.done));
    migration.part.encode(out);
}

fn migration(reader: &mut Reader<'_>) -> Option<Migration> {
    Some(Migration {
        id: reader.varint()?,
        from: reader.varint()?.try_into().ok()?,
        to: reader.varint()?.try_into().ok()?,
        done: reader.u8()? == 1,
        part: Part::decode(reader)?,
    })
}
