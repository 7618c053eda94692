//! The charter: a space's members, their keys and their rights.
//!
//! It is the root of trust. A node obeys the charter that its own operator has accepted. The next
//! version takes effect once a quorum of the replicas has approved it in a block.

use crate::bug::{self, Bug};
use crate::crypto::{Digest, Domain, PublicKey, SecretKey, Signature, digest, simulated_signature};
use crate::origin::Origin;
use crate::state_machine::RULES;
use crate::wire::{array, member};
use quorate_base::Millis;
use quorate_base::codec::{Reader, put_bytes, put_varint};
use quorate_base::text::printable;
use std::collections::{BTreeMap, BTreeSet};

/// Identifies a member in all versions of a charter.
pub type MemberId = u32;

/// Replicas and gateways of a byzantine space.
/// At the bound: the charter is refused.
pub(crate) const MEMBERS_MAX: usize = 64;

/// Replicas of a byzantine space. Their votes must fit one journal state record.
/// At the bound: the charter is refused.
const REPLICAS_MAX: usize = 16;

/// The length of an encoded charter, which must fit a request.
/// At the bound: the charter is refused.
const CHARTER_BYTES_MAX: usize = 512 << 10;

/// Marks the profile of an encoded charter if an origin follows.
const HAS_ORIGIN: u8 = 0x80;

/// One version of a space's charter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Charter {
    /// A random id, so that nothing signed for one space is valid in another.
    pub space: [u8; 32],
    /// The space's name.
    pub name: String,
    /// 1 for the first charter.
    pub version: u64,
    /// See [`RULES`].
    pub rules: u64,
    /// Charter files always have [`Profile::Production`].
    pub profile: Profile,
    /// The prefix of all keys of the space.
    pub prefix: Vec<u8>,
    /// How long a batch may wait before the leader is replaced.
    pub timeout_ms: Millis,
    /// The size limit of the data.
    pub bytes_max: u64,
    /// Replicas and gateways.
    pub members: BTreeMap<MemberId, Member>,
    /// The space that it resumes.
    pub origin: Option<Origin>,
}

/// Selects the cryptography and the sizes of buffers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Profile {
    /// Ed25519.
    Production,
    /// Forgeable signatures, because Ed25519 would take nearly all of a simulation's time, and
    /// small buffers, so that short runs reach checkpoints and snapshots.
    Simulation,
}

/// A replica or a gateway.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Its name in messages.
    pub name: String,
    /// Its public key.
    pub key: PublicKey,
    /// The `HOST:PORT` of a replica. Members without one are only gateways.
    pub address: Option<String>,
    /// What its clients may do, by key prefix. Being a replica grants no rights.
    pub rights: Vec<(Access, Vec<u8>)>,
}

/// A level of access. Each includes the lower ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Access {
    /// Commands that change nothing.
    Read,
    /// Commands that neither replace nor remove anything.
    Append,
    /// All commands.
    Write,
}

impl Access {
    /// All levels, ascending.
    pub const ALL: [Self; 3] = [Self::Read, Self::Append, Self::Write];

    /// Returns the level's name in a charter file.
    pub fn name(self) -> &'static str {
        ["read", "append", "write"][self as usize]
    }
}

impl Profile {
    pub(crate) fn choose<T>(self, production: T, simulation: T) -> T {
        if self == Self::Production { production } else { simulation }
    }
}

impl Member {
    /// Whether it votes and holds the data.
    pub fn is_replica(&self) -> bool {
        self.address.is_some()
    }

    /// Whether its clients have this access to `key`.
    pub fn may(&self, needed: Access, key: &[u8]) -> bool {
        self.rights.iter().any(|(access, prefix)| *access >= needed && key.starts_with(prefix))
    }
}

impl Charter {
    /// Returns the replicas in ascending order.
    pub fn replicas(&self) -> impl Iterator<Item = MemberId> {
        self.members.iter().filter(|(_, member)| member.is_replica()).map(|(id, _)| *id)
    }

    /// Whether the space uses the messages and signatures that release 0.2.0 lacks.
    pub fn has_rules_2(&self) -> bool {
        self.rules >= 2
    }

    /// Returns the member with this key.
    pub fn member_with(&self, key: &PublicKey) -> Option<MemberId> {
        self.members.iter().find(|(_, member)| member.key == *key).map(|(id, _)| *id)
    }

