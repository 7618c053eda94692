//! Who is logged in, and who has tried too often. Both live in the memory of one node.

use quorate_base::Millis;
use quorate_node::Credentials;
use ring::digest::{SHA256, digest};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};

/// Sessions of the page at one node.
/// At the bound: the least recently used of the user who has the most ends.
const SESSIONS_MAX: usize = 256;

/// How long a session lasts while no open page uses it.
/// At the bound: its user logs in again.
const SESSION_IDLE_MS: Millis = 60 * 60 * 1_000;

/// How long a session lasts at most.
/// At the bound: its user logs in again.
const SESSION_MS: Millis = 12 * 60 * 60 * 1_000;

/// Wrong passwords that one address may try in a row.
/// At the bound: one more for each `ATTEMPT_MS`, else 429.
const ATTEMPTS_MAX: u64 = 5;

/// After this time a wrong password is forgotten.
const ATTEMPT_MS: Millis = 10_000;

/// Addresses whose wrong passwords are remembered.
/// At the bound: further ones share one allowance.
const ADDRESSES_MAX: usize = 1_024;

/// Sessions by the digests of their tokens, so that looking one up tells nothing about others.
#[derive(Default)]
pub struct Sessions(BTreeMap<Vec<u8>, Session>);

struct Session {
    credentials: Credentials,
    begun_ms: Millis,
    used_ms: Millis,
}

impl Sessions {
    /// Begins one that is known by `token`, which nobody can guess.
    pub fn begin(&mut self, now_ms: Millis, token: &str, credentials: Credentials) {
        self.0.retain(|_, session| session.lasts(now_ms));
        if self.0.len() >= SESSIONS_MAX {
            let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
            self.0.values().for_each(|it| *counts.entry(it.credentials.user()).or_default() += 1);
            let rank = |it: &Session| (counts[it.credentials.user()], now_ms - it.used_ms);
            let spare = self.0.iter().max_by_key(|(_, session)| rank(session));
            let spare = spare.map(|(key, _)| key.clone()).expect("there are many");
            self.0.remove(&spare);
        }
        self.0.insert(key(token), Session { credentials, begun_ms: now_ms, used_ms: now_ms });
    }

    /// With what its user logged in, if it lasts. Whether that is still right is for the caller to ask.
    pub fn resume(&mut self, now_ms: Millis, token: &str) -> Option<Credentials> {
        let session = self.0.get_mut(&key(token)).filter(|session| session.lasts(now_ms))?;
        session.used_ms = now_ms;
        Some(session.credentials.clone())
    }

    /// Logs out the session with this token.
    pub fn end(&mut self, token: &str) {
        self.0.remove(&key(token));
    }
}

impl Session {
    fn lasts(&self, now_ms: Millis) -> bool {
        now_ms - self.used_ms < SESSION_IDLE_MS && now_ms - self.begun_ms < SESSION_MS
    }
}

fn key(token: &str) -> Vec<u8> {
    digest(&SHA256, token.as_bytes()).as_ref().to_vec()
}

/// For each address, when all its wrong passwords will be forgotten; `None` stands for the rest.
#[derive(Default)]
pub struct Attempts(BTreeMap<Option<IpAddr>, Millis>);

impl Attempts {
    /// Counts an attempt before its outcome is known, so that many at once gain nothing; or says how
    /// long to wait.
    pub fn begin(&mut self, now_ms: Millis, from: IpAddr) -> Result<(), Millis> {
        self.0.retain(|_, until_ms| *until_ms > now_ms);
        let until_ms = self.0.entry(self.key(from)).or_insert(now_ms);
        match (*until_ms - now_ms).saturating_sub((ATTEMPTS_MAX - 1) * ATTEMPT_MS) {
            0 => *until_ms += ATTEMPT_MS,
            wait_ms => return Err(wait_ms),
        }
        Ok(())
    }

    /// The password was right: that attempt does not count. Earlier ones do.
    pub fn succeed(&mut self, from: IpAddr) {
        let key = self.key(from);
        self.0.entry(key).and_modify(|until_ms| *until_ms = until_ms.saturating_sub(ATTEMPT_MS));
    }

    fn key(&self, from: IpAddr) -> Option<IpAddr> {
        let network = match from.to_canonical() {
            // One machine commonly has a whole /64.
            IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() >> 64 << 64).into(),
            ip => ip,
        };
        Some(network).filter(|it| self.0.len() < ADDRESSES_MAX || self.0.contains_key(&Some(*it)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv4Addr;

    fn user(sessions: &mut Sessions, now_ms: Millis, token: &str) -> Option<String> {
        sessions.resume(now_ms, token).map(|credentials| credentials.user().to_owned())
    }

    #[test]
    fn a_session_ends_when_idle_or_old() {
        let mut sessions = Sessions::default();
        for token in ["used", "idle"] {
            sessions.begin(0, token, Credentials::new("ann", "secret"));
        }
        assert_eq!(user(&mut sessions, 0, "other"), None);
        for now_ms in (0..SESSION_MS).step_by(SESSION_IDLE_MS as usize - 1) {
            assert_eq!(user(&mut sessions, now_ms, "used").as_deref(), Some("ann"));
            if now_ms >= SESSION_IDLE_MS {
                assert_eq!(user(&mut sessions, now_ms, "idle"), None);
            }
        }
        assert_eq!(user(&mut sessions, SESSION_MS, "used"), None);
    }

    #[test]
    fn many_sessions_of_one_user_do_not_end_those_of_another() {
        let mut sessions = Sessions::default();
        sessions.begin(0, "first", Credentials::new("ann", "secret"));
        for n in 1..1_000 {
            sessions.begin(n, &n.to_string(), Credentials::new("bob", "secret"));
        }
        assert_eq!(sessions.0.len(), SESSIONS_MAX);
        let lasts = ["first", "1", "999"].map(|token| user(&mut sessions, 1_000, token).is_some());
        assert_eq!(lasts, [true, false, true]);
    }

    #[test]
    fn wrong_passwords_slow_their_address_down() {
        let (mut attempts, one) = (Attempts::default(), IpAddr::from([10, 0, 0, 1]));
        for _ in 0..ATTEMPTS_MAX {
            // A right one in between neither counts nor clears the others.
            attempts.begin(0, one).unwrap();
            attempts.succeed(one);
            attempts.begin(0, one).unwrap();
        }
        assert_eq!(attempts.begin(1_000, one), Err(ATTEMPT_MS - 1_000));
        assert_eq!(attempts.begin(1_000, [10, 0, 0, 2].into()), Ok(()));
        assert_eq!(attempts.begin(ATTEMPT_MS, one), Ok(()));
        assert_eq!(attempts.begin(ATTEMPT_MS, one), Err(ATTEMPT_MS));
    }

    #[test]
    fn many_addresses_share_one_allowance() {
        let mut attempts = Attempts::default();
        let tried =
            (0..5_000).filter(|n| attempts.begin(0, Ipv4Addr::from_bits(*n).into()).is_ok());
        assert_eq!(tried.count(), ADDRESSES_MAX + ATTEMPTS_MAX as usize);
        assert_eq!(attempts.0.len(), ADDRESSES_MAX + 1);
    }
}
