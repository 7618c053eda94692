//! `QUORATE`: what this server has and Redis has not.

use super::{ServerSpec, command, container, help, run_sub};
use crate::clients::conn::Conn;
use crate::protocol::message::Question;
use crate::replication::replica::ReplicaView;
use crate::worker::Worker;
use quorate_data::command::flag;
use quorate_data::parse::is_word;

/// The command.
pub(crate) const COMMANDS: &[ServerSpec] = &[QUORATE];

const QUORATE: ServerSpec =
    container("quorate", SUBS, |worker, conn, args| run_sub(worker, conn, &QUORATE, args))
        .with(flag::NO_MULTI_IN_CLUSTER)
        .doc("", "What this server has and Redis has not.");

const ANY: u32 = flag::NOSCRIPT | flag::LOADING | flag::STALE;

/// Others answer it, later.
const LATER: u32 = ANY | flag::NO_MULTI;

const ADMIN: u32 = LATER | flag::ADMIN;

const SUBS: &[ServerSpec] = &[
    command("after", -3, LATER, super::eventual::after)
        .categories(&["connection"])
        .doc("token [timeout]", "Waits until this node serves all that another one had shown."),
    command("archive", -3, ADMIN, super::archive::archive)
        .doc("action [arg...]", "Hands tables and logs to an archiver, which makes backups."),
    command("cluster", -3, ADMIN, cluster)
        .doc("action [arg...]", "Makes a cluster, and explains what it does."),
    command("conflicts", 3, ADMIN, super::eventual::conflicts)
        .doc("space", "Lists the last values of an eventual space that lost to others."),
    CROSSSLOT,
    HELP,
    command("node", 4, ADMIN, super::membership::node)
        .doc("DRAIN|UNDRAIN|REMOVE|FORGET node", "Empties or removes a node."),
    command("outcome", 3, LATER, |worker, conn, args| worker.ask_outcome(conn, args[2]))
        .categories(&["connection"])
        .doc("id", "Tells what became of a command that was answered UNKNOWN."),
    command("recover", -3, ADMIN, super::membership::recover)
        .doc("action [arg...]", "Goes on without copies that are lost."),
    command("seen", 2, LATER, Worker::make_token)
        .categories(&["connection"])
        .doc("", "Returns a token for what this connection has seen of eventual spaces."),
    command("shards", 2, ANY, |worker, conn, _| worker.ask(conn, &Question::Replicas))
        .doc("", "Describes each replica of this node in a line."),
    command("space", -3, ADMIN, super::spaces::space)
        .doc("action [arg...]", "Manages the spaces of keys."),
    command("status", 2, ANY | flag::IN_PAUSE, |worker, conn, _| {
        worker.ask(conn, &Question::Status);
    })
    .doc("", "Tells all that this node knows."),
];

/// `QUORATE CLUSTER action …`.
fn cluster(worker: &mut Worker, conn: &mut Conn, args: &[&[u8]]) {
    if is_word(args[2], "rotate-ca") {
        super::rotate_ca::rotate_ca(worker, conn, args);
    } else {
        super::membership::cluster(worker, conn, args);
    }
}

const CROSSSLOT: ServerSpec = command("crossslot", 3, ANY, cross_slot)
    .categories(&["connection"])
    .doc("ALLOW|REFUSE", "Takes commands with keys of several slots, or not.");

/// `QUORATE CROSSSLOT REFUSE|ALLOW`.
fn cross_slot(_: &mut Worker, conn: &mut Conn, args: &[&[u8]]) {
    conn.one_slot = match args[2] {
        word if is_word(word, "refuse") => true,
        word if is_word(word, "allow") => false,
        _ => return conn.error("ERR Say REFUSE or ALLOW"),
    };
    conn.reply().ok();
}

const HELP: ServerSpec = command("help", 2, ANY, show_help)
    .categories(&["connection"])
    .doc("", "Describes the subcommands.");

fn show_help(_: &mut Worker, conn: &mut Conn, _: &[&[u8]]) {
    let lines = [
        (
            "AFTER <token> [<milliseconds>]",
            "Waits until this node serves what a token of SEEN says.",
        ),
        (
            "ARCHIVE ABOUT | MOMENT <time> | LOG ... | TABLE ...",
            "What quorate backup copies; its answers are for programs.",
        ),
        ("CLUSTER EXPLAIN <shard>", "Why a shard is where it is, and what is to happen next."),
        ("CLUSTER INIT [NAME <name>]", "Makes a node that stands alone the first of a cluster."),
        (
            "CLUSTER ROTATE-CA [STATUS]",
            "Starts to replace the certificate authority, or reports the progress.",
        ),
        (
            "CLUSTER SET REPAIR-AFTER <seconds>",
            "How long a node may be out of reach before its replicas are replaced.",
        ),
        (
            "CLUSTER SET SHARD-SIZE|SHARD-LOAD <n>|DEFAULT|OFF",
            "When a shard is split: with more data, or more requests a second.",
        ),
        ("CLUSTER TOKEN [EXPIRES <seconds>]", "What newcomers show with --token to be let in."),
        ("CONFLICTS <space>", "The last values of an eventual space that lost to others."),
        (
            "CROSSSLOT REFUSE|ALLOW",
            "Whether this connection gets an error for keys in several slots, as in Redis Cluster.",
        ),
        ("NODE DRAIN|UNDRAIN|REMOVE <node>", "Empties a node, uses it again, or removes it."),
        ("NODE FORGET <node>", "Removes a node that is gone for good, with what it held."),
        ("OUTCOME <id>", "What became of a command that was answered UNKNOWN <id>."),
        (
            "RECOVER LIST|<shard> [ANEW] [FORCE]",
            "Has a shard go on without the majority that is lost; see quorate recover.",
        ),
        ("SEEN", "A token for what this connection has read and written in eventual spaces."),
        ("SHARDS", "This node's replicas: shard, leader, term, commit index, state."),
        (
            "SPACE LIST | SHOW <name> | CREATE <name> PREFIX <prefix> [<option> <value> ...]",
            "Which spaces there are; gives the keys with a prefix one of their own.",
        ),
        (
            "SPACE ALTER <name> <option> <value> ... | DROP <name> [KEEP [STRONG|EVENTUAL]|DELETE]",
            "Changes what a space promises; ends one.",
        ),
        ("STATUS", "What this node knows: itself, its peers, every shard, load, journal, memory."),
    ];
    help(&mut conn.reply(), "QUORATE", &lines);
}

impl Worker {
    /// One line for each replica at home with this worker.
    pub(super) fn replica_lines(&self) -> Vec<(u64, String)> {
        let line = |replica: ReplicaView| {
            let is_over = self.topology.cluster_map().is_some_and(|map| map.is_over(replica.shard));
            let state = match (replica.lost, replica.serving) {
                _ if is_over => "over",
                (true, _) => "catching-up",
                (false, false) => "rebuilding",
                (false, true) if replica.copy.is_some() => "copy",
                (false, true) if replica.leads => "leader",
                (false, true) => "follower",
            };
            let ReplicaView { shard, leader, term, commit, memory, .. } = replica;
            let leader = leader.unwrap_or(0);
            let line = format!(
                "shard={shard} leader={leader} term={term} commit={commit} applied={memory} \
                 state={state}"
            );
            (u64::from(shard), line)
        };
        self.replicas().into_iter().map(line).collect()
    }
}
