//! Permission checks and authentication.

use crate::clients::departure;
use crate::conn::Conn;
use crate::handlers::authenticator;
use crate::host::{HasSessions, SessionHost};
use quorate_cluster::config::Config;
use quorate_cluster::definitions::Definitions;
use quorate_cluster::ports::Port;
use quorate_cluster::users::{Admission, Credentials, DEFAULT, User};
use quorate_node_context::command::Commands;
use quorate_node_context::context::Context;
use quorate_node_context::functions::Functions;
use quorate_node_context::rights::{Access, Denied, check_access, check_access_inside, refusal};
use quorate_node_context::stack::Stack;
use std::sync::Arc;

/// Whether this is a loopback address, such as `127.0.0.1:50000`.
pub(crate) fn is_local(address: &str) -> bool {
    let host = match address.rsplit_once(':') {
        // An IPv6 address without a port.
        Some((front, _)) if front.contains(':') && !front.ends_with(']') => address,
        Some((host, _)) => host,
        None => address,
    };
    let host = host.trim_matches(['[', ']']);
    address.starts_with('/')
        || host == "::1"
        || host.trim_start_matches("::ffff:").starts_with("127.")
}

/// The reply to a client that protected mode keeps out.
pub(crate) const PROTECTED: &str = "DENIED Quorate is running in protected mode: the default user has no \
     password, so only clients on the node's own machine may connect. Set a password, with \
     --requirepass-file FILE, QUORATE_REQUIREPASS or, from that machine, CONFIG SET requirepass. \
     To let in anyone who can reach this port, start the node with --protected-mode no";

/// Lets in the clients that protected mode has kept logged out, after it is turned off.
pub fn admit_remote_clients(worker: &mut Stack<impl HasSessions>) {
    for client in worker.sessions.clients.connected.values_mut() {
        if matches!(client.conn.access, Access::LoggedOut) && !client.conn.logged_in {
            authenticator(&mut worker.cx).log_out(&mut client.conn);
        }
    }
}

/// Checks whether these credentials, or an anonymous client, may run `QUORATE STATUS`.
pub fn admission(
    worker: &mut Stack<impl HasSessions>,
    credentials: Option<&Credentials>,
) -> Admission {
    if worker.sessions.user_fetch.is_pending() {
        return Admission::Undecided;
    }
    let name = credentials.map_or(DEFAULT, |it| it.user.as_bytes());
    let accepts = |user: &&Arc<User>| {
        let knows_password = credentials.is_some_and(|it| user.digests.contains(&it.digest));
        user.enabled && (user.any_password || knows_password)
    };
    let found = worker.cx.functions.known.definitions.users.get(name).filter(accepts).cloned();
    let Some(user) = found else { return Admission::WrongPassword };
    if worker.cx.functions.rights_of(&worker.cx.commands, &user).allows("quorate|status") {
        Admission::Admitted
    } else {
        Admission::Forbidden
    }
}

/// Whether the client's rights allow the command in which it is blocked, if any.
fn may_keep_blocking(conn: &Conn) -> bool {
    let blocked = conn.last.zip(conn.blocking.as_ref()).filter(|_| conn.is_blocking());
    blocked
        .is_none_or(|(command, it)| check_access(&conn.access, command, &it.args.slices()).is_ok())
}

/// Withholds the pending replies to reads that the client may no longer make. They could show what is
/// written after the change.
fn deny_pending_reads(cx: &Context, conn: &mut Conn) {
    let is_deleted =
        conn.is_user_deleted || cx.functions.known.definitions.users.get(&conn.user).is_none();
    conn.pending_reads.deny(|command, args| {
        let denied = check_access_inside(&conn.access, command, args).err();
        let denied = denied.or_else(|| is_deleted.then(|| Denied::Command(command.name().into())));
        denied.map(|denied| refusal(&conn.user, &denied))
    });
}

/// Installs new users. Disconnects clients whose user was deleted, and blocked or subscribed
/// clients that have lost permission.
pub(crate) fn follow_users(worker: &mut Stack<impl SessionHost>, new: &Definitions) {
    let old = worker.cx.functions.known.definitions.clone();
    worker.cx.functions.known.definitions.users = Arc::clone(&new.users);
    if old.users == new.users && old.user_number(b"") == new.user_number(b"") {
        return;
    }
    worker.cx.functions.rights.clear();
    let mut ids: Vec<_> = worker.sessions.clients.connected.keys().copied().collect();
    ids.sort_unstable();
    for id in ids {
        let mut client = worker.sessions.clients.connected.remove(&id).expect("it was just seen");
        let conn = &mut client.conn;
        conn.is_user_deleted |= old.users.get(&conn.user).is_some()
            && old.user_number(&conn.user) != new.user_number(&conn.user);
        let stays = authenticator(&mut worker.cx).renew_access(conn) && may_keep_blocking(conn);
        deny_pending_reads(&worker.cx, conn);
        // A client that deleted its own user is logged out now, and closed after its reply.
        let awaits_reply =
            conn.parked.is_some() && conn.may_change_users() && conn.subscription_count() == 0;
        if !stays && awaits_reply {
            conn.access = Access::LoggedOut;
        }
        // The author of the change cannot wait for its own reply.
        let may_be_author = awaits_reply
            && conn.held.is_none()
            && conn.output.owed() <= 1
            && conn.local_commands.as_ref().is_none_or(|it| it.changes_users());
        let is_restricted = old.users.get(&conn.user) != new.users.get(&conn.user)
            && !matches!(conn.access, Access::Free);
        worker.sessions.clients.connected.insert(id, client);
        if !stays && !awaits_reply {
            departure::kill(worker, id);
        }
        if (is_restricted || !stays)
            && !may_be_author
            && !worker.sessions.waits.has_client(id)
            && let Some(conn) = worker.sessions.clients.conn(id)
        {
            worker.sessions.drains.add(
                conn,
                worker.cx.functions.known.version,
                worker.cx.turn.now.mono,
            );
        }
    }
}

