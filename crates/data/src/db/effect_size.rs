//! Estimates the size of a command's effects before it changes anything.
//!
//! All effects of a turn form one journal frame of bounded length, and a command cannot roll back.
//! Most commands log about as much as their arguments, which the protocol bounds. Those that log
//! *stored* data (a copy, a stored result, a bulk removal) check here first.

use crate::error::Error;
use crate::settings::Settings;
use crate::value::Value;
use crate::value::entry::{Coll, Entry};

/// Maximum log overhead per element: the opcode and two lengths.
const ELEMENT_BYTES: usize = 11;

/// Maximum log overhead per key: opcodes, flags, expiry, generation and `aux`. The key name counts
/// as an argument.
const KEY_BYTES: usize = 128;

impl Settings {
    /// Fails if one command may not log this many bytes, or there is no memory for them.
    pub(crate) fn check_logged(&self, bytes: usize) -> Result<(), Error> {
        if bytes <= self.command_bytes_max {
            return Ok(self.memory.charge_write(bytes)?);
        }
        let text = format!(
            "ERR The command would change {bytes} bytes, but the limit is {}; nothing was \
             changed. Split it into smaller commands",
            self.command_bytes_max
        );
        Err(Error::Failure(text.into()))
    }

    /// Returns how much a command may fetch whole from other shards. Its nodes hold several copies.
    pub(crate) fn whole_values_bytes(&self) -> usize {
        self.memory.budget().write_bytes_max().min(super::WHOLE_VALUES_BYTES_MAX)
    }

    /// Fails if removing these elements of `coll` would log too much.
    pub(crate) fn check_removed<'a>(
        &self,
        coll: &Coll,
        names: impl Iterator<Item = &'a [u8]>,
    ) -> Result<(), Error> {
        if coll.elements.content_bytes() + coll.elements.len() * ELEMENT_BYTES
            <= self.logged_bytes_max()
        {
            return Ok(());
        }
        self.check_logged(names.map(|name| element_bytes(name, b"")).sum())
    }

    /// Returns how many elements of this size one command may log.
    pub(crate) fn records_max(&self, bytes: usize) -> usize {
        self.logged_bytes_max() / (bytes + ELEMENT_BYTES)
    }

    /// Returns how much one command may log.
    pub(crate) fn logged_bytes_max(&self) -> usize {
        self.command_bytes_max.min(self.memory.budget().write_bytes_max())
    }
}

/// Upper bound on the bytes logged for setting an element.
pub(crate) fn element_bytes(name: &[u8], value: &[u8]) -> usize {
    ELEMENT_BYTES + name.len() + value.len()
}

impl Entry {
    /// Upper bound on the bytes logged for copying this entry.
    pub(crate) fn logged_bytes(&self) -> usize {
        KEY_BYTES
            + match self.coll() {
                None => self.value().map_or(0, <[u8]>::len),
                Some(coll) => coll.elements().iter().map(|(n, v)| element_bytes(n, v)).sum(),
            }
    }
}