    /// Returns f+1: any set of this many replicas includes an honest one.
    pub fn weak_quorum(&self) -> usize {
        (self.replicas().count() - 1) / 3 + 1
    }

    /// Returns 2f+1 of 3f+1, or more than two thirds: any two such sets share an honest replica.
    pub fn quorum(&self) -> usize {
        2 * self.replicas().count() / 3 + 1 - usize::from(bug::active(Bug::QuorumOf2f))
    }

    /// Returns the digest that operators compare.
    pub fn fingerprint(&self) -> Digest {
        digest(Domain::Charter, &[&self.encode()])
    }

    /// Checks everything but the members, of which `replicas` vote.
    pub fn check_terms(&self, replicas: usize) -> Result<(), String> {
        if !(1..=RULES).contains(&self.rules) {
            return Err(format!("this release supports rules = 1 to {RULES}, not {}", self.rules));
        } else if self.version == 0 {
            return Err("versions begin at 1".into());
        } else if !(4..=REPLICAS_MAX).contains(&replicas) {
            return Err(format!("a charter needs 4 to {REPLICAS_MAX} replicas, not {replicas}"));
        } else if self.members.len() > MEMBERS_MAX || self.encode().len() > CHARTER_BYTES_MAX {
            return Err(format!("a charter is limited to {MEMBERS_MAX} members and 512 KiB"));
        } else if !(100..=60_000).contains(&self.timeout_ms) {
            return Err("the timeout must be from 100ms to 60s".into());
        } else if self.bytes_max < 1 << 20 {
            return Err("max-size must be at least 1mb".into());
        } else if self.prefix.first().is_none_or(|first| *first == 0) {
            return Err("the prefix must not be empty or begin with a zero byte".into());
        } else if self.origin.is_some_and(|it| it.space == self.space || !self.has_rules_2()) {
            return Err(
                "a resumed space needs a new id and rules = 2, so all members must be upgraded"
                    .into(),
            );
        }
        Ok(())
    }

    /// Checks that a space can run with this charter.
    pub fn check(&self) -> Result<(), String> {
        self.check_terms(self.replicas().count())?;
        let (mut names, mut keys, mut addresses) =
            <(BTreeSet<_>, BTreeSet<_>, BTreeSet<_>)>::default();
        for Member { name, key, address, rights } in self.members.values() {
            let problem = if name.is_empty() || name.len() > 255 || printable(name) != *name {
                "needs a name of 1 to 255 printable characters"
            } else if !names.insert(name) {
                "is listed twice"
            } else if !keys.insert(key) {
                "has the key of another member"
            } else if address.as_ref().is_some_and(|address| !addresses.insert(address)) {
                "has the address of another replica"
            } else if !rights.iter().all(|(_, prefix)| prefix.starts_with(&self.prefix)) {
                "has a right whose prefix does not begin with the space's prefix"
            } else {
                continue;
            };
            return Err(format!("member '{}' {problem}", printable(name)));
        }
        Ok(())
    }

    /// Checks that `other` is a version of the same space, in which members keep their roles.
    pub(crate) fn check_same_space(&self, other: &Self) -> Result<(), String> {
        if (other.space, &other.name, &other.prefix, other.profile)
            != (self.space, &self.name, &self.prefix, self.profile)
        {
            return Err("the id, name and prefix of a space cannot change. If this node accepted the wrong \
                        draft, run `quorate space forget`, and add it again with a new key".into());
        }
        if other.origin != self.origin {
            return Err("what a space resumes cannot change".into());
        }
        let identity = |member: &Member| (member.key, member.is_replica());
        for (id, new) in &other.members {
            if self.members.get(id).is_some_and(|old| identity(old) != identity(new)) {
                return Err(format!(
                    "member '{}' needs a new key to change between replica and gateway",
                    new.name
                ));
            }
        }
        Ok(())
    }

    /// Checks that `next` may replace this charter.
    pub fn check_successor(&self, next: &Self) -> Result<(), String> {
        self.check_same_space(next)?;
        let (version, expected) = (self.version, self.version + 1);
        if next.version != expected {
            return Err(format!(
                "version {version} is in effect, so a changed charter must have version = {expected}"
            ));
        }
        if next.rules < self.rules {
            return Err(format!("the space has rules = {}, and cannot go back", self.rules));
        }
        let needed = self.approvals_for(next);
        let kept = self.replicas().filter(|id| next.members.contains_key(id)).count();
        if kept < needed {
            return Err(format!(
                "this change needs a quorum of {needed}, but only {kept} replicas are in both \
                 versions; add or replace them one at a time"
            ));
        }
        Ok(())
    }

