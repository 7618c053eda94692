//! Tracks clients' reads and delivers invalidations.

use crate::clients::buffers::cut_off;
use crate::clients::memory;
use crate::clients::memory::client_bytes_max;
use crate::clients::replies::on_reply;
use crate::conn::{Conn, Parked};
use crate::handlers::notifier;
use crate::host::{HasSessions, SessionHost};
use crate::notify::Notifier;
use crate::notify::feed;
use crate::notify::tracking::{
    ASK_AGAIN_MS, CONFIRM_MS, ClientTracking, PendingConfirmation, TargetOwner, Tracking,
};
use quorate_base::Millis;
use quorate_base::ids::NodeId;
use quorate_data::command::{Trait, flag};
use quorate_data::database;
use quorate_data::watchers::Changes;
use quorate_node_context::call::keys_of;
use quorate_node_context::command::Command;
use quorate_node_context::stack::Stack;
use quorate_protocol::ids::{ConnId, NO_CONN, ReplyId, WorkerId};
use quorate_protocol::message::{
    Forget, Message, Question, TrackingMode, TrackingOptions, UnnamedReads,
};
use quorate_protocol::peer::Address;
use quorate_protocol::peer::feed::Item;
use quorate_protocol::peer::inquiry::{InquiryMessage, TARGET_LEFT};
use quorate_protocol::peer::message::PeerMessage;
use quorate_protocol::request::Args;
use quorate_resp::{Proto, Reply};
use std::collections::BTreeMap;
use std::collections::BTreeSet;

// --- what clients read -------------------------------------------------------------------

/// Tracks the keys that a command reads, if the client caches them.
pub(crate) fn note_reads(
    worker: &mut Stack<impl SessionHost>,
    conn: &mut Conn,
    command: Command,
    args: &[&[u8]],
) {
    let Some(tracking) = &mut conn.tracking else { return };
    let remembers = tracking.remembers();
    // `CLIENT CACHING` before MULTI covers the whole transaction.
    let goes_on = command.has(Trait::KeepsCaching);
    tracking.is_marked &= goes_on;
    if !remembers || goes_on {
        return;
    }
    remember(worker, conn, command, args);
    if command.is(flag::EXECUTES_QUEUED) {
        for (command, args) in conn.multi.iter().flat_map(|multi| &multi.queued) {
            remember(worker, conn, *command, &args.slices());
        }
    }
}

/// Tracks the reads of a queued command that follows `CLIENT TRACKING` or `CLIENT CACHING`.
pub(crate) fn note_queued_read(
    worker: &mut Stack<impl SessionHost>,
    conn: &Conn,
    command: Command,
    args: &[&[u8]],
) {
    if conn.tracking.as_ref().is_some_and(|tracking| tracking.remembers()) {
        remember(worker, conn, command, args);
    }
}

fn remember(worker: &mut Stack<impl SessionHost>, conn: &Conn, command: Command, args: &[&[u8]]) {
    if command.is(flag::SCRIPT) {
        worker.sessions.notifications.tracking.script_callers.insert(conn.id, conn.user.clone());
    }
    let keys = keys_read(command, args);
    if !keys.is_empty() {
        evict_tracked_keys(worker, conn.id, keys.len());
        keys.into_iter()
            .for_each(|key| worker.sessions.notifications.tracking.add_reader(key, conn.id));
    }
}

/// Reports a script's undeclared reads to all listeners, ahead of any later change.
pub fn report_unnamed_reads(worker: &mut Stack<impl HasSessions>, reads: &UnnamedReads) {
    if reads.keys.is_empty() {
        return;
    }
    for &(node, worker_id) in worker.sessions.notifications.tracking.elsewhere.keys() {
        let message = PeerMessage::UnnamedReads(reads.clone());
        worker.cx.links.post_in_order(node, Address::Worker(worker_id), message);
    }
    for worker_id in worker.sessions.notifications.tracking.here.clone() {
        if worker_id == worker.cx.id {
            on_unnamed_reads(worker, reads.clone());
        } else {
            worker.cx.turn.send(worker_id, Message::UnnamedReads(reads.clone()));
        }
    }
}

