//! Cluster-wide state other than keys: function libraries, users and settings.
//!
//! ```text
//! state    libraries, or nothing                     while users and settings are at their defaults
//!          2 │ users with a varint length │ libraries
//!          3 │ users with a varint length │ count │ count × (setting │ value) │ libraries
//! change   1, 2, 3 …                                 of the libraries, see `libraries.rs`
//!          4 │ change of the users, see `users.rs`
//!          5 │ setting │ value
//!          6 │ number u8 │ number u8                 two databases are swapped: one more setting
//!          7 │ server, or nothing                    the cluster follows it: one more setting
//!          8 │ number u8 │ number u8                 a swap begins, see `node-session/src/databases/swap.rs`: one more setting
//!          9 │ id varint │ commit u8                 the swaps up to this one end
//!          10 │ number u8 │ database u8 │ 6 or 8 …   a swap, if the number still names that database
//!          11 │ change of the users                  the same as 4, and a new user gets a serial number: more settings
//!          12 │ change with a varint length …        a transaction's changes, all or none
//!          13 │ 1, 2, 3 …                            the same, and a loaded library gets a serial number: more settings
//!          14 │ setting │ value                       the same as 5, and the new value gets a serial number: more settings
//!          15 │ 1, 2, 3 …                            the same as 13, unless it alters a library of the followed server: more settings
//!          16 │ authority varint │ server, or nothing   the same as 7, unless another 7 has followed that one
//! server   node │ port │ host                        numbers are varints
//! ```

use crate::ClusterMap;
use crate::libraries::{self, Libraries};
use crate::source_record::SourceRecord;
use crate::swaps::Swaps;
use crate::users::{self, Users};
use quorate_base::codec::{Reader, put_bytes, put_varint};
use quorate_base::ids::NodeId;
use quorate_base::{Millis, SpaceId};
use quorate_data::database::DATABASES;
use quorate_resp::{ErrorReply, Proto, Reply};
use std::collections::BTreeMap;
use std::sync::Arc;

const WITH_USERS: u8 = 2;
const WITH_SETTINGS: u8 = 3;
const OF_USERS: u8 = 4;
const OF_SETTINGS: u8 = 5;
const SWAP: u8 = 6;
const FOLLOW: u8 = 7;
const BEGIN_SWAP: u8 = 8;
const END_SWAPS: u8 = 9;
const CHECKED_SWAP: u8 = 10;
const OF_NUMBERED_USERS: u8 = 11;
const ALL: u8 = 12;
const OF_NUMBERED_LIBRARIES: u8 = 13;
const OF_NUMBERED_SETTINGS: u8 = 14;
const OF_LOCAL_LIBRARIES: u8 = 15;
const CHECKED_FOLLOW: u8 = 16;

const SOURCE_LIBRARY: &str =
    "READONLY the libraries of the followed server cannot be changed before the cutover";

const RENUMBERED: &str = "TRYAGAIN another SWAPDB has renumbered this database during the search \
    for keys with a byzantine prefix; nothing was swapped";

/// The placeholder reply to a `SWAPDB` that has begun. Its client waits until the swap ends.
pub const SWAP_BEGUN: &[u8] = b"+BEGUN\r\n";

/// Cluster-wide settings by name, in `CONFIG SET` syntax. An unset or empty setting falls back to
/// each node's configuration.
pub type SharedSettings = BTreeMap<Vec<u8>, Vec<u8>>;

/// The setting that says which kind of server the main port claims to be: `standalone` or `cluster`.
/// Without it, that follows from whether the node is in a cluster.
pub const MAIN_PORT_MODE: &str = "main-port-mode";

/// The setting that holds the database numbering, one byte per database.
const NUMBERS: &[u8] = b"databases";

/// The setting that holds the state of swaps.
const SWAPS: &[u8] = b"swaps";

/// The setting that holds the encoded [`Authority`].
const SOURCE: &[u8] = b"source";

