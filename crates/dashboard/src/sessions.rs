//! Login sessions and rate limits, both kept in one node's memory.

use quorate_base::Millis;
use quorate_cluster::users::Credentials;
use ring::digest::{SHA256, digest};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};

/// Dashboard sessions per node.
/// At the bound: the user with the most loses the least recently used.
const SESSIONS_MAX: usize = 256;

/// Idle time of a session.
/// At the bound: the user must log in again.
const SESSION_IDLE_MS: Millis = 60 * 60 * 1_000;

/// Lifetime of a session.
/// At the bound: the user must log in again.
const SESSION_MS: Millis = 12 * 60 * 60 * 1_000;

/// Consecutive failed logins per address.
/// At the bound: one attempt per `ATTEMPT_MS`; others get 429.
const ATTEMPTS_MAX: u64 = 5;

/// Time for one failed login to expire.
const ATTEMPT_MS: Millis = 10_000;

/// Addresses tracked for failed logins.
/// At the bound: further addresses share one allowance.
const ADDRESSES_MAX: usize = 1_024;

/// Sessions, keyed by token digest so that lookup timing reveals nothing about tokens.
#[derive(Default)]
pub struct Sessions(BTreeMap<Vec<u8>, Session>);

struct Session {
    credentials: Credentials,
    begun_ms: Millis,
    used_ms: Millis,
}

impl Sessions {
    /// Starts a session. `token` must be unguessable.
    pub fn begin(&mut self, now_ms: Millis, token: &str, credentials: Credentials) {
        self.0.retain(|_, session| session.lasts(now_ms));
        if self.0.len() >= SESSIONS_MAX {
            let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
            self.0.values().for_each(|it| *counts.entry(it.credentials.user()).or_default() += 1);
            let rank = |it: &Session| (counts[it.credentials.user()], now_ms - it.used_ms);
            let spare = self.0.iter().max_by_key(|(_, session)| rank(session));
            let spare = spare.map(|(key, _)| key.clone()).expect("the session table is full");
            self.0.remove(&spare);
        }
        self.0.insert(key(token), Session { credentials, begun_ms: now_ms, used_ms: now_ms });
    }

    /// Returns the credentials of an unexpired session. The caller must check that they are still
    /// valid.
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

/// When each address's failed logins will all have expired. `None` covers untracked addresses.
#[derive(Default)]
pub struct Attempts(BTreeMap<Option<IpAddr>, Millis>);

impl Attempts {
    /// Counts an attempt up front, so that concurrent attempts cannot exceed the limit. Fails with
    /// the time to wait.
    pub fn begin(&mut self, now_ms: Millis, from: IpAddr) -> Result<(), Millis> {
        self.0.retain(|_, until_ms| *until_ms > now_ms);
        let until_ms = self.0.entry(self.key(from)).or_insert(now_ms);
        match (*until_ms - now_ms).saturating_sub((ATTEMPTS_MAX - 1) * ATTEMPT_MS) {
            0 => *until_ms += ATTEMPT_MS,
            wait_ms => return Err(wait_ms),
        }
        Ok(())
    }

    /// Refunds a successful attempt. Earlier failures still count.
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
            // A successful login neither counts nor clears earlier failures.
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
