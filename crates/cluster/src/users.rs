//! Users and their permissions, as Redis ACL rules.
//!
//! Users are replicated to all nodes (`cluster/src/definitions.rs`). Each is stored as the rules that
//! `ACL LIST` shows, so releases with different commands or categories can read each other's data.
//! Passwords are stored as SHA-256 hashes; the plaintext never leaves the node that received it.
//!
//! ```text
//! users    count varint × ( name │ rule … │ "" )          names and rules with a varint length
//! change   1 │ name │ rule …                               rules for one user, who may be new
//!          2 │ name …                                      users to delete
//! ```
//!
//! `node-context/src/rights.rs` checks commands against these rules.

use crate::staleness::Setting;
use quorate_base::codec::{Reader, put_bytes, put_varint};
use quorate_base::hex::hex;
use quorate_data::parse::glob;
use quorate_resp::{ErrorReply, error_reply};
use ring::digest::SHA256;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The initial user of every connection.
pub const DEFAULT: &[u8] = b"default";

/// Total encoded bytes of all users, which every node stores.
/// At the bound: an error reply.
const USERS_BYTES_MAX: usize = 1 << 20;

/// Hexadecimal digits of a SHA-256.
const DIGEST_LEN: usize = 64;

/// The prefix of the rule that sets a staleness bound.
const STALE: &[u8] = b"stale=";

/// All users by name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Users {
    by_name: BTreeMap<Vec<u8>, Arc<User>>,
    /// The size of their encodings.
    bytes: usize,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct User {
    pub name: Vec<u8>,
    /// A disabled user cannot log in.
    pub enabled: bool,
    /// Any password will do.
    pub any_password: bool,
    /// Password hashes, in hexadecimal.
    pub digests: Vec<String>,
    /// A command is allowed if any selector allows it. The first holds the rules outside
    /// parentheses.
    pub selectors: Vec<Selector>,
    /// The staleness bound of its reads.
    pub stale: Option<Setting>,
}

/// Permissions for a set of commands, keys and channels.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selector {
    pub keys: Vec<KeyPattern>,
    pub channels: Vec<Vec<u8>>,
    /// The last matching rule wins; the default is to deny.
    pub commands: Vec<CommandRule>,
}

/// A key pattern with its access mode.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyPattern {
    pub pattern: Vec<u8>,
    pub read: bool,
    pub write: bool,
}

/// Allows or forbids a command (`get`), a subcommand (`config|get`), an action
/// (`quorate|space|list`) or a category (`@read`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommandRule {
    pub allow: bool,
    pub what: String,
}

/// A change to the users, effective once committed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    Set(Vec<u8>, Vec<Vec<u8>>),
    Remove(Vec<Vec<u8>>),
}

/// A login from outside a client connection. Holds the password's hash, not the plaintext.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    pub user: String,
    pub digest: String,
}

/// The result of checking access to the node's status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    /// Access is granted.
    Admitted,
    /// The user is unknown or disabled, or the password is wrong.
    WrongPassword,
    /// The user may not execute `QUORATE STATUS`.
    Forbidden,
    /// The node has just started, and does not know the current users yet.
    Undecided,
}

impl Credentials {
    /// Creates credentials, hashing the password.
    pub fn new(user: &str, password: &str) -> Self {
        Self { user: user.to_owned(), digest: digest(password.as_bytes()) }
    }

    /// The name of the user.
    pub fn user(&self) -> &str {
        &self.user
    }
}

/// The SHA-256 of a password in hexadecimal digits.
pub fn digest(password: &[u8]) -> String {
    let digest = ring::digest::digest(&SHA256, password);
    hex(digest.as_ref())
}

/// Whether the ACL entry `name` is `outer`, or one of its subcommands or actions.
pub fn is_within(name: &str, outer: &str) -> bool {
    name.strip_prefix(outer).is_some_and(|rest| rest.is_empty() || rest.starts_with('|'))
}

impl Default for Users {
    /// One user, who needs no password and may do everything.
    fn default() -> Self {
        let mut user = User::new(DEFAULT);
        for rule in ["on", "nopass", "~*", "&*", "+@all"] {
            user.apply(rule.as_bytes()).expect("these rules are valid");
        }
        Self::of([user])
    }
}