/// The setting that holds the [`SourceRecord`].
const SOURCE_RECORD: &[u8] = b"source-record";

/// With a strict space's id appended, the setting that holds the time of its last complete backup.
const BACKED_UP: &[u8] = b"backed-up ";

/// The setting that counts the numbered users. With a user's name appended, it holds that user's number.
const USER_NUMBER: &[u8] = b"user-number ";

/// The same for loads of libraries.
const LIBRARY_NUMBER: &[u8] = b"library-number ";

/// With a library's name appended, the setting that says that a follower's client has added it.
const LOCAL_LIBRARY: &[u8] = b"local-library ";

/// With a setting's name appended, the setting that holds its [`value_number`].
const VALUE_NUMBER: &[u8] = b"value-number ";

/// With a byzantine space's name appended, the setting that holds its prefix if there is no cluster map.
const RETAINED: &[u8] = b"byzantine ";

/// Returns how often a [`Change::NumberedSetting`] has changed a setting. A node skips to the latest
/// definitions, and this tells it whether it has missed a value.
pub fn value_number(settings: &SharedSettings, name: &[u8]) -> u64 {
    let number = settings.get(&[VALUE_NUMBER, name].concat());
    number.and_then(|it| Reader::new(it).varint()).unwrap_or(0)
}

/// The source of a cluster's writes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Authority {
    /// Incremented by each change.
    pub number: u64,
    /// The Redis server that the cluster follows, or `None` if clients write.
    pub server: Option<Server>,
}

impl Authority {
    /// Fails if the source has changed since the `checked` number, other than to `next`.
    pub fn check_change(&self, checked: u64, next: Option<&Server>) -> Result<(), ErrorReply> {
        if self.number != checked && self.server.as_ref() != next {
            return Err("ERR Another REPLICAOF has changed the source during the check".into());
        }
        Ok(())
    }
}

/// A Redis server that a cluster follows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Server {
    /// The node that holds the connection and applies the replication stream.
    pub node: NodeId,
    pub host: String,
    pub port: u16,
}

impl Server {
    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_varint(&mut out, self.node);
        put_varint(&mut out, u64::from(self.port));
        out.extend_from_slice(self.host.as_bytes());
        out
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        let (node, port) = (reader.varint()?, reader.varint()?.try_into().ok()?);
        Some(Self { node, port, host: String::from_utf8(reader.rest().to_vec()).ok()? })
    }
}

/// Maps client-visible database numbers to internal ones. It is the identity until a `SWAPDB`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Numbers([u8; DATABASES as usize]);

impl Default for Numbers {
    fn default() -> Self {
        Self(std::array::from_fn(|number| number as u8))
    }
}

impl Numbers {
    /// Returns the internal database for a client-visible number.
    #[inline]
    pub fn inside(&self, number: u8) -> u8 {
        self.0[usize::from(number)]
    }

    /// Returns `None` unless `all` is a permutation of the databases.
    fn of(all: [u8; DATABASES as usize]) -> Option<Self> {
        (0..DATABASES).all(|database| all.contains(&database)).then_some(Self(all))
    }

    /// Formats the mapping as one hexadecimal digit per database.
    pub fn show(&self) -> String {
        self.0.iter().map(|inside| format!("{inside:x}")).collect()
    }

    /// Parses the output of [`Numbers::show`].
    pub fn parse(text: &str) -> Option<Self> {
        let digits = text.chars().map(|digit| digit.to_digit(16).map(|inside| inside as u8));
        Self::of(digits.collect::<Option<Vec<u8>>>()?.try_into().ok()?)
    }

    /// Returns the client-visible number of an internal database.
    pub fn number_of(&self, inside: u8) -> u8 {
        let found = self.0.iter().position(|other| *other == inside);
        found.expect("each database has a number") as u8
    }
}

/// The function libraries, users and settings that all nodes share.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Definitions {
    pub libraries: Arc<Libraries>,
    pub users: Arc<Users>,
    pub settings: Arc<SharedSettings>,
}

