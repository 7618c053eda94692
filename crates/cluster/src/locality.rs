//! The settings with which a strong space keeps its data near its users.

use super::layout::{put_texts, text, texts};
use super::{ClusterMap, Space, SpaceKind, regions};
use quorate_base::codec::{Reader, put_bytes, put_varint};
use quorate_base::{Millis, ShardId, units};
use quorate_resp::{ErrorReply, error_reply};
use std::collections::BTreeSet;

/// A staleness bound.
/// At the bound: a longer one is rejected.
pub const STALE_MS_MAX: Millis = 3_600_000;

/// Where a space's leaders and replicas are, and how stale its reads may be.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Locality {
    /// Where its shards are led.
    pub leaders: Leaders,
    /// The regions of its voters; empty for all that the space may be in.
    pub voters: Vec<String>,
    /// The regions that hold a non-voting replica of each shard.
    pub readers: Vec<String>,
    /// The staleness bound of its reads; `None` if they are linearizable.
    pub stale_ms: Option<Millis>,
    /// Whether the bound applies to all connections, not only to those that sent `READONLY`.
    pub stale_for_all: bool,
}

/// Where the shards of a space are led.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Leaders {
    /// Spread evenly over the voters.
    #[default]
    Any,
    /// In the region that a shard's requests come from.
    Follow,
    /// In this region.
    Region(String),
}

/// Changes to a [`Locality`]. Unset fields keep their values, or are inherited by a new space.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewLocality {
    /// See [`Locality::leaders`].
    pub leaders: Option<Leaders>,
    /// See [`Locality::voters`].
    pub voters: Option<Vec<String>>,
    /// See [`Locality::readers`].
    pub readers: Option<Vec<String>>,
    /// See [`Locality::stale_ms`]; 0 removes the bound.
    pub stale_ms: Option<Millis>,
    /// See [`Locality::stale_for_all`].
    pub stale_for_all: Option<bool>,
}

impl Leaders {
    /// Parses a region's name, `follow` or `any`.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        match regions::parse(text).as_deref() {
            Ok([]) => Ok(Self::Any),
            Ok([name]) if name.eq_ignore_ascii_case("follow") => Ok(Self::Follow),
            Ok([name]) => Ok(Self::Region(name.clone())),
            _ => Err("expected one region, 'follow' or 'any'"),
        }
    }

    /// Returns the text that [`Self::parse`] reads.
    pub fn name(&self) -> &str {
        match self {
            Self::Any => "any",
            Self::Follow => "follow",
            Self::Region(region) => region,
        }
    }

    /// Returns the region, if one is named.
    pub fn region(&self) -> Option<&str> {
        match self {
            Self::Region(region) => Some(region),
            Self::Any | Self::Follow => None,
        }
    }
}

/// Parses reader regions, separated by commas. `none` gives the empty list.
pub fn parse_readers(text: &str) -> Result<Vec<String>, &'static str> {
    let names = regions::parse(text).unwrap_or_default();
    let has = |word: &str| names.iter().any(|name| name.eq_ignore_ascii_case(word));
    match (names.len(), has("none") || has("off")) {
        _ if has("all") => Err("name each region that should have readers"),
        (1, true) => Ok(Vec::new()),
        (0, _) | (_, true) => Err("expected the names of regions, or 'none'"),
        (_, false) => Ok(names),
    }
}

/// Parses a staleness bound. A bare number means milliseconds, and `off` or 0 gives `None`.
pub fn parse_stale(text: &str) -> Result<Option<Millis>, &'static str> {
    match units::duration_ms(text, Some(1)) {
        Ok(ms @ 1..=STALE_MS_MAX) => Ok(Some(ms)),
        Ok(0) => Ok(None),
        _ if text.trim().eq_ignore_ascii_case("off") => Ok(None),
        _ => Err("expected a duration from 1ms to 1h, such as 2s or 500ms, or 'off'"),
    }
}

impl ClusterMap {
    pub(super) fn set_origin(&mut self, shard: ShardId, region: &str) {
        if let Some(space) = self.spaces.iter_mut().find(|space| space.places().has(shard)) {
            space.origins.insert(shard, region.to_owned());
            space.prune_origins();
        }
    }
}

impl Space {
    /// Passes the origin of `from` to a shard that has taken slots from it, unless that has its own.
    pub(super) fn inherit_origin(&mut self, from: ShardId, to: ShardId) {
        if let Some(region) = self.origins.get(&from).cloned() {
            self.origins.entry(to).or_insert(region);
            self.prune_origins();
        }
    }

    /// Drops the origins of former shards, and those that the settings rule out.
    pub(super) fn prune_origins(&mut self) {
        let follows = self.locality.leaders == Leaders::Follow;
        let shards: BTreeSet<ShardId> = self.places().shards().collect();
        let voters = self.voter_regions().to_vec();
        self.origins.retain(|shard, region| {
            follows && shards.contains(shard) && regions::allows(&voters, region)
        });
    }