/// The report does not say whose script it was, so it counts for every client that calls scripts.
pub fn on_unnamed_reads(
    worker: &mut Stack<impl HasSessions>,
    UnnamedReads { keys, may_be_stale }: UnnamedReads,
) {
    for (conn, user) in worker.sessions.notifications.tracking.script_callers.clone() {
        let Some(user) = worker.cx.functions.known.definitions.users.get(&user).cloned() else {
            continue;
        };
        let rights = worker.cx.functions.rights_of(&worker.cx.commands, &user);
        let readable = keys.iter().filter(|key| rights.may_read(database::name(key)));
        let readable: Vec<Vec<u8>> = readable.cloned().collect();
        if !may_be_stale {
            readable
                .into_iter()
                .for_each(|key| worker.sessions.notifications.tracking.add_reader(key, conn));
        } else if !readable.is_empty() {
            worker.sessions.notifications.tracking.late.push((conn, Forget::Keys(readable)));
        }
    }
}

/// Evicts random keys so that `more` fit into the tracking table.
fn evict_tracked_keys(worker: &mut Stack<impl SessionHost>, executing: ConnId, more: usize) {
    // Each worker has its part of the table.
    let max = worker.cx.settings.tracking_table_max_keys.div_ceil(worker.cx.config.workers.into());
    if max == 0 {
        return;
    }
    for _ in max..worker.sessions.notifications.tracking.keys.len() + more {
        let from = worker.cx.turn.prng.next_u64().to_le_bytes();
        let next = worker.sessions.notifications.tracking.keys.range(from.to_vec()..).next();
        let key = next.or_else(|| worker.sessions.notifications.tracking.keys.first_key_value());
        let Some(key) = key.map(|(key, _)| key.clone()) else { return };
        forget_key(worker, key, None, Some(executing));
    }
}

// --- what changes ------------------------------------------------------------------------

/// Reports committed changes to all listeners.
pub(crate) fn send_changes(worker: &mut Stack<impl SessionHost>, changes: Changes) {
    let links = &worker.cx.links;
    worker
        .sessions
        .notifications
        .tracking
        .elsewhere
        .retain(|(node, _), link| links.session(*node) == Some(*link));
    for (node, worker_id) in
        worker.sessions.notifications.tracking.elsewhere.keys().copied().collect::<Vec<_>>()
    {
        notifier(worker).send_changes_to(node, worker_id, &changes);
    }
    let this = worker.cx.id;
    for worker_id in worker
        .sessions
        .notifications
        .tracking
        .here
        .clone()
        .into_iter()
        .filter(|worker_id| *worker_id != this)
    {
        worker.cx.turn.send(worker_id, Message::Changed(changes.clone()));
    }
    if worker.sessions.notifications.tracking.here.contains(&this) {
        on_changes(worker, changes);
    }
}

/// Invalidates changed keys for this worker's clients.
pub fn on_changes(worker: &mut Stack<impl SessionHost>, changes: Changes) {
    if changes.all {
        return forget_all(worker);
    }
    let node = worker.cx.links.node;
    let own = changes.own.into_iter();
    let own = own.map(|((by, client), key)| (key, (by == node).then_some(client)));
    // Each key, with the `NOLOOP` client to skip.
    let keys: BTreeSet<(Vec<u8>, Option<ConnId>)> =
        changes.keys.into_iter().map(|key| (key, None)).chain(own).collect();
    let clients = worker
        .sessions
        .notifications
        .tracking
        .trackers
        .iter()
        .filter_map(|id| worker.sessions.clients.connected.get(id));
    let messages: Vec<_> = clients.flat_map(|it| broadcasts(&it.conn, &keys)).collect();
    for (id, keys) in messages {
        send_invalidation(worker, id, Forget::Keys(keys));
    }
    keys.into_iter().for_each(|(key, author)| forget_key(worker, key, author, None));
}