/// A change to the [`Definitions`]. It takes effect when committed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    Libraries(libraries::Change),
    /// The same, and a loaded library gets a [number](Definitions::library_number).
    NumberedLibraries(libraries::Change),
    /// The same for a follower's client. It fails if it would alter a library of the source.
    LocalLibraries(libraries::Change),
    Users(users::Change),
    /// The same, and a new user gets a [number](Definitions::user_number).
    NumberedUsers(users::Change),
    /// The changes of a transaction, in order.
    All(Vec<Self>),
    /// Sets a setting's value.
    Setting(Vec<u8>, Vec<u8>),
    /// The same, and a different value gets the next [`value_number`].
    NumberedSetting(Vec<u8>, Vec<u8>),
    /// Swaps the numbers of two databases immediately.
    SwapDatabases(u8, u8),
    /// Two databases are to be swapped once all nodes have paused them.
    BeginSwap(u8, u8),
    /// One of those two, unless `number` has stopped naming the database `inside`, or is about to.
    CheckedSwap {
        number: u8,
        inside: u8,
        swap: Box<Self>,
    },
    /// Commits or aborts the pending swaps, unless a swap later than `through` has begun.
    EndSwaps {
        through: u64,
        commit: bool,
    },
    /// Starts following a Redis server, or stops.
    Follow(Option<Server>),
    /// The same, if the data was checked under the current [`Authority::number`].
    CheckedFollow {
        checked: u64,
        server: Option<Server>,
    },
}

impl ClusterMap {
    /// Makes the main ports of a cluster that is about to be founded stay those of a standalone Redis.
    /// Applications may have chosen their key names or their client by that.
    pub fn keep_standalone_mode(&mut self) {
        assert_eq!(self.version, 0, "the map of a founded cluster changes only through its log");
        let settings = [(MAIN_PORT_MODE.into(), b"standalone".to_vec())].into();
        self.functions.1 =
            Definitions { settings: Arc::new(settings), ..Default::default() }.encode();
    }

    /// Returns `own` with the settings that they lack and that this map brings, if it has yet to be founded.
    pub fn founding_definitions(&self, own: &Definitions) -> Definitions {
        let mut all = own.clone();
        let brought = (self.version == 0).then(|| Definitions::decode(&self.functions.1)).flatten();
        for (name, value) in brought.iter().flat_map(|it| it.settings.iter()) {
            Arc::make_mut(&mut all.settings).entry(name.clone()).or_insert_with(|| value.clone());
        }
        all
    }
}

impl Definitions {
    /// Returns the database numbering.
    pub fn numbers(&self) -> Numbers {
        let set = self.settings.get(NUMBERS).and_then(|set| set.as_slice().try_into().ok());
        set.and_then(Numbers::of).unwrap_or_default()
    }

    /// Returns what tells a user from a deleted one of the same name. Those of older releases have none.
    pub fn user_number(&self, name: &[u8]) -> Option<u64> {
        Reader::new(self.settings.get(&[USER_NUMBER, name].concat())?).varint()
    }

    /// Returns what tells a library from an earlier load of the same code. Those of older releases have none.
    pub fn library_number(&self, name: &[u8]) -> Option<u64> {
        Reader::new(self.settings.get(&[LIBRARY_NUMBER, name].concat())?).varint()
    }

    /// Returns them without what depends on the order of changes.
    #[must_use]
    pub fn without_serial_numbers(mut self) -> Self {
        let numbers = [USER_NUMBER, LIBRARY_NUMBER, VALUE_NUMBER];
        Arc::make_mut(&mut self.settings)
            .retain(|name, _| !numbers.iter().any(|it| name.starts_with(it)));
        self
    }

