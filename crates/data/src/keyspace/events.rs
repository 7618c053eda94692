//! Keyspace events, as in Redis (`notify-keyspace-events`).
//!
//! Commands record their own events ([`crate::Db::notify`]); the keyspace records `new` and
//! `expired`. Events belong to the current batch: they are taken with it
//! ([`Keyspace::take_events`]), rolled back with it, and stored with the effects of a distributed
//! transaction until it commits. Only enabled classes are recorded.

use crate::database::{self, DATABASES};
use crate::keyspace::Keyspace;
use crate::keyspace::effects::event_effect;
use std::borrow::Cow;

/// A set of event classes and channels, written as Redis' letters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Classes(u16);

/// Each class with its letter, in the order in which Redis names them.
const LETTERS: [(u8, Classes); 14] = [
    (b'g', Classes::GENERIC),
    (b'$', Classes::STRING),
    (b'l', Classes::LIST),
    (b's', Classes::SET),
    (b'h', Classes::HASH),
    (b'z', Classes::ZSET),
    (b'x', Classes::EXPIRED),
    (b'e', Classes::EVICTED),
    (b't', Classes::STREAM),
    (b'd', Classes::MODULE),
    (b'n', Classes::NEW),
    (b'K', Classes::KEYSPACE),
    (b'E', Classes::KEYEVENT),
    (b'm', Classes::MISS),
];

impl Classes {
    /// Type-independent commands.
    pub const GENERIC: Self = Self(1);
    /// String commands.
    pub const STRING: Self = Self(1 << 1);
    /// List commands.
    pub const LIST: Self = Self(1 << 2);
    /// Set commands.
    pub const SET: Self = Self(1 << 3);
    /// Hash commands.
    pub const HASH: Self = Self(1 << 4);
    /// Sorted set commands.
    pub const ZSET: Self = Self(1 << 5);
    /// A key has expired.
    pub const EXPIRED: Self = Self(1 << 6);
    /// A key was evicted from a full space.
    pub const EVICTED: Self = Self(1 << 7);
    /// Stream commands.
    pub const STREAM: Self = Self(1 << 8);
    /// Module types: accepted, but never raised.
    pub const MODULE: Self = Self(1 << 9);
    /// A key was created.
    pub const NEW: Self = Self(1 << 10);
    /// A lookup missed.
    pub const MISS: Self = Self(1 << 11);
    /// Publish on the key's channel.
    pub const KEYSPACE: Self = Self(1 << 12);
    /// Publish on the event's channel.
    pub const KEYEVENT: Self = Self(1 << 13);
    /// What the letter `A` means: all but new keys and misses.
    const ALL: Self = Self((1 << 10) - 1);

    /// Reads Redis' letters in any order; `None` if one is unknown.
    pub fn parse(letters: &[u8]) -> Option<Self> {
        let of = |letter: &u8| match letter {
            b'A' => Some(Self::ALL),
            letter => LETTERS.iter().find(|(own, _)| own == letter).map(|(_, class)| *class),
        };
        letters.iter().try_fold(Self::default(), |all, letter| Some(Self(all.0 | of(letter)?.0)))
    }

    /// Formats the set as Redis does: `m` is the only class shown after `A`.
    pub fn letters(self) -> String {
        if !self.has(Self::ALL) {
            return self.all_letters();
        }
        let rest = Self(self.0 & !(Self::ALL.0 | Self::NEW.0));
        format!("A{}", rest.all_letters())
    }

    /// All letters, from which [`Classes::parse`] makes the same set.
    pub fn all_letters(self) -> String {
        let named = LETTERS.iter().filter(|(_, class)| self.has(*class));
        named.map(|(letter, _)| char::from(*letter)).collect()
    }

    /// Whether all of `classes` are in the set.
    #[inline]
    pub fn has(self, classes: Self) -> bool {
        self.0 & classes.0 == classes.0
    }

    /// Returns the classes to record: none if no channel is enabled.
    pub fn noted(self) -> Self {
        let channels = Self::KEYSPACE.0 | Self::KEYEVENT.0;
        if self.0 & channels == 0 { Self::default() } else { Self(self.0 & !channels) }
    }

    /// Like [`Self::noted`], but with the channels.
    pub fn noted_with_channels(self) -> Self {
        if self.noted().is_empty() { Self::default() } else { self }
    }