/// Invalidates a key for all readers but `author`. While a client is `executing`, invalidations
/// are deferred until after its replies.
fn forget_key(
    worker: &mut Stack<impl SessionHost>,
    key: Vec<u8>,
    author: Option<ConnId>,
    executing: Option<ConnId>,
) {
    let Some(mut readers) = worker.sessions.notifications.tracking.keys.remove(&key) else {
        return;
    };
    worker.sessions.notifications.tracking.key_bytes -= memory::cost(&key, 1);
    // A client that has switched to `BCAST` has got the key with its prefix.
    readers.retain(|id| !worker.sessions.notifications.tracking.broadcasts.contains_key(id));
    for id in readers.iter().filter(|id| Some(**id) != author) {
        let what = Forget::Keys(vec![key.clone()]);
        match executing {
            // Not every client is in the map now.
            Some(_) => worker.sessions.notifications.tracking.late.push((*id, what)),
            None => send_invalidation(worker, *id, what),
        }
    }
    readers.retain(|id| {
        Some(*id) == author || Some(*id) != executing && notifier(worker).may_read_later(*id)
    });
    if !readers.is_empty() {
        worker.sessions.notifications.tracking.key_bytes += memory::cost(&key, 1);
        worker.sessions.notifications.tracking.keys.insert(key, readers);
    }
}

/// Invalidates all keys, because changes may have been missed.
pub(crate) fn forget_all(worker: &mut Stack<impl SessionHost>) {
    let mut keys = std::mem::take(&mut worker.sessions.notifications.tracking.keys);
    keys.retain(|_, readers| {
        readers.retain(|id| notifier(worker).may_read_later(*id));
        !readers.is_empty()
    });
    worker.sessions.notifications.tracking.key_bytes =
        keys.keys().map(|key| memory::cost(key, 1)).sum();
    worker.sessions.notifications.tracking.keys = keys;
    let new: BTreeSet<ConnId> =
        worker.sessions.notifications.tracking.waiting.iter().map(|(id, ..)| *id).collect();
    for id in worker
        .sessions
        .notifications
        .tracking
        .trackers
        .difference(&new)
        .copied()
        .collect::<Vec<_>>()
    {
        send_invalidation(worker, id, Forget::All);
    }
}

fn send_invalidation(worker: &mut Stack<impl SessionHost>, id: ConnId, what: Forget) {
    let Some(client) = worker.sessions.clients.connected.get_mut(&id) else {
        if worker.sessions.notifications.tracking.trackers.contains(&id) {
            worker.sessions.notifications.tracking.late.push((id, what));
        }
        return;
    };
    let conn = &mut client.conn;
    let Some(tracking) = &conn.tracking else { return };
    if tracking.options.redirect > NO_CONN {
        let to = tracking.options.redirect;
        return match tracking.target_owner {
            TargetOwner::Worker(worker_id) => {
                pass_on(worker, worker_id, to, (worker.cx.id, id), what);
            }
            TargetOwner::Node(_) => feed::publish(worker, || Item::Invalidation(to, what)),
        };
    }
    if conn.is_blocking() && worker.cx.turn.replies.iter().any(|it| it.0.client() == Some(id)) {
        // Its reply has arrived first, and goes first.
        return worker.sessions.notifications.tracking.late.push((id, what));
    }
    if conn.proto == Proto::Resp3 {
        // Pushes come whether or not it reads, so pausing its commands does not bound them.
        if conn.unsent + conn.output.len() > client_bytes_max(&worker.cx.config.budget) {
            return cut_off(worker, id, "that exceeds the limit for a tracking client");
        }
        write_behind(conn, |reply| {
            reply.push(2);
            reply.bulk(b"invalidate");
            write_keys(reply, &what);
        });
        worker.sessions.clients.activate(id);
    }
}

fn pass_on(
    worker: &mut Stack<impl SessionHost>,
    worker_id: WorkerId,
    to: ConnId,
    of: (WorkerId, ConnId),
    what: Forget,
) {
    if worker_id == worker.cx.id {
        send_redirected_invalidation(worker, to, of, &what);
    } else {
        worker.cx.turn.send(worker_id, Message::Invalidated { to, of, what });
    }
}

/// Sends an invalidation from another node to its target, if that is a client of this worker.
pub fn on_redirected(worker: &mut Stack<impl SessionHost>, to: ConnId, what: &Forget) {
    send_redirected_invalidation(worker, to, (worker.cx.id, NO_CONN), what);
}