    fn change_numbered_libraries(&mut self, change: libraries::Change) -> Result<(), ErrorReply> {
        let (brought, loaded) = (change.names(), change.loaded_names(&self.libraries));
        change.apply(Arc::make_mut(&mut self.libraries))?;
        let mut number = Vec::new();
        put_varint(&mut number, self.library_number(b"").unwrap_or(0) + 1);
        let (libraries, settings) = (&self.libraries.0, Arc::make_mut(&mut self.settings));
        let is_kept = |name: &[u8]| name.is_empty() || libraries.contains_key(name);
        for prefix in [LIBRARY_NUMBER, LOCAL_LIBRARY] {
            settings.retain(|setting, _| setting.strip_prefix(prefix).is_none_or(is_kept));
        }
        brought.iter().for_each(|name| _ = settings.remove(&[LOCAL_LIBRARY, name].concat()));
        for name in loaded {
            settings.insert([LIBRARY_NUMBER, &name].concat(), number.clone());
            settings.insert(LIBRARY_NUMBER.to_vec(), number.clone());
        }
        Ok(())
    }

    fn change_local_libraries(&mut self, change: libraries::Change) -> Result<(), ErrorReply> {
        let mut next = self.clone();
        next.change_numbered_libraries(change)?;
        let mut local = next.libraries.0.clone();
        for (name, library) in &self.libraries.0 {
            let is_local = self.settings.contains_key(&[LOCAL_LIBRARY, name].concat());
            if !is_local && local.remove(name).as_ref() != Some(library) {
                return Err(SOURCE_LIBRARY.into());
            }
        }
        let marks = local.keys().map(|name| ([LOCAL_LIBRARY, name].concat(), vec![1]));
        Arc::make_mut(&mut next.settings).extend(marks);
        *self = next;
        Ok(())
    }

    fn change_users(&mut self, change: users::Change, numbers: bool) -> Result<(), ErrorReply> {
        let (created, removed) = match &change {
            users::Change::Set(name, _) if self.users.get(name).is_none() => {
                (Some(name.clone()), Vec::new())
            }
            users::Change::Set(..) => (None, Vec::new()),
            users::Change::Remove(names) => (None, names.clone()),
        };
        change.apply(Arc::make_mut(&mut self.users))?;
        let mut number = Vec::new();
        put_varint(&mut number, self.user_number(b"").unwrap_or(0) + 1);
        let settings = Arc::make_mut(&mut self.settings);
        removed.iter().for_each(|name| _ = settings.remove(&[USER_NUMBER, name].concat()));
        if let Some(name) = created.filter(|_| numbers) {
            settings.insert([USER_NUMBER, &name].concat(), number.clone());
            settings.insert(USER_NUMBER.to_vec(), number);
        }
        Ok(())
    }

    /// Returns the names and prefixes of the byzantine spaces that were accepted, and not dropped.
    pub fn retained(&self) -> impl Iterator<Item = (String, Vec<u8>)> {
        let all = self.settings.iter().filter(|(_, prefix)| !prefix.is_empty());
        all.filter_map(|(name, prefix)| {
            Some((
                String::from_utf8_lossy(name.strip_prefix(RETAINED)?).into_owned(),
                prefix.clone(),
            ))
        })
    }

    /// Returns what is known of the replication from Redis that no cutover has ended.
    pub fn source_record(&self) -> Option<SourceRecord> {
        SourceRecord::decode(self.settings.get(SOURCE_RECORD)?)
    }

    /// Returns the time of a strict space's last complete backup, or 0.
    pub fn backed_up(&self, space: SpaceId) -> Millis {
        let set = self.settings.get(&[BACKED_UP, &space.to_be_bytes()].concat());
        set.and_then(|it| Reader::new(it).u64()).unwrap_or(0)
    }

    pub fn swaps(&self) -> Swaps {
        self.settings.get(SWAPS).and_then(|set| Swaps::decode(set)).unwrap_or_default()
    }

    /// Returns definitions that hold only the state of swaps.
    pub fn only_swaps(&self) -> Self {
        let mut definitions = Self::default();
        definitions.set_swaps(&self.swaps());
        definitions
    }

    fn set_swaps(&mut self, swaps: &Swaps) {
        Arc::make_mut(&mut self.settings).insert(SWAPS.to_vec(), swaps.encode());
    }