    /// Returns the [tag](Tags::channel) of the enabled channels.
    pub fn channel_tag(self) -> Option<u8> {
        match (self.has(Self::KEYSPACE), self.has(Self::KEYEVENT)) {
            (true, true) => Some(BOTH_CHANNELS),
            (true, false) => Some(b'K'),
            (false, true) => Some(b'E'),
            (false, false) => None,
        }
    }

    /// Whether there are none.
    #[inline]
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }
}

/// The [tag](Tags::channel) of an event for both channels.
pub const BOTH_CHANNELS: u8 = b'B';

/// Which events are recorded, and how.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Wanted {
    /// The classes.
    pub classes: Classes,
    /// The [tag](Tags::channel) that events are to carry.
    pub channel: Option<u8>,
    /// The client-visible number of each internal database, if events are to carry it.
    pub numbers: Option<[u8; DATABASES as usize]>,
}

impl From<Classes> for Wanted {
    fn from(classes: Classes) -> Self {
        Self { classes, ..Self::default() }
    }
}

/// The settings at the time of an event. Its delivery can come after the reply, and after they change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tags {
    /// The enabled channels, if they are known: `K`, `E` or [`BOTH_CHANNELS`].
    pub channel: Option<u8>,
    /// The client-visible number of the key's database, if it is known.
    pub database: Option<u8>,
}

impl Tags {
    /// Fills the missing tags from `other`.
    fn or(self, other: Self) -> Self {
        Self { channel: self.channel.or(other.channel), database: self.database.or(other.database) }
    }

    fn before(self, name: &[u8]) -> Vec<u8> {
        let database = self.database.map(|number| [b'@', number]);
        let channel = self.channel.map(|letter| [letter, b':']);
        database.into_iter().chain(channel).flatten().chain(name.iter().copied()).collect()
    }
}

/// What happened to a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// Redis' name of the event.
    pub name: Cow<'static, [u8]>,
    /// The key.
    pub key: Vec<u8>,
    /// Sequence number across the worker's shards; 0 until assigned.
    pub(crate) order: u64,
    pub(crate) tags: Tags,
}

impl Event {
    pub(crate) fn new(name: impl Into<Cow<'static, [u8]>>, key: &[u8]) -> Self {
        Self { name: name.into(), key: key.to_vec(), order: 0, tags: Tags::default() }
    }

    /// Returns the name as sent and stored: `[ '@' │ database u8 ] │ [ channel │ ':' ] │ name`.
    pub fn tagged_name(&self) -> Vec<u8> {
        self.tags.before(&self.name)
    }

    /// Splits a [tagged name](Self::tagged_name) into the tags and the name.
    pub fn untag(tagged: &[u8]) -> (Tags, &[u8]) {
        let (database, rest) = match tagged {
            [b'@', number, rest @ ..] => (Some(*number), rest),
            rest => (None, rest),
        };
        let (channel, name) = match rest {
            [letter @ (b'K' | b'E' | BOTH_CHANNELS), b':', name @ ..] => (Some(*letter), name),
            name => (None, name),
        };
        (Tags { channel, database }, name)
    }
}

const EXPIRED: &str = "expired";
pub(crate) const MISS: &str = "keymiss";

/// The events of a shard's batch.
#[derive(Debug, Default)]
pub(crate) struct PendingEvents {
    wanted: Wanted,
    pub(crate) events: Vec<Event>,
    /// While a prepared transaction commits: the tags of the time when it was prepared.
    pub(crate) prepared_tags: Tags,
    /// Whether failed lookups raise `keymiss`.
    pub(crate) reading: bool,
    /// The key being overwritten, for which `new` is suppressed.
    pub(crate) replaced: Option<Box<[u8]>>,
}

impl PendingEvents {
    #[inline]
    pub(crate) fn wants(&self, class: Classes) -> bool {
        self.wanted.classes.has(class)
    }

    pub(crate) fn len(&self) -> usize {
        self.events.len()
    }

    pub(crate) fn truncate(&mut self, len: usize) {
        self.events.truncate(len);
    }

    /// Removes and returns the events after the first `len`, except `expired`, which is not rolled
    /// back.
    pub(crate) fn take_back(&mut self, len: usize) -> Vec<Event> {
        if self.events.len() <= len {
            return Vec::new();
        }
        self.events.extract_if(len.., |event| *event.name != *EXPIRED.as_bytes()).collect()
    }

    pub(crate) fn push(&mut self, event: Event) {
        self.events.push(self.tag(event));
    }

    fn tag(&self, event: Event) -> Event {
        Event { tags: event.tags.or(self.prepared_tags).or(self.tags_of(&event.key)), ..event }
    }