/// Sends an invalidation for client `of` to its `REDIRECT` target `to`.
pub fn send_redirected_invalidation(
    worker: &mut Stack<impl SessionHost>,
    to: ConnId,
    of: (WorkerId, ConnId),
    what: &Forget,
) {
    let Some(client) = worker.sessions.clients.connected.get_mut(&to) else {
        return if of.0 == worker.cx.id {
            notifier(worker).on_redirect_gone(of.1);
        } else {
            worker.cx.turn.send(of.0, Message::RedirectGone(of.1));
        };
    };
    let conn = &mut client.conn;
    if conn.is_subscriber_full() {
        return cut_off(worker, to, "that exceeds the limit for a subscriber");
    }
    let is_subscriber = conn.subscription_count() > 0;
    match conn.proto {
        Proto::Resp3 => write_behind(conn, |reply| {
            reply.push(2);
            reply.bulk(b"invalidate");
            write_keys(reply, what);
        }),
        Proto::Resp2 if is_subscriber => write_behind(conn, |reply| {
            reply.array(3);
            reply.bulk(b"message");
            reply.bulk(b"__redis__:invalidate");
            write_keys(reply, what);
        }),
        Proto::Resp2 => return,
    }
    worker.sessions.clients.activate(to);
}

/// Trims the table and sends the deferred invalidations.
pub fn send_deferred_invalidations(worker: &mut Stack<impl SessionHost>) {
    if std::mem::take(&mut worker.sessions.notifications.tracking.has_grown) {
        trim_tracking(worker);
    }
    for (id, what) in std::mem::take(&mut worker.sessions.notifications.tracking.late) {
        send_invalidation(worker, id, what);
    }
}

// --- who listens -------------------------------------------------------------------------

/// Handles the confirmation of worker `by`, one of `of` workers at node `from`.
pub fn on_tracked(
    worker: &mut Stack<impl SessionHost>,
    from: NodeId,
    ticket: u64,
    by: WorkerId,
    of: WorkerId,
) {
    let Some(unconfirmed) = worker.sessions.notifications.tracking.unconfirmed.get_mut(&from)
    else {
        return;
    };
    if unconfirmed.ticket != ticket {
        return;
    }
    unconfirmed.confirmed.insert(by);
    if unconfirmed.confirmed.len() < usize::from(of) {
        return;
    }
    worker.sessions.notifications.tracking.unconfirmed.remove(&from);
    // Earlier changes at that node went unreported.
    forget_all(worker);
    answer_confirmed(worker);
}

fn answer_confirmed(worker: &mut Stack<impl SessionHost>) {
    let (now, is_complete) =
        (worker.cx.turn.now.mono, worker.sessions.notifications.tracking.unconfirmed.is_empty());
    let is_over = |waits: &mut (ConnId, ReplyId, Millis)| is_complete || waits.2 <= now;
    let over: Vec<_> =
        worker.sessions.notifications.tracking.waiting.extract_if(.., is_over).collect();
    for (conn, reply_id, _) in over {
        on_reply(worker, conn, reply_id, b"+OK\r\n".to_vec());
    }
}

/// Updates tracking when a link goes up or down.
pub fn track_link(worker: &mut Stack<impl SessionHost>, node: NodeId, is_up: bool) {
    if !is_up {
        // That node may have tracked keys for them.
        for target in worker.sessions.clients.ids(|conn| conn.is_remote_target) {
            on_redirected(worker, target, &Forget::All);
        }
    }
    if worker.sessions.notifications.tracking.trackers.is_empty() {
        return;
    }
    if is_up {
        notifier(worker).request_changes(node);
    } else {
        worker.sessions.notifications.tracking.unconfirmed.remove(&node);
        forget_all(worker);
        notifier(worker).break_redirects(node, None);
        answer_confirmed(worker);
    }
}

pub fn tick_tracking(worker: &mut Stack<impl SessionHost>) {
    let now = worker.cx.turn.now.mono;
    let unconfirmed = worker
        .sessions
        .notifications
        .tracking
        .unconfirmed
        .iter()
        .filter(|(_, unconfirmed)| unconfirmed.again <= now);
    for node in unconfirmed.map(|(node, _)| *node).collect::<Vec<_>>() {
        notifier(worker).request_changes(node);
    }
    answer_confirmed(worker);
}