    /// Returns the source of the cluster's writes.
    pub fn authority(&self) -> Authority {
        let Some(set) = self.settings.get(SOURCE) else { return Authority::default() };
        let mut reader = Reader::new(set);
        let number = reader.varint().unwrap_or_default();
        Authority { number, server: Server::decode(reader.rest()) }
    }

    pub fn encode(&self) -> Vec<u8> {
        // Use the oldest layout that can represent the state.
        let has_settings = !self.settings.is_empty();
        if *self.users == Users::default() && !has_settings {
            return self.libraries.encode();
        }
        let mut out = vec![if has_settings { WITH_SETTINGS } else { WITH_USERS }];
        put_bytes(&mut out, &self.users.encode());
        if has_settings {
            put_varint(&mut out, self.settings.len() as u64);
            for (name, value) in self.settings.iter() {
                put_bytes(&mut out, name);
                put_bytes(&mut out, value);
            }
        }
        out.extend(self.libraries.encode());
        out
    }

    /// Returns `None` if a newer release wrote the bytes.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (mut users, mut settings, mut libraries) =
            (Users::default(), SharedSettings::default(), bytes);
        if let [layout @ (WITH_USERS | WITH_SETTINGS), rest @ ..] = bytes {
            let mut reader = Reader::new(rest);
            users = Users::decode(reader.bytes()?)?;
            let count = if *layout == WITH_SETTINGS { reader.varint()? } else { 0 };
            for _ in 0..count {
                settings.insert(reader.bytes()?.to_vec(), reader.bytes()?.to_vec());
            }
            libraries = reader.rest();
        }
        Some(Self {
            libraries: Arc::new(Libraries::decode(libraries)?),
            users: Arc::new(users),
            settings: Arc::new(settings),
        })
    }
}

impl Change {
    /// Sets or removes [`Definitions::source_record`].
    pub fn source_record(record: Option<&SourceRecord>) -> Self {
        Self::Setting(SOURCE_RECORD.into(), record.map(SourceRecord::encode).unwrap_or_default())
    }

    /// Sets [`Definitions::backed_up`].
    pub fn backed_up(space: SpaceId, time: Millis) -> Self {
        Self::Setting([BACKED_UP, &space.to_be_bytes()].concat(), time.to_le_bytes().into())
    }

    /// Adds to [`Definitions::retained`], or removes the space if `prefix` is empty.
    pub fn retain(name: &str, prefix: &[u8]) -> Self {
        Self::Setting([RETAINED, name.as_bytes()].concat(), prefix.into())
    }