    /// Returns how many replicas must approve `next`. They form a quorum of both charters, so they can
    /// undo a mistake even if no new replica ever starts.
    pub fn approvals_for(&self, next: &Self) -> usize {
        self.quorum().max(next.quorum())
    }

    pub(crate) fn replica_key(&self, id: MemberId) -> Option<&PublicKey> {
        self.members.get(&id).filter(|member| member.is_replica()).map(|member| &member.key)
    }

    /// Returns all replicas in ring order, starting at `first` or the next higher id.
    pub(crate) fn replicas_from(&self, first: MemberId) -> impl Iterator<Item = MemberId> {
        let later = self.replicas().filter(move |id| *id >= first);
        later.chain(self.replicas().filter(move |id| *id < first))
    }

    pub(crate) fn sign(&self, key: &SecretKey, digest: &Digest) -> Signature {
        match self.profile {
            Profile::Production => key.sign(digest),
            Profile::Simulation => simulated_signature(&key.public(), digest),
        }
    }

    pub(crate) fn verifies(&self, key: &PublicKey, digest: &Digest, signature: &Signature) -> bool {
        match self.profile {
            Profile::Production => key.verifies(digest, signature),
            Profile::Simulation => simulated_signature(key, digest) == *signature,
        }
    }

    /// Whether all signatures are valid, and by distinct replicas in ascending order.
    pub(crate) fn verifies_all(
        &self,
        digest: &Digest,
        signatures: &[(MemberId, Signature)],
    ) -> bool {
        signatures.is_sorted_by(|a, b| a.0 < b.0)
            && signatures.iter().all(|(id, signature)| {
                self.replica_key(*id).is_some_and(|key| self.verifies(key, digest, signature))
            })
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = self.space.to_vec();
        for number in [self.rules, self.version, self.timeout_ms, self.bytes_max] {
            put_varint(&mut out, number);
        }
        out.push(self.profile as u8 | self.origin.map_or(0, |_| HAS_ORIGIN));
        out.extend(self.origin.iter().flat_map(|it| [it.space, it.sha256]).flatten());
        put_bytes(&mut out, self.name.as_bytes());
        put_bytes(&mut out, &self.prefix);
        for (id, member) in &self.members {
            put_varint(&mut out, u64::from(*id));
            out.extend_from_slice(&member.key.0);
            put_bytes(&mut out, member.name.as_bytes());
            put_bytes(&mut out, member.address.as_deref().unwrap_or_default().as_bytes());
            put_varint(&mut out, member.rights.len() as u64);
            for (access, prefix) in &member.rights {
                out.push(*access as u8);
                put_bytes(&mut out, prefix);
            }
        }
        out
    }

    /// Returns `None` unless the bytes are a charter that passes [`Self::check`].
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let text = |reader: &mut Reader<'_>| String::from_utf8(reader.bytes()?.to_vec()).ok();
        let mut reader = Reader::new(bytes);
        let (space, rules, version) = (array(&mut reader)?, reader.varint()?, reader.varint()?);
        let (timeout_ms, bytes_max, profile) = (reader.varint()?, reader.varint()?, reader.u8()?);
        let mut charter = Self {
            space,
            rules,
            version,
            timeout_ms,
            bytes_max,
            profile: *[Profile::Production, Profile::Simulation]
                .get(usize::from(profile & !HAS_ORIGIN))?,
            origin: match profile & HAS_ORIGIN {
                0 => None,
                _ => Some(Origin { space: array(&mut reader)?, sha256: array(&mut reader)? }),
            },
            name: text(&mut reader)?,
            prefix: reader.bytes()?.to_vec(),
            members: BTreeMap::new(),
        };
        while !reader.is_empty() {
            let (id, key) = (member(&mut reader)?, PublicKey(array(&mut reader)?));
            let (name, address) = (text(&mut reader)?, text(&mut reader)?);
            let mut rights = Vec::new();
            for _ in 0..reader.varint()? {
                let access = *Access::ALL.get(usize::from(reader.u8()?))?;
                rights.push((access, reader.bytes()?.to_vec()));
            }
            let address = Some(address).filter(|address| !address.is_empty());
            charter.members.insert(id, Member { name, key, address, rights });
        }
        charter.check().is_ok().then_some(charter)
    }
}