    /// Returns the tags of an event that happens now.
    pub(crate) fn tags_of(&self, key: &[u8]) -> Tags {
        let database = self.wanted.numbers.map(|all| all[usize::from(database::split(key).0)]);
        Tags { channel: self.wanted.channel, database }
    }

    /// Appends events to `effects`, to be published when those are applied.
    pub(crate) fn store(&self, events: &[Event], effects: &mut Vec<u8>) {
        for Event { name, key, tags, .. } in events {
            event_effect(effects, &tags.before(name), key);
        }
    }

    #[inline]
    pub(crate) fn note_miss(&mut self, key: &[u8]) {
        if self.reading {
            self.push(Event::new(MISS.as_bytes(), key));
        }
    }
}

impl Keyspace {
    pub(crate) fn notes_new_keys(&self) -> bool {
        self.noted.wants(Classes::NEW)
    }

    #[inline]
    pub(crate) fn note_new(&mut self, key: &[u8]) {
        if self.noted.wants(Classes::NEW) && !self.recorder.is_replaying() {
            let replaced = self.noted.replaced.take();
            if replaced.as_deref() != Some(key) {
                self.noted.push(Event::new(b"new".as_slice(), key));
            }
        }
    }

    #[inline]
    pub(crate) fn note_expired(&mut self, key: &[u8]) {
        if self.noted.wants(Classes::EXPIRED) && !self.recorder.is_replaying() {
            self.noted.push(Event::new(EXPIRED.as_bytes(), key));
        }
    }

    pub(crate) fn note_evicted(&mut self, key: &[u8]) {
        if self.noted.wants(Classes::EVICTED) {
            self.noted.push(Event::new(b"evicted".as_slice(), key));
        }
    }

    /// Appends an event to `effects`, to be published when they are applied.
    pub(crate) fn foresee_event(
        &self,
        class: Classes,
        name: &'static str,
        key: &[u8],
        effects: &mut Vec<u8>,
    ) {
        if self.noted.wants(class) {
            self.noted.store(&[self.noted.tag(Event::new(name.as_bytes(), key))], effects);
        }
    }

    /// Moves the events of the batch into `effects`.
    pub(crate) fn store_events(&mut self, effects: &mut Vec<u8>) {
        let events = self.take_events();
        self.noted.store(&events, effects);
    }

    /// Takes the events of the batch, in order.
    pub fn take_events(&mut self) -> Vec<Event> {
        let mut events = std::mem::take(&mut self.noted.events);
        // An unnumbered event sorts with the next numbered one of this shard.
        let mut next = u64::MAX;
        for event in events.iter_mut().rev() {
            event.order = if event.order == 0 { next } else { event.order };
            next = event.order;
        }
        events
    }

    /// Sets which events to record.
    pub(crate) fn want_events(&mut self, wanted: Wanted) {
        self.noted.wanted = wanted;
    }
}

/// What became of the destination of a command that stores its result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stored {
    /// The result was stored.
    Value,
    /// The result is empty, and the destination was deleted.
    Deleted,
    /// The result is empty, and the destination did not exist.
    Nothing,
}

impl Stored {
    /// Returns the outcome of an empty result.
    pub(crate) fn nothing(existed: bool) -> Self {
        if existed { Self::Deleted } else { Self::Nothing }
    }
}