    pub fn encode(&self) -> Vec<u8> {
        match self {
            Self::Libraries(change) => change.encode(),
            Self::NumberedLibraries(change) => {
                [vec![OF_NUMBERED_LIBRARIES], change.encode()].concat()
            }
            Self::LocalLibraries(change) => [vec![OF_LOCAL_LIBRARIES], change.encode()].concat(),
            Self::Users(change) => [vec![OF_USERS], change.encode()].concat(),
            Self::NumberedUsers(change) => [vec![OF_NUMBERED_USERS], change.encode()].concat(),
            Self::All(changes) => {
                let mut out = vec![ALL];
                changes.iter().for_each(|change| put_bytes(&mut out, &change.encode()));
                out
            }
            Self::Setting(name, value) | Self::NumberedSetting(name, value) => {
                let is_numbered = matches!(self, Self::NumberedSetting(..));
                let mut out = vec![if is_numbered { OF_NUMBERED_SETTINGS } else { OF_SETTINGS }];
                put_bytes(&mut out, name);
                put_bytes(&mut out, value);
                out
            }
            Self::SwapDatabases(one, other) => vec![SWAP, *one, *other],
            Self::BeginSwap(one, other) => vec![BEGIN_SWAP, *one, *other],
            Self::CheckedSwap { number, inside, swap } => {
                [vec![CHECKED_SWAP, *number, *inside], swap.encode()].concat()
            }
            Self::EndSwaps { through, commit } => {
                let mut out = vec![END_SWAPS];
                put_varint(&mut out, *through);
                out.push(u8::from(*commit));
                out
            }
            Self::Follow(server) => {
                [vec![FOLLOW], server.as_ref().map_or_else(Vec::new, Server::encode)].concat()
            }
            Self::CheckedFollow { checked, server } => {
                let mut out = vec![CHECKED_FOLLOW];
                put_varint(&mut out, *checked);
                out.extend(server.iter().flat_map(Server::encode));
                out
            }
        }
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        match bytes {
            &[SWAP, one, other] => {
                (one.max(other) < DATABASES).then_some(Self::SwapDatabases(one, other))
            }
            &[BEGIN_SWAP, one, other] => {
                (one.max(other) < DATABASES).then_some(Self::BeginSwap(one, other))
            }
            &[CHECKED_SWAP, number, inside, kind @ (SWAP | BEGIN_SWAP), one, other] => {
                let swap = Box::new(Self::decode(&[kind, one, other])?);
                (number < DATABASES).then_some(Self::CheckedSwap { number, inside, swap })
            }
            [END_SWAPS, rest @ ..] => {
                let mut reader = Reader::new(rest);
                Some(Self::EndSwaps { through: reader.varint()?, commit: reader.u8()? == 1 })
            }
            [FOLLOW] => Some(Self::Follow(None)),
            [FOLLOW, rest @ ..] => Server::decode(rest).map(|server| Self::Follow(Some(server))),
            [CHECKED_FOLLOW, rest @ ..] => {
                let mut reader = Reader::new(rest);
                let checked = reader.varint()?;
                let server =
                    if reader.is_empty() { None } else { Some(Server::decode(reader.rest())?) };
                Some(Self::CheckedFollow { checked, server })
            }
            [OF_USERS, rest @ ..] => users::Change::decode(rest).map(Self::Users),
            [OF_NUMBERED_USERS, rest @ ..] => users::Change::decode(rest).map(Self::NumberedUsers),
            [OF_NUMBERED_LIBRARIES, rest @ ..] => {
                libraries::Change::decode(rest).map(Self::NumberedLibraries)
            }
            [OF_LOCAL_LIBRARIES, rest @ ..] => {
                libraries::Change::decode(rest).map(Self::LocalLibraries)
            }
            [ALL, rest @ ..] => {
                let mut reader = Reader::new(rest);
                let each =
                    |bytes: &[u8]| (bytes.first() != Some(&ALL)).then(|| Self::decode(bytes))?;
                let changes =
                    std::iter::from_fn(|| reader.bytes()).map(each).collect::<Option<_>>()?;
                reader.is_empty().then_some(Self::All(changes))
            }
            [kind @ (OF_SETTINGS | OF_NUMBERED_SETTINGS), rest @ ..] => {
                let mut reader = Reader::new(rest);
                let new = if *kind == OF_SETTINGS { Self::Setting } else { Self::NumberedSetting };
                let setting = new(reader.bytes()?.to_vec(), reader.bytes()?.to_vec());
                reader.is_empty().then_some(setting)
            }
            _ => libraries::Change::decode(bytes).map(Self::Libraries),
        }
    }