    /// Returns the regions that its voters may be in; empty for all.
    pub fn voter_regions(&self) -> &[String] {
        if self.locality.voters.is_empty() { &self.regions } else { &self.locality.voters }
    }
}

impl Locality {
    /// Returns what the new `space` inherits: all that does not contradict its own settings.
    pub(super) fn inherited_by(&self, space: &Space, own: &NewLocality) -> Self {
        let mut inherited = match space.kind {
            SpaceKind::Strong => self.clone(),
            SpaceKind::Eventual => return Self::default(),
        };
        inherited.voters.retain(|region| regions::allows(&space.regions, region));
        inherited.readers.retain(|region| regions::allows(&space.regions, region));
        let voters = own.voters.as_ref().unwrap_or(&inherited.voters);
        let may_lead = |it| regions::allows(&space.regions, it) && regions::allows(voters, it);
        if !self.leaders.region().is_none_or(may_lead) {
            inherited.leaders = Leaders::Any;
        }
        inherited
    }

    /// Checks that the settings agree with each other and with the space's regions.
    fn check(&self, allowed: &[String]) -> Result<(), ErrorReply> {
        let leaders = Vec::from_iter(self.leaders.region().map(str::to_owned));
        for (option, named, outer, within) in [
            ("VOTERS", &self.voters, "REGIONS", allowed),
            ("READERS", &self.readers, "REGIONS", allowed),
            ("LEADERS", &leaders, "REGIONS", allowed),
            ("LEADERS", &leaders, "VOTERS", &self.voters),
        ] {
            if let Some(region) = named.iter().find(|region| !regions::allows(within, region)) {
                return Err(error_reply!(
                    "ERR region '{region}' of {option} is not among the space's {outer} ({}); \
                     one command can change both",
                    within.join(", ")
                ));
            }
        }
        if self.stale_for_all && self.stale_ms.is_none() {
            return Err("ERR STALE-FOR ALL needs a bound, such as STALE 2s".into());
        }
        Ok(())
    }
}

impl NewLocality {
    /// Returns the locality of `space` with these changes applied.
    pub(super) fn of(&self, space: &Space, map: &ClusterMap) -> Result<Locality, ErrorReply> {
        let old = space.locality.clone();
        let stale_ms = self.stale_ms.or(old.stale_ms).filter(|ms| *ms > 0);
        let new = Locality {
            leaders: self.leaders.clone().unwrap_or(old.leaders),
            voters: self.voters.clone().unwrap_or(old.voters),
            readers: self.readers.clone().unwrap_or(old.readers),
            stale_ms,
            // A bound that is set later must not apply to all connections by surprise.
            stale_for_all: self.stale_for_all.unwrap_or(old.stale_for_all && stale_ms.is_some()),
        };
        if space.kind == SpaceKind::Eventual && new != Locality::default() {
            return Err(
                "ERR LEADERS, VOTERS, READERS, STALE and STALE-FOR are for strong spaces: \
                        every replica of an eventual space serves reads and writes"
                    .into(),
            );
        }
        new.check(&space.regions)?;
        // Only what is set now: a region that has lost its nodes must not block other changes.
        if let Some(Leaders::Region(region)) = &self.leaders {
            map.check_regions(std::slice::from_ref(region))?;
        }
        self.voters.iter().try_for_each(|voters| map.check_regions(voters))?;
        Ok(new)
    }

    /// Each field in order, as `0`, or as `1 │ value`.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_optional(out, self.leaders.as_ref().map(|it| it.name().as_bytes()), put_bytes);
        put_optional(out, self.voters.as_deref(), put_texts);
        put_optional(out, self.readers.as_deref(), put_texts);
        put_optional(out, self.stale_ms, put_varint);
        put_optional(out, self.stale_for_all.map(u8::from), Vec::push);
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        Some(Self {
            leaders: optional(reader, |reader| Leaders::parse(&text(reader)?).ok())?,
            voters: optional(reader, texts)?,
            readers: optional(reader, texts)?,
            stale_ms: optional(reader, |reader| reader.varint().filter(|ms| *ms <= STALE_MS_MAX))?,
            stale_for_all: optional(reader, |reader| Some(reader.u8()? != 0))?,
        })
    }
}

fn put_optional<T>(out: &mut Vec<u8>, value: Option<T>, put: fn(&mut Vec<u8>, T)) {
    out.push(u8::from(value.is_some()));
    if let Some(value) = value {
        put(out, value);
    }
}

fn optional<T>(
    reader: &mut Reader<'_>,
    read: fn(&mut Reader<'_>) -> Option<T>,
) -> Option<Option<T>> {
    if reader.u8()? == 0 { Some(None) } else { read(reader).map(Some) }
}