impl Users {
    /// Returns users that admit no login, for when the stored ones cannot be decoded.
    pub fn unknown() -> Self {
        Self::of([User::new(DEFAULT)])
    }

    fn of(users: impl IntoIterator<Item = User>) -> Self {
        let mut all = Self { by_name: BTreeMap::new(), bytes: 0 };
        users.into_iter().for_each(|user| all.insert(user));
        all
    }

    fn insert(&mut self, user: User) {
        self.remove(&user.name);
        self.bytes += user.encode().len();
        self.by_name.insert(user.name.clone(), Arc::new(user));
    }

    fn remove(&mut self, name: &[u8]) {
        self.bytes -= self.by_name.remove(name).map_or(0, |user| user.encode().len());
    }

    pub fn get(&self, name: &[u8]) -> Option<&Arc<User>> {
        self.by_name.get(name)
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Arc<User>> {
        self.by_name.values()
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_varint(&mut out, self.by_name.len() as u64);
        self.iter().for_each(|user| out.extend(user.encode()));
        out
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        let users = (0..reader.varint()?).map(|_| User::decode(&mut reader));
        let users = Self::of(users.collect::<Option<Vec<_>>>()?);
        (reader.is_empty() && users.get(DEFAULT).is_some()).then_some(users)
    }
}

impl Change {
    pub fn encode(&self) -> Vec<u8> {
        let (mut out, texts) = match self {
            Self::Set(name, rules) => (vec![1], [std::slice::from_ref(name), rules].concat()),
            Self::Remove(names) => (vec![2], names.clone()),
        };
        texts.iter().for_each(|text| put_bytes(&mut out, text));
        out
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        let (kind, mut texts) = (reader.u8()?, Vec::new());
        while !reader.is_empty() {
            texts.push(reader.bytes()?.to_vec());
        }
        match kind {
            1 if !texts.is_empty() => Some(Self::Set(texts.remove(0), texts)),
            2 => Some(Self::Remove(texts)),
            _ => None,
        }
    }

    /// Applies the change; on an error nothing has changed.
    pub fn apply(self, users: &mut Users) -> Result<(), ErrorReply> {
        match self {
            Self::Remove(names) => names.iter().for_each(|name| users.remove(name)),
            Self::Set(name, rules) => {
                let user = users.changed(&name, &rules)?;
                let (bytes, old) = (user.encode(), users.get(&name).map(|old| old.encode()));
                let mut reader = Reader::new(&bytes);
                if User::decode(&mut reader).as_ref() != Some(&user) || !reader.is_empty() {
                    return Err("ERR These ACL rules cannot be stored".into());
                }
                if users.bytes + bytes.len() - old.unwrap_or_default().len() > USERS_BYTES_MAX {
                    return Err(error_reply!(
                        "ERR The users would exceed the total limit of {USERS_BYTES_MAX} bytes"
                    ));
                }
                users.insert(user);
            }
        }
        Ok(())
    }
}

impl Users {
    /// Returns a copy of the user, or a new one, with these rules applied.
    pub fn changed(&self, name: &[u8], rules: &[Vec<u8>]) -> Result<User, ErrorReply> {
        let mut user = self.get(name).map_or_else(|| User::new(name), |user| User::clone(user));
        for rule in rules {
            user.apply(rule).map_err(|why| {
                let rule = String::from_utf8_lossy(rule);
                error_reply!("ERR Error in ACL SETUSER modifier '{rule}': {why}")
            })?;
        }
        Ok(user)
    }
}

const SYNTAX: &str = "Syntax error";

impl User {
    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_bytes(&mut out, &self.name);
        self.rules().iter().for_each(|rule| put_bytes(&mut out, rule));
        put_bytes(&mut out, b"");
        out
    }

    fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        let mut user = Self::new(reader.bytes()?);
        loop {
            match reader.bytes()? {
                b"" => return Some(user),
                rule => user.apply(rule).ok()?,
            }
        }
    }

    /// Creates a disabled user without permissions.
    fn new(name: &[u8]) -> Self {
        Self { name: name.to_vec(), selectors: vec![Selector::default()], ..Self::default() }
    }

    /// Whether the user can log in with this password.
    pub fn accepts(&self, password: &[u8]) -> bool {
        self.enabled && (self.any_password || self.digests.contains(&digest(password)))
    }

    /// Applies one rule.
    fn apply(&mut self, rule: &[u8]) -> Result<(), &'static str> {
        let digest_of = |text: &[u8]| {
            let hex = |byte: &u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
            if text.len() == DIGEST_LEN && text.iter().all(hex) {
                return Ok(String::from_utf8_lossy(text).into_owned());
            }
            Err(
                "The provided password hash must be exactly 64 characters and contain only lowercase \
                 hexadecimal characters",
            )
        };
        match (rule.to_ascii_lowercase().as_slice(), rule) {
            (b"on", _) => self.enabled = true,
            (b"off", _) => self.enabled = false,
            // Payloads are always validated.
            (b"sanitize-payload" | b"skip-sanitize-payload", _) => {}
            (b"nopass", _) => (self.any_password, self.digests) = (true, Vec::new()),
            (b"resetpass", _) => (self.any_password, self.digests) = (false, Vec::new()),
            (b"reset", _) => *self = Self::new(&self.name),
            (lower, _) if lower.starts_with(STALE) => {
                self.stale = Setting::parse(&rule[STALE.len()..])?;
            }
            (b"clearselectors", _) => self.selectors.truncate(1),
            (_, [b'>', password @ ..]) => self.add_digest(digest(password)),
            (_, [b'#', text @ ..]) => self.add_digest(digest_of(text)?),
            (_, [b'<', password @ ..]) => self.remove_digest(&digest(password))?,
            (_, [b'!', text @ ..]) => self.remove_digest(&digest_of(text)?)?,
            (_, [b'(', rules @ .., b')']) => {
                let mut selector = Selector::default();
                for rule in rules.split(|byte| *byte == b' ').filter(|rule| !rule.is_empty()) {
                    selector.apply(rule)?;
                }
                self.selectors.push(selector);
            }
            _ => self.selectors[0].apply(rule)?,
        }
        Ok(())
    }

    fn add_digest(&mut self, digest: String) {
        self.any_password = false;
        if !self.digests.contains(&digest) {
            self.digests.push(digest);
        }
    }

    fn remove_digest(&mut self, digest: &str) -> Result<(), &'static str> {
        let at = self.digests.iter().position(|own| own == digest);
        let at = at.ok_or("The password you are trying to remove from the user does not exist")?;
        self.digests.remove(at);
        Ok(())
    }

    /// Returns the rules that recreate this user.
    pub fn rules(&self) -> Vec<Vec<u8>> {
        let mut rules: Vec<Vec<u8>> =
            self.flags().iter().map(|flag| flag.as_bytes().to_vec()).collect();
        rules.extend(self.digests.iter().map(|digest| format!("#{digest}").into_bytes()));
        let (first, others) = self.selectors.split_first().expect("every user has a root selector");
        rules.extend(first.rules());
        rules.extend(
            others.iter().map(|other| [b"(", &other.rules().join(&b' ')[..], b")"].concat()),
        );
        rules.extend(self.stale.map(|it| [STALE, it.text().as_bytes()].concat()));
        rules
    }

    /// Returns the flags that `ACL GETUSER` shows.
    pub fn flags(&self) -> Vec<&'static str> {
        let mut flags = vec![if self.enabled { "on" } else { "off" }];
        flags.extend(self.any_password.then_some("nopass"));
        flags.push("sanitize-payload");
        flags
    }
}