/// Evicts keys until the table is within its bounds, which a single command can exceed.
fn trim_tracking(worker: &mut Stack<impl SessionHost>) {
    let keys_max =
        worker.cx.settings.tracking_table_max_keys.div_ceil(worker.cx.config.workers.into());
    let keys_max = if keys_max == 0 { usize::MAX } else { keys_max };
    let bytes_max =
        client_bytes_max(&worker.cx.config.budget) / usize::from(worker.cx.config.workers);
    let (mut count, mut bytes) = (
        worker.sessions.notifications.tracking.keys.len(),
        worker.sessions.notifications.tracking.key_bytes,
    );
    let mut excess = Vec::new();
    for key in worker.sessions.notifications.tracking.keys.keys() {
        if count <= keys_max && bytes <= bytes_max {
            break;
        }
        (count, bytes) = (count - 1, bytes - memory::cost(key, 1));
        excess.push(key.clone());
    }
    excess.into_iter().for_each(|key| forget_key(worker, key, None, None));
}

impl Notifier<'_> {
    // --- what changes ------------------------------------------------------------------------

    fn send_changes_to(&mut self, node: NodeId, worker: WorkerId, changes: &Changes) {
        let (mut keys, mut own) = (changes.keys.clone(), Vec::new());
        for ((by, client), key) in &changes.own {
            if *by == node {
                own.push((*client, key.clone()));
            } else {
                keys.push(key.clone());
            }
        }
        let changed = PeerMessage::Changed { all: changes.all, keys };
        let changed = (changes.all || own.len() < changes.len()).then_some(changed);
        let own = (!own.is_empty()).then_some(PeerMessage::ChangedOwn(own));
        for message in changed.into_iter().chain(own) {
            self.links.post_in_order(node, Address::Worker(worker), message);
        }
    }

    /// Whether a pending command of the client may still read and reply after an invalidation
    /// queued now.
    fn may_read_later(&self, id: ConnId) -> bool {
        let is_known = self.notifications.tracking.trackers.contains(&id);
        // One that is not in the map is executing something.
        is_known
            && self.clients.connected.get(&id).is_none_or(|client| client.conn.parked.is_some())
    }

    /// Tells the other nodes that a target of their clients has left.
    pub(crate) fn announce_departure(&mut self, target: ConnId) {
        for node in Vec::from_iter(self.links.reachable()) {
            let words = Args::new(&[TARGET_LEFT, &target.0.to_le_bytes()]);
            let message = InquiryMessage::Ask { ticket: 0, worker: self.id, words };
            self.links.post_in_order(node, Address::Worker(0), PeerMessage::Inquiry(message));
        }
    }

    /// Tells the clients that redirect to `target` at `node`, or to any client there, that it is gone.
    pub fn break_redirects(&mut self, node: NodeId, target: Option<ConnId>) {
        let is_cut_off = |it: &ClientTracking| {
            it.target_owner == TargetOwner::Node(node)
                && target.is_none_or(|id| id == it.options.redirect)
        };
        for id in self.clients.ids(|conn| conn.tracking.as_deref().is_some_and(is_cut_off)) {
            self.on_redirect_gone(id);
        }
    }

    /// Handles the disconnection of a client's `REDIRECT` target.
    pub fn on_redirect_gone(&mut self, id: ConnId) {
        let Some(client) = self.clients.connected.get_mut(&id) else { return };
        let conn = &mut client.conn;
        let Some(tracking) = &mut conn.tracking else { return };
        let gone = tracking.options.redirect;
        tracking.is_broken = true;
        if conn.proto == Proto::Resp3 {
            write_behind(conn, |reply| {
                reply.push(2);
                reply.bulk(b"tracking-redir-broken");
                reply.int(gone.0 as i64);
            });
            self.clients.activate(id);
        }
    }

    // --- who listens -------------------------------------------------------------------------

    /// Enables tracking once all local workers know of it. `target_owner` owns the `REDIRECT`
    /// target.
    pub fn begin_tracking(
        &mut self,
        conn: &mut Conn,
        options: TrackingOptions,
        target_owner: TargetOwner,
    ) {
        let (is_broken, is_marked) = (false, false);
        let tracking = ClientTracking { options, target_owner, is_broken, is_marked };
        conn.tracking = Some(Box::new(tracking));
        self.notifications.tracking.trackers.insert(conn.id);
        let unconfirmed = self.notifications.tracking.unconfirmed.len();
        if self.notifications.tracking.trackers.len() == 1 {
            self.links
                .reachable()
                .collect::<Vec<_>>()
                .into_iter()
                .for_each(|n| self.request_changes(n));
        }
        if self.notifications.tracking.unconfirmed.is_empty() && unconfirmed == 0 || conn.in_exec {
            return conn.reply().ok();
        }
        let reply_id = conn.output.reserve(0);
        conn.parked = Some(Parked::Soon(reply_id));
        self.notifications.tracking.waiting.push((
            conn.id,
            reply_id,
            self.turn.now.mono + CONFIRM_MS,
        ));
    }

    /// Disables tracking for a connection.
    pub fn end_tracking(&mut self, conn: &mut Conn) {
        let Some(ended) = conn.tracking.take() else { return };
        self.notifications.tracking.trackers.remove(&conn.id);
        self.notifications.tracking.script_callers.remove(&conn.id);
        conn.memory.prefixes = 0;
        self.notifications.tracking.waiting.retain(|(id, ..)| *id != conn.id);
        if ended.options.no_loop
            || ended.options.mode == TrackingMode::Broadcast
            || self.notifications.tracking.trackers.is_empty()
        {
            self.announce_tracking(conn);
        }
        if !self.notifications.tracking.trackers.is_empty() {
            return;
        }
        self.notifications.tracking.keys.clear();
        self.notifications.tracking.key_bytes = 0;
        self.notifications.tracking.unconfirmed.clear();
        for node in self.links.reachable().collect::<Vec<_>>() {
            let message = PeerMessage::Track { ticket: 0, worker: self.id };
            self.links.post_in_order(node, Address::Worker(0), message);
        }
    }

    /// Broadcasts the client's options, and whether this worker is still a listener, to the local
    /// workers.
    pub fn announce_tracking(&mut self, conn: &Conn) {
        let (worker, client) = (self.id, conn.id);
        let options = conn.tracking.as_ref().map(|tracking| tracking.options.clone());
        let others =
            (!self.notifications.tracking.trackers.is_empty()).then(TrackingOptions::default);
        let options = options.or(others);
        self.listen_here(worker, client, options.as_ref());
        self.turn.broadcast_question(self.topology, &Question::Track { worker, client, options });
    }

    /// Registers a local worker as a listener, or removes it if `options` is `None`.
    pub fn listen_here(
        &mut self,
        worker: WorkerId,
        client: ConnId,
        options: Option<&TrackingOptions>,
    ) {
        if options.is_some() {
            self.notifications.tracking.here.insert(worker);
        } else {
            self.notifications.tracking.here.remove(&worker);
        }
        if options.is_some_and(|options| options.no_loop) {
            self.notifications.tracking.noloop.insert(client);
        } else {
            self.notifications.tracking.noloop.remove(&client);
        }
        let broadcasts = &mut self.notifications.tracking.broadcasts;
        match options.filter(|options| options.mode == TrackingMode::Broadcast) {
            Some(options) => broadcasts.insert(client, options.prefixes.clone()),
            None => broadcasts.remove(&client),
        };
        self.follow_listeners();
    }

    fn follow_listeners(&mut self) {
        let on = self.notifications.tracking.has_listeners();
        if on != self.shards.db.follows_changes() {
            self.shards.db.follow_changes(on);
        }
    }

    /// Asks another node to report its changes.
    fn request_changes(&mut self, node: NodeId) {
        self.notifications.tracking.last_ticket += 1;
        let ticket = self.notifications.tracking.last_ticket;
        let again = self.turn.now.mono + ASK_AGAIN_MS;
        self.notifications
            .tracking
            .unconfirmed
            .insert(node, PendingConfirmation { ticket, confirmed: BTreeSet::new(), again });
        let message = PeerMessage::Track { ticket, worker: self.id };
        self.links.post_in_order(node, Address::Worker(0), message);
    }

    /// Registers a remote listener, or removes it if `ticket` is 0.
    pub fn on_track(&mut self, from: NodeId, worker: WorkerId, ticket: u64) {
        if self.id == 0 {
            for other in 1..self.config.workers {
                self.turn.send(other, Message::Track { from, worker, ticket });
            }
        }
        let listener = (from, worker);
        match self.links.session(from) {
            Some(link) if ticket > 0 => {
                self.notifications.tracking.elsewhere.insert(listener, link);
                let (by, of) = (self.id, self.config.workers);
                let message = PeerMessage::Tracked { ticket, by, of };
                self.links.post_in_order(from, Address::Worker(worker), message);
            }
            // The listener registers again when the link is up.
            _ => drop(self.notifications.tracking.elsewhere.remove(&listener)),
        }
        self.follow_listeners();
    }
}