    /// Applies the change. On failure, returns Redis' error text and changes nothing.
    pub fn apply(self, definitions: &mut Definitions) -> Result<(), ErrorReply> {
        match self {
            Self::Libraries(change) => change.apply(Arc::make_mut(&mut definitions.libraries)),
            Self::NumberedLibraries(change) => definitions.change_numbered_libraries(change),
            Self::LocalLibraries(change) => definitions.change_local_libraries(change),
            Self::Users(change) => definitions.change_users(change, false),
            Self::NumberedUsers(change) => definitions.change_users(change, true),
            Self::All(changes) => {
                let mut next = definitions.clone();
                changes.into_iter().try_for_each(|change| change.apply(&mut next))?;
                *definitions = next;
                Ok(())
            }
            Self::Setting(name, value)
                if name == SOURCE_RECORD
                    && SourceRecord::decode(&value)
                        .is_some_and(|it| it.authority != definitions.authority().number) =>
            {
                Err(crate::source_record::SUPERSEDED.into())
            }
            Self::Setting(name, value) => {
                let settings = Arc::make_mut(&mut definitions.settings);
                if value.is_empty() {
                    settings.remove(&name);
                } else {
                    settings.insert(name, value);
                }
                Ok(())
            }
            Self::NumberedSetting(name, value) => {
                let settings = Arc::make_mut(&mut definitions.settings);
                if settings.get(&name).map_or(&[][..], Vec::as_slice) != value {
                    let mut number = Vec::new();
                    put_varint(&mut number, value_number(settings, &name) + 1);
                    settings.insert([VALUE_NUMBER, &name].concat(), number);
                }
                Self::Setting(name, value).apply(definitions)
            }
            Self::SwapDatabases(one, other) => {
                let Numbers(mut numbers) = definitions.numbers();
                numbers.swap(usize::from(one), usize::from(other));
                let settings = Arc::make_mut(&mut definitions.settings);
                if numbers == Numbers::default().0 {
                    settings.remove(NUMBERS);
                } else {
                    settings.insert(NUMBERS.to_vec(), numbers.to_vec());
                }
                Ok(())
            }
            Self::BeginSwap(one, other) => {
                let mut swaps = definitions.swaps();
                swaps.begin(one, other);
                definitions.set_swaps(&swaps);
                Ok(())
            }
            Self::CheckedSwap { number, inside, swap } => {
                let is_pending = definitions.swaps().pending_numbers().any(|it| it == number);
                if is_pending || definitions.numbers().inside(number) != inside {
                    return Err(RENUMBERED.into());
                }
                swap.apply(definitions)
            }
            Self::EndSwaps { through, commit } => {
                let mut swaps = definitions.swaps();
                let committed = swaps.end(through, commit, definitions.numbers());
                definitions.set_swaps(&swaps);
                let mut changes = committed.into_iter().map(|(a, b)| Self::SwapDatabases(a, b));
                changes.try_for_each(|change| change.apply(definitions))
            }
            Self::Follow(server) => {
                let mut value = Vec::new();
                put_varint(&mut value, definitions.authority().number + 1);
                value.extend(server.as_ref().map_or_else(Vec::new, Server::encode));
                Arc::make_mut(&mut definitions.settings).insert(SOURCE.to_vec(), value);
                if server.is_none() {
                    Arc::make_mut(&mut definitions.settings).remove(SOURCE_RECORD);
                }
                Ok(())
            }
            Self::CheckedFollow { checked, server } => {
                definitions.authority().check_change(checked, server.as_ref())?;
                Self::Follow(server).apply(definitions)
            }
        }
    }

    /// Returns the reply for the client that requested the change.
    pub fn reply(&self) -> Vec<u8> {
        let mut out = Vec::new();
        let mut reply = Reply::new(&mut out, Proto::Resp2);
        match self {
            Self::Libraries(change)
            | Self::NumberedLibraries(change)
            | Self::LocalLibraries(change) => change.reply(&mut reply),
            Self::Users(users::Change::Set(..))
            | Self::NumberedUsers(users::Change::Set(..))
            | Self::All(_)
            | Self::Setting(..)
            | Self::NumberedSetting(..)
            | Self::SwapDatabases(..)
            | Self::EndSwaps { .. }
            | Self::Follow(_)
            | Self::CheckedFollow { .. } => reply.ok(),
            Self::BeginSwap(..) => reply.raw(SWAP_BEGUN),
            Self::CheckedSwap { swap, .. } => reply.raw(&swap.reply()),
            Self::Users(users::Change::Remove(names))
            | Self::NumberedUsers(users::Change::Remove(names)) => reply.int(names.len() as i64),
        }
        out
    }
}