/// Puts the events of several shards in the order in which they happened.
pub fn in_order(mut events: Vec<Event>) -> Vec<Event> {
    events.sort_by_key(|event| event.order);
    events
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Harness, events_of_redis, examples};

    #[test]
    fn letters_are_read_in_any_order_and_written_as_by_redis() {
        for (given, written) in [
            ("", ""),
            ("A", "A"),
            ("KEA", "AKE"),
            ("gxE", "gxE"),
            ("Ex", "xE"),
            ("KEn", "nKE"),
            ("AKEnm", "AKEm"),
            ("KEg$lshzxetdn", "AKE"),
            ("KEmn", "nKEm"),
        ] {
            let classes = Classes::parse(given.as_bytes()).unwrap();
            assert_eq!(classes.letters(), written, "{given}");
            assert_eq!(Classes::parse(classes.all_letters().as_bytes()), Some(classes));
        }
        assert_eq!(Classes::parse(b"KQ"), None);
        assert!(Classes::parse(b"A").unwrap().noted().is_empty());
    }

    fn events(h: &mut Harness) -> Vec<String> {
        let text = |event: Event| {
            String::from_utf8_lossy(&[&event.name, &b" "[..], &event.key].concat()).into_owned()
        };
        let all = h.db.iter_mut().flat_map(Keyspace::take_events).collect();
        in_order(all).into_iter().map(text).collect()
    }

    /// The differential tests check these expectations against a real Redis.
    #[test]
    fn events_are_those_of_redis() {
        let mut h = Harness::new(16);
        h.db.want_events(Classes::parse(b"KEAnm").unwrap().noted().into());
        let mut wrong = Vec::new();
        for (words, expected) in events_of_redis() {
            let args: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
            h.run_args(&args);
            let told = events(&mut h);
            let line = String::from_utf8_lossy(&words.join(&b' ')).into_owned();
            if told != expected {
                wrong.push(format!("{line}: {told:?} instead of {expected:?}"));
            }
        }
        assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    }

    #[test]
    fn events_are_those_of_the_examples() {
        for (script, expected) in examples::all().iter().flat_map(|entry| &entry.events) {
            let (mut h, mut last) = (Harness::new(16), Vec::new());
            h.db.want_events(Classes::parse(b"KEAnm").unwrap().noted().into());
            for line in examples::commands(script) {
                examples::run(&mut h, line);
                last = events(&mut h);
            }
            assert_eq!(last.join(", "), *expected, "{script}");
        }
    }

    #[test]
    fn events_of_several_shards_keep_their_order_and_nothing_unwanted_is_noted() {
        let mut h = Harness::new(16);
        h.run("MSET a 1 b 2 c 3 d 4");
        assert!(events(&mut h).is_empty());
        h.db.want_events(Classes::parse(b"KEAn").unwrap().noted().into());
        h.run("PEXPIRE c 10");
        h.now += 10;
        h.run("MSET d 1 c 2 b 3 e 4");
        let expected =
            ["expire c", "set d", "expired c", "new c", "set c", "set b", "new e", "set e"];
        assert_eq!(events(&mut h), expected);
        h.db.want_events(Classes::parse(b"Kg").unwrap().noted().into());
        h.run("RENAME a b");
        assert_eq!(events(&mut h), ["rename_from a", "rename_to b"]);
    }

    #[test]
    fn an_event_keeps_the_channel_that_was_enabled_when_it_happened() {
        let under = |letters: &[u8]| PendingEvents {
            wanted: Wanted {
                channel: Classes::parse(letters).unwrap().channel_tag(),
                ..Wanted::default()
            },
            ..PendingEvents::default()
        };
        let event = Event::new(b"set".as_slice(), b"a");
        assert_eq!(under(b"").tag(event.clone()).tagged_name(), b"set");
        assert_eq!(under(b"EA").tag(under(b"KEA").tag(event.clone())).tagged_name(), b"B:set");
        assert_eq!(under(b"EA").tag(under(b"KA").tag(event)).tagged_name(), b"K:set");
        let tags = Tags { channel: Some(b'K'), database: None };
        assert_eq!(Event::untag(b"K:set"), (tags, &b"set"[..]));
        assert_eq!(Event::untag(b"@\x03K:set"), (Tags { database: Some(3), ..tags }, &b"set"[..]));
        assert_eq!(Event::untag(b"set"), (Tags::default(), &b"set"[..]));
    }

    #[test]
    fn a_prepared_transaction_keeps_the_channels_that_it_cannot_store() {
        let wanted = |letters: &[u8]| {
            let classes = Classes::parse(letters).unwrap();
            Wanted { channel: classes.channel_tag(), ..classes.noted().into() }
        };
        let mut h = Harness::new(1);
        h.db.want_events(wanted(b"KEA"));
        let ids = h.prepare(&[&[b"SET", b"k", b"v"]]);
        h.db.want_events(wanted(b"KA"));
        h.db.shard(0).settle_transaction(ids[0], true).unwrap();
        let names = Vec::from_iter(h.db.shard(0).take_events().iter().map(Event::tagged_name));
        assert_eq!(names, [b"B:set"]);
    }

    #[test]
    fn a_rollback_drops_its_events() {
        let mut h = Harness::new(2);
        h.db.want_events(Classes::parse(b"KEAn").unwrap().noted().into());
        h.run("HSET h f v");
        events(&mut h);
        h.run_and_undo(&[&[b"DEL", b"h"], &[b"SET", b"h", b"1"], &[b"LPUSH", b"l", b"1"]]);
        assert_eq!(events(&mut h), [""; 0]);
    }
}