/// Keeps a client from caching the reply to a command whose reads were not tracked.
pub(crate) fn invalidate_after_reply(
    table: &mut Tracking,
    conn: &Conn,
    command: Command,
    args: &[&[u8]],
) {
    let is_caching = conn.tracking.as_ref().is_some_and(|tracking| {
        tracking.remembers() || tracking.options.mode == TrackingMode::Broadcast
    });
    let keys = keys_read(command, args);
    if is_caching && !keys.is_empty() {
        table.late.push((conn.id, Forget::Keys(keys)));
    }
}

/// Whether the commands after this one in a transaction may be tracked though those before it are not.
pub(crate) fn changes_tracking(command: Command) -> bool {
    command.has(Trait::ChangesTracking)
}

/// The keys whose values a client may cache after this command.
fn keys_read(command: Command, args: &[&[u8]]) -> Vec<Vec<u8>> {
    match command {
        Command::Data(spec) if spec.flags & (flag::READONLY | flag::SCRIPT) != 0 => {
            keys_of(spec, args)
        }
        _ => Vec::new(),
    }
}

/// Returns the changed keys that match each prefix of a `BCAST` client.
fn broadcasts(
    conn: &Conn,
    changed: &BTreeSet<(Vec<u8>, Option<ConnId>)>,
) -> Vec<(ConnId, Vec<Vec<u8>>)> {
    let options = conn.tracking.as_ref().map(|it| &it.options);
    let Some(options) = options.filter(|it| it.mode == TrackingMode::Broadcast) else {
        return Vec::new();
    };
    let mut by_prefix = BTreeMap::<_, BTreeSet<_>>::new();
    for (key, _) in changed.iter().filter(|(_, author)| *author != Some(conn.id)) {
        // The prefixes are sorted, and overlap only if the first is empty.
        let name = database::name(key);
        let before = &options.prefixes[..options.prefixes.partition_point(|it| &it[..] <= name)];
        for prefix in
            before.first().into_iter().chain(before.last()).filter(|it| name.starts_with(it))
        {
            by_prefix.entry(prefix).or_default().insert(key.clone());
        }
    }
    by_prefix.into_values().map(|keys| (conn.id, Vec::from_iter(keys))).collect()
}

/// Queues a push behind all pending replies. A blocked client also gets it immediately.
fn write_behind(conn: &mut Conn, write: impl Fn(&mut Reply<'_>)) {
    let proto = conn.proto;
    if let Some(Parked::Reply(reply_id)) = conn.parked {
        conn.output.push(Some(reply_id), &[], |out| write(&mut Reply::new(out, proto)));
    }
    write(&mut Reply::new(conn.output.buffer(), proto));
}

fn write_keys(reply: &mut Reply<'_>, what: &Forget) {
    match what {
        Forget::All => reply.null(),
        Forget::Keys(keys) => {
            reply.array(keys.len());
            // As in Redis, invalidations do not name the database.
            keys.iter().for_each(|key| reply.bulk(database::name(key)));
        }
    }
}