impl Selector {
    fn apply(&mut self, rule: &[u8]) -> Result<(), &'static str> {
        match (rule.to_ascii_lowercase().as_slice(), rule) {
            (b"allkeys", _) => self.add_keys(b"*", true, true)?,
            (b"resetkeys", _) => self.keys.clear(),
            (b"allchannels", _) => self.add_channels(b"*")?,
            (b"resetchannels", _) => self.channels.clear(),
            // Valkey writes it for users that may select any database, as all may here.
            (b"alldbs", _) => {}
            (lower, _) if lower.starts_with(b"db=") || lower == b"resetdbs" => {
                return Err(
                    "A user cannot be restricted to some databases; restrict its keys, or use \
                            -select +select|N -swapdb -move -copy -flushall",
                );
            }
            (b"allcommands", _) => self.add_command(true, "@all"),
            (b"nocommands", _) => self.add_command(false, "@all"),
            (_, [b'~', pattern @ ..]) => self.add_keys(pattern, true, true)?,
            (lower, [b'%', ..]) => {
                let at = lower.iter().position(|byte| *byte == b'~').ok_or(SYNTAX)?;
                let access = &lower[1..at];
                if access.is_empty() || !access.iter().all(|byte| b"rw".contains(byte)) {
                    return Err(SYNTAX);
                }
                self.add_keys(&rule[at + 1..], access.contains(&b'r'), access.contains(&b'w'))?;
            }
            (_, [b'&', pattern @ ..]) => self.add_channels(pattern)?,
            (lower @ [sign @ (b'+' | b'-'), _, ..], _) => {
                let what = std::str::from_utf8(&lower[1..]).map_err(|_| SYNTAX)?;
                self.add_command(*sign == b'+', what);
            }
            _ => return Err(SYNTAX),
        }
        Ok(())
    }

    fn add_keys(&mut self, pattern: &[u8], read: bool, write: bool) -> Result<(), &'static str> {
        if pattern.contains(&b' ') {
            return Err(SYNTAX);
        }
        if self.keys.iter().any(KeyPattern::is_all) && pattern != b"*" {
            return Err(
                "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and \
                        does not have any effect. Try 'resetkeys' to start with an empty list of \
                        patterns",
            );
        }
        match self.keys.iter_mut().find(|keys| keys.pattern == pattern) {
            Some(keys) => (keys.read, keys.write) = (keys.read | read, keys.write | write),
            None => self.keys.push(KeyPattern { pattern: pattern.to_vec(), read, write }),
        }
        if self.keys.iter().any(KeyPattern::is_all) {
            self.keys.retain(KeyPattern::is_all);
        }
        Ok(())
    }

    fn add_channels(&mut self, pattern: &[u8]) -> Result<(), &'static str> {
        if pattern.contains(&b' ') {
            return Err(SYNTAX);
        }
        if pattern == b"*" {
            self.channels.clear();
        } else if self.channels == [b"*"] {
            return Err(
                "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid \
                        and does not have any effect. Try 'resetchannels' to start with an empty list \
                        of channels",
            );
        }
        if !self.channels.iter().any(|own| own == pattern) {
            self.channels.push(pattern.to_vec());
        }
        Ok(())
    }

    /// Adds a command rule and drops the earlier ones that it overrides.
    pub fn add_command(&mut self, allow: bool, what: &str) {
        self.commands.retain(|rule| what != "@all" && !is_within(&rule.what, what));
        // Skip the rule if a lone `@all` rule, or the default, already implies it.
        let all = match &self.commands[..] {
            [] => Some(false),
            [rule] if rule.what == "@all" => Some(rule.allow),
            _ => None,
        };
        if all != Some(allow) {
            self.commands.push(CommandRule { allow, what: what.to_owned() });
        }
    }

    fn rules(&self) -> Vec<Vec<u8>> {
        let mut rules: Vec<Vec<u8>> = self.keys.iter().map(KeyPattern::rule).collect();
        if self.channels != [b"*"] {
            rules.push(b"resetchannels".to_vec());
        }
        rules.extend(self.channels.iter().map(|pattern| [b"&", &pattern[..]].concat()));
        rules.extend(self.command_rules().into_iter().map(String::into_bytes));
        rules
    }

    /// The rules about commands, as Redis writes them.
    pub fn command_rules(&self) -> Vec<String> {
        let none = self.commands.first().is_none_or(|rule| rule.what != "@all");
        let rules = self
            .commands
            .iter()
            .map(|rule| format!("{}{}", if rule.allow { '+' } else { '-' }, rule.what));
        none.then(|| "-@all".to_owned()).into_iter().chain(rules).collect()
    }
}

impl KeyPattern {
    /// Whether this grants read and write access to all keys.
    pub fn is_all(&self) -> bool {
        self.pattern == b"*" && self.read && self.write
    }

    pub fn rule(&self) -> Vec<u8> {
        let how: &[u8] = match (self.read, self.write) {
            (true, true) => b"~",
            (true, false) => b"%R~",
            _ => b"%W~",
        };
        [how, &self.pattern].concat()
    }
}