/// Committed definitions and their version.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Known {
    pub version: Version,
    pub definitions: Definitions,
}

impl Known {
    /// Decodes stored definitions. If a newer release wrote them, no user can log in and there are
    /// no functions.
    pub fn read(version: Version, bytes: &[u8]) -> Self {
        let unreadable =
            || Definitions { users: Arc::new(Users::unknown()), ..Definitions::default() };
        Self { version, definitions: Definitions::decode(bytes).unwrap_or_else(unreadable) }
    }
}

/// The version of the definitions: `(0, log index)` or `(1, cluster map version)` of the last
/// change. Later versions compare greater.
pub type Version = (u8, u64);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_numbered_setting_counts_its_different_values() {
        let mut definitions = Definitions::default();
        for (value, number) in [("", 0), ("a", 1), ("a", 1), ("", 2), ("a", 3)] {
            let change = Change::NumberedSetting(b"setting".to_vec(), value.into());
            assert_eq!(Change::decode(&change.encode()), Some(change.clone()));
            change.apply(&mut definitions).unwrap();
            assert_eq!(value_number(&definitions.settings, b"setting"), number);
        }
        let settings = definitions.without_serial_numbers().settings;
        assert_eq!(*settings, [(b"setting".to_vec(), b"a".to_vec())].into());
    }

    #[test]
    fn each_change_of_who_changes_the_data_has_a_number() {
        let mut definitions = Definitions::default();
        let server = Server { node: 300, host: "old".into(), port: 6379 };
        for (number, server) in [(1, Some(server.clone())), (2, None), (3, Some(server))] {
            let bytes = Change::Follow(server.clone()).encode();
            assert_eq!(Change::decode(&bytes).unwrap().apply(&mut definitions), Ok(()));
            definitions = Definitions::decode(&definitions.encode()).unwrap();
            assert_eq!(definitions.authority(), Authority { number, server });
        }
    }

    #[test]
    fn a_checked_change_of_the_source_fails_after_a_different_one() {
        let mut definitions = Definitions::default();
        let [old, new] =
            ["old", "new"].map(|it| Some(Server { node: 1, host: it.into(), port: 1 }));
        for (checked, server, applies) in [
            (0, &old, true),
            (0, &None, false),
            (0, &new, false),
            (1, &None, true),
            // A move to a successor must not undo the cutover, but a second cutover is harmless.
            (1, &new, false),
            (1, &None, true),
            (3, &new, true),
        ] {
            let before = definitions.authority().server;
            let bytes = Change::CheckedFollow { checked, server: server.clone() }.encode();
            assert_eq!(Change::decode(&bytes).unwrap().apply(&mut definitions).is_ok(), applies);
            assert_eq!(&definitions.authority().server, if applies { server } else { &before });
        }
    }

    #[test]
    fn settings_are_kept_beside_what_older_releases_wrote() {
        let mut definitions = Definitions::default();
        let oldest = definitions.encode();
        let set = |value: &[u8]| Change::Setting(b"setting".to_vec(), value.to_vec());
        for change in [set(b"value"), set(b"")] {
            assert_eq!(Change::decode(&change.encode()), Some(change.clone()));
        }
        assert_eq!(set(b"value").apply(&mut definitions), Ok(()));
        let bytes = definitions.encode();
        assert_eq!(bytes[0], WITH_SETTINGS);
        assert_eq!(Definitions::decode(&bytes), Some(definitions.clone()));
        // Without settings the layout is the shorter one.
        assert_eq!(set(b"").apply(&mut definitions), Ok(()));
        assert_eq!((definitions.encode(), definitions.clone()), (oldest, Definitions::default()));
        let mut with_users = vec![WITH_USERS];
        put_bytes(&mut with_users, &definitions.users.encode());
        with_users.extend(definitions.libraries.encode());
        assert_eq!(Definitions::decode(&with_users), Some(definitions));
    }
}
