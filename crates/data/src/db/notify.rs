//! Records the keyspace events of commands, and orders them across shards.

use crate::db::Db;
use crate::keyspace::events::{Classes, Event, MISS, Stored, Wanted};

impl Db {
    /// Sets which events to record.
    pub fn want_events(&mut self, wanted: Wanted) {
        self.wanted_events = wanted;
        self.iter_mut().for_each(|keyspace| keyspace.want_events(wanted));
    }

    /// Returns which events are recorded.
    pub fn wanted_events(&self) -> Wanted {
        self.wanted_events
    }

    /// Records a keyspace event for `key`.
    #[inline]
    pub fn notify(&mut self, class: Classes, name: &'static str, key: &[u8]) {
        if !self.wanted_events.classes.is_empty() {
            self.note_event(class, name, key);
        }
    }

    /// Records `keymiss` if a write command did not find a key that it reads.
    #[inline]
    pub(crate) fn notify_read(&mut self, key: &[u8], found: bool) {
        if !found && !self.wanted_events.classes.is_empty() && !self.reading {
            self.note_event(Classes::MISS, MISS, key);
        }
    }

    /// Stops recording misses, and orders the recorded ones by their position in `args`.
    pub fn end_reading(&mut self, args: &[&[u8]]) {
        if !self.reading {
            return;
        }
        self.set_reading(false);
        let before = self.last_event;
        self.last_event += args.len() as u64;
        for keyspace in self.iter_mut() {
            let missed = keyspace.noted.events.iter_mut().filter(|event| event.order == 0);
            for event in missed.filter(|event| *event.name == *MISS.as_bytes()) {
                let at = args.iter().position(|arg| *arg == event.key);
                event.order = before + at.unwrap_or_default() as u64;
            }
        }
    }

    pub(crate) fn set_reading(&mut self, reading: bool) {
        self.reading = reading;
        self.iter_mut().for_each(|keyspace| keyspace.noted.reading = reading);
    }

    /// Records an event, followed by `del` if the command emptied `key`.
    #[inline]
    pub fn notify_taken(&mut self, class: Classes, name: &'static str, key: &[u8]) {
        if !self.wanted_events.classes.is_empty() {
            self.note_event(class, name, key);
            if self.loaded(key).is_none() {
                self.note_event(Classes::GENERIC, "del", key);
            }
        }
    }

    /// Records `expire`, or `del` if the new expiry was in the past.
    #[inline]
    pub fn notify_expiry(&mut self, key: &[u8]) {
        if !self.wanted_events.classes.is_empty() {
            let name = if self.loaded(key).is_some() { "expire" } else { "del" };
            self.note_event(Classes::GENERIC, name, key);
        }
    }

    /// Records the event of a stored result, or `del` if an empty result deleted `key`.
    #[inline]
    pub fn notify_stored(
        &mut self,
        class: Classes,
        name: &'static str,
        key: &[u8],
        stored: Stored,
    ) {
        match stored {
            Stored::Value => self.notify(class, name, key),
            Stored::Deleted => self.notify(Classes::GENERIC, "del", key),
            Stored::Nothing => {}
        }
    }

    /// Orders the pending events of `key`'s shard before all later events.
    #[inline]
    pub(crate) fn place_events(&mut self, key: &[u8]) {
        if !self.wanted_events.classes.is_empty() {
            self.last_event += 1;
            let order = self.last_event;
            let (_, keyspace) = self.at(key);
            let unplaced = keyspace.noted.events.iter_mut().filter(|event| event.order == 0);
            unplaced.for_each(|event| event.order = order);
        }
    }

    /// Deletes `key` before it is overwritten, suppressing the `new` event.
    pub(crate) fn replace(&mut self, key: &[u8]) -> Result<bool, crate::Error> {
        let existed = self.delete(key)?;
        if existed && self.wanted_events.classes.has(Classes::NEW) {
            let (_, keyspace) = self.at(key);
            keyspace.noted.replaced = Some(key.into());
        }
        Ok(existed)
    }

    #[cold]
    fn note_event(&mut self, class: Classes, name: &'static str, key: &[u8]) {
        let is_wanted = self.wanted_events.classes.has(class);
        self.last_event += 1;
        let order = self.last_event;
        let (_, keyspace) = self.at(key);
        keyspace.noted.replaced = None;
        if is_wanted {
            keyspace.noted.push(Event { order, ..Event::new(name.as_bytes(), key) });
        }
    }
}