impl Value {
    /// Upper bound on the bytes logged for storing this value.
    pub(crate) fn logged_bytes(&self) -> usize {
        KEY_BYTES
            + match self {
                Self::String(bytes, _) => bytes.len(),
                Self::Coll { elements, .. } => {
                    elements.iter().map(|(name, value)| element_bytes(name, value)).sum()
                }
            }
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::Harness;

    const MEMBER_BYTES: usize = 40;

    /// Builds `big:*` values that are too large to log at once, and `half:*` values that fit.
    fn harness() -> Harness {
        let mut h = Harness::new(16);
        h.settings.command_bytes_max = 4096;
        for (name, count) in [("big", 200), ("half", 50)] {
            for n in 0..count {
                let member = format!("{n:0MEMBER_BYTES$}");
                h.run(&format!("SADD {name}:s {member}"));
                h.run(&format!("ZADD {name}:z {n} {member}"));
                h.run(&format!("HSET {name}:h {member} {n}"));
                h.run(&format!("RPUSH {name}:l {member}"));
                h.run(&format!("GEOADD {name}:g 1 1 {member}"));
                h.run(&format!("XADD {name}:x {}-1 f {member}", n + 1));
                h.run(&format!("APPEND {name}:str {member}"));
            }
        }
        h
    }

    #[test]
    fn what_is_too_much_for_one_command_is_refused_before_anything_changes() {
        let mut h = harness();
        h.check("SET to before", "+OK|");
        for line in [
            "COPY big:s to REPLACE",
            "COPY big:z to REPLACE",
            "COPY big:h to REPLACE",
            "COPY big:l to REPLACE",
            "COPY big:x to REPLACE",
            "COPY big:str to REPLACE",
            "SUNIONSTORE to big:s half:s",
            "SDIFFSTORE to big:s half:s",
            "SINTERSTORE to big:s big:s",
            "ZUNIONSTORE to 2 big:z half:z",
            "ZINTERSTORE to 2 big:z big:z",
            "ZDIFFSTORE to 2 big:z half:z",
            "ZRANGESTORE to big:z 0 -1",
            "GEOSEARCHSTORE to big:g FROMLONLAT 1 1 BYRADIUS 1 km",
            "GEORADIUS big:g 1 1 1 km STORE to",
            "SORT big:l BY nosort STORE to",
            "SORT half:l BY nosort GET # GET # GET # STORE to",
            "SPOP big:s 190",
            "ZREMRANGEBYRANK big:z 0 190",
            "ZREMRANGEBYSCORE big:z 0 190",
            "ZREMRANGEBYLEX big:z - (0000000000000000000000000000000000000190",
            "ZPOPMIN big:z 190",
            "ZMPOP 1 big:z MAX COUNT 190",
            "XTRIM big:x MAXLEN 1",
            "XADD big:x MAXLEN 1 * f v",
        ] {
            let reply = h.run(line);
            assert!(reply.starts_with("-ERR The command would change "), "{line}: {reply}");
            assert!(h.batches.iter().all(Vec::is_empty), "{line}");
        }
        h.check("GET to", "$6|before|");
        h.check("SCARD big:s", ":200|");
        h.check("ZCARD big:z", ":200|");
        h.check("XLEN big:x", ":200|");
    }

    #[test]
    fn what_is_not_too_much_goes_on() {
        let mut h = harness();
        for (line, reply) in [
            ("COPY half:s to REPLACE", ":1|"),
            ("SUNIONSTORE to half:s", ":50|"),
            ("ZREMRANGEBYRANK big:z 0 9", ":10|"),
            ("ZREMRANGEBYRANK big:z 0 -1", ":190|"),
            ("LPOP big:l", "$40|0000000000000000000000000000000000000000|"),
            ("LTRIM big:l 100 -1", "+OK|"),
            ("DEL big:h", ":1|"),
        ] {
            h.check(line, reply);
        }
        let all = h.run("SPOP big:s 300");
        assert!(all.starts_with("*200|"), "{all}");
        h.check("EXISTS big:s big:z", ":0|");
    }

    #[test]
    fn renaming_across_shards_is_a_copy_and_within_one_is_not() {
        let mut h = harness();
        let refused = |reply: &str| reply.starts_with("-ERR The command would change ");
        let (mut copies, mut moves) = (0, 0);
        let mut key = "big:s".to_owned();
        for n in 0..40 {
            let to = format!("to{n}");
            let reply = h.run(&format!("RENAME {key} {to}"));
            if refused(&reply) {
                assert!(refused(&h.run(&format!("RENAMENX {key} {to}"))));
                copies += 1;
                continue;
            }
            assert_eq!(reply, "+OK|");
            (key, moves) = (to, moves + 1);
            h.check(&format!("SCARD {key}"), ":200|");
        }
        assert!(copies > 0 && moves > 0, "{copies} {moves}");
    }

    #[test]
    fn a_group_gets_as_many_entries_as_may_be_recorded() {
        let mut h = harness();
        h.check("XGROUP CREATE big:x g 0", "+OK|");
        h.check("XGROUP CREATE half:x g 0", "+OK|");
        let mut left = 200;
        while left > 0 {
            let reply = h.run("XREADGROUP GROUP g c COUNT 200 STREAMS big:x half:x > >");
            let pending = h.run("XPENDING big:x g");
            let pending: u64 = pending.split(['|', ':']).nth(2).unwrap().parse().unwrap();
            assert!(pending > 200 - left, "{reply}");
            assert!(left < 200 || pending < 200, "it got everything at once");
            left = 200 - pending;
        }
        h.check("XGROUP DELCONSUMER big:x g nobody", ":0|");
        let reply = h.run("XGROUP DESTROY big:x g");
        assert!(reply.starts_with("-ERR The command would change "), "{reply}");
    }
}