/// Logs clients in and out.
pub struct Authenticator<'a> {
    pub(crate) config: &'a Config,
    pub(crate) commands: &'a Commands,
    pub(crate) functions: &'a mut Functions,
}

impl Authenticator<'_> {
    /// Gives a connection the rights of a user, if the password is right.
    pub fn log_in(&mut self, conn: &mut Conn, name: &[u8], password: &[u8]) -> bool {
        if conn.port == Port::Sentinel {
            // Without a password of its own it takes any, since some libraries send that of the data.
            let expected = self.config.about.sentinel_password.as_ref();
            let is_right =
                expected.is_none_or(|it| *it == quorate_cluster::users::digest(password));
            if is_right {
                conn.access = Access::Free;
            }
            return is_right;
        }
        let found = self.functions.known.definitions.users.get(name);
        let Some(user) = found.filter(|user| user.accepts(password)).cloned() else { return false };
        conn.access = self.functions.access_of(self.commands, &user);
        conn.user = user.name.clone();
        conn.staleness.user = user.stale;
        (conn.logged_in, conn.is_user_deleted) = (true, false);
        conn.pending_reads.forget_allowed();
        true
    }

    /// Whether a login on a data port would succeed.
    pub(crate) fn accepts(&self, name: &[u8], password: &[u8]) -> bool {
        self.functions.known.definitions.users.get(name).is_some_and(|user| user.accepts(password))
    }

    /// Whether protected mode keeps a client out that has not logged in.
    pub(crate) fn keeps_out(&self, conn: &Conn) -> bool {
        self.config.about.is_protected
            && !conn.is_trusted
            && !is_local(&conn.peer)
            && self.accepts(DEFAULT, b"")
    }

    /// Resets a connection to the default user, which may require a login.
    pub fn log_out(&mut self, conn: &mut Conn) {
        if conn.port == Port::Sentinel {
            let is_open = self.config.about.sentinel_password.is_none() && !self.keeps_out(conn);
            conn.access = if is_open { Access::Free } else { Access::LoggedOut };
            return;
        }
        (conn.logged_in, conn.is_user_deleted) = (false, false);
        let user = self.functions.known.definitions.users.get(DEFAULT).cloned();
        conn.staleness.user = user.as_ref().and_then(|user| user.stale);
        if conn.is_trusted || self.config.trust_local && is_local(&conn.peer) {
            (conn.user, conn.access) = (DEFAULT.to_vec(), Access::Free);
            return;
        }
        conn.user = DEFAULT.to_vec();
        let is_open = |user: &Arc<User>| user.enabled && user.any_password && !self.keeps_out(conn);
        conn.access = match user.filter(is_open) {
            Some(user) => self.functions.access_of(self.commands, &user),
            None => Access::LoggedOut,
        };
    }

    /// Refreshes a connection's permissions after the users change. Returns false if it must be
    /// closed.
    pub fn renew_access(&mut self, conn: &mut Conn) -> bool {
        if conn.port == Port::Sentinel {
            // Whether protected mode keeps it out depends on the users.
            if matches!(conn.access, Access::LoggedOut) {
                self.log_out(conn);
            }
            return true;
        }
        let before = conn.access.clone();
        if !conn.logged_in {
            self.log_out(conn);
        } else if conn.is_user_deleted {
            return false;
        } else if let Some(user) = self.functions.known.definitions.users.get(&conn.user).cloned() {
            conn.staleness.user = user.stale;
            conn.access = self.functions.access_of(self.commands, &user);
        } else {
            return false;
        }
        match &conn.access {
            Access::Free => true,
            // No user has changed. Subscriptions from before an `AUTH` stay.
            Access::Bound(rights) if matches!(&before, Access::Bound(old) if Arc::ptr_eq(old, rights)) => {
                true
            }
            Access::Bound(rights) => rights.allows_subscriptions(&conn.subscriptions),
            Access::LoggedOut => conn.subscription_count() == 0,
        }
    }
}