/// A key that a command uses. `None` stands for keys known only during execution.
pub struct Use<'a> {
    pub key: Option<&'a [u8]>,
    pub reads: bool,
    pub writes: bool,
}

impl Selector {
    /// Whether the last rule that matches the ACL entry `name` allows it.
    pub fn allows_command(&self, name: &str, categories: &[&str]) -> bool {
        let matches = |rule: &&CommandRule| match rule.what.strip_prefix('@') {
            Some(category) => category == "all" || categories.contains(&category),
            None => is_within(name, &rule.what),
        };
        self.commands.iter().rfind(matches).is_some_and(|rule| rule.allow)
    }

    pub fn allows_key(&self, used: &Use<'_>) -> bool {
        // As in Redis, a single pattern must grant every access to a key.
        self.keys.iter().any(|own| {
            let fits = match used.key {
                Some(key) => glob(&own.pattern, key),
                None => own.pattern == b"*",
            };
            fits && (own.read || !used.reads) && (own.write || !used.writes)
        })
    }

    pub fn allows_channel(&self, channel: &[u8], is_pattern: bool) -> bool {
        self.channels
            .iter()
            .any(|own| own == b"*" || if is_pattern { own == channel } else { glob(own, channel) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rules(text: &str) -> Vec<Vec<u8>> {
        text.split(' ').map(|rule| rule.replace('_', " ").into_bytes()).collect()
    }

    fn text(user: &User) -> String {
        String::from_utf8(user.rules().join(&b' ')).unwrap()
    }

    const HASH: &str = "2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b";

    #[test]
    fn rules_add_up_and_read_back_the_same() {
        let mut users = Users::default();
        for (line, expected) in [
            ("on", "on sanitize-payload resetchannels -@all"),
            (">secret ~a* %R~b %W~b &c", "on sanitize-payload #HASH ~a* ~b resetchannels &c -@all"),
            (
                "+get +config|get -@write +@all -config|get -config",
                "on sanitize-payload #HASH ~a* ~b resetchannels &c +@all -config",
            ),
            ("nocommands resetkeys allchannels", "on sanitize-payload #HASH &* -@all"),
            (
                "<secret resetchannels off (+GET_%R~k)",
                "off sanitize-payload resetchannels -@all (%R~k resetchannels -@all +get)",
            ),
            ("clearselectors %R~* ~x %W~*", "off sanitize-payload ~* resetchannels -@all"),
            ("reset on nopass", "on nopass sanitize-payload resetchannels -@all"),
        ] {
            let change = Change::Set(b"alice".to_vec(), rules(line));
            assert_eq!(Change::decode(&change.encode()).as_ref(), Some(&change));
            change.apply(&mut users).unwrap();
            assert_eq!(
                text(users.get(b"alice").unwrap()),
                expected.replace("HASH", HASH),
                "{line}"
            );
            assert_eq!(Users::decode(&users.encode()).as_ref(), Some(&users));
        }
        Change::Remove(vec![b"alice".to_vec(), b"bob".to_vec()]).apply(&mut users).unwrap();
        assert_eq!(users, Users::default());
    }

    #[test]
    fn an_invalid_rule_changes_nothing() {
        let mut users = Users::default();
        for (line, why) in [
            ("on foo", "modifier 'foo': Syntax error"),
            ("#12", "exactly 64 characters"),
            ("<x", "does not exist"),
            ("~* ~a", "after the * pattern"),
            ("%X~a", "Syntax error"),
            ("(+get", "Syntax error"),
        ] {
            let change = Change::Set(b"alice".to_vec(), rules(line));
            let error = change.apply(&mut users).unwrap_err();
            assert!(error.contains(why), "{line}: {error}");
            assert_eq!(users, Users::default());
        }
    }

    #[test]
    fn a_password_is_known_by_its_digest() {
        let user = Users::default().changed(b"alice", &rules(">secret on")).unwrap();
        assert!(
            user.accepts(b"secret") && !user.accepts(b"Secret") && !user.accepts(HASH.as_bytes())
        );
        let off = Users::default().changed(b"alice", &rules(">secret")).unwrap();
        assert!(!off.accepts(b"secret"));
    }
}
