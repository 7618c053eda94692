//! `QUORATE`: the commands that Redis does not have.

pub mod actions;

use crate::commands::ask::ask;
use crate::commands::{ServerSpec, byzantine, command, container, help, run_sub};
use crate::layers::WorkerState;
use quorate_cluster::SpaceKind;
use quorate_cluster::staleness::Setting;
use quorate_data::command::flag;
use quorate_data::parse::is_word;
use quorate_node_replica::log_outputs::replicas;
use quorate_node_replica::replication::replica::ReplicaView;
use quorate_node_replica::shards::shard::log_kind;
use quorate_node_session::byzantine::requests;
use quorate_node_session::conn::{Conn, Parked};
use quorate_node_session::routing::ask_outcome;
use quorate_node_session::tokens::handler::make_token;
use quorate_protocol::event::Effect;
use quorate_protocol::message::Question;

pub(crate) const COMMANDS: &[ServerSpec] = &[QUORATE];

pub(crate) const QUORATE: ServerSpec =
    container("quorate", SUBS, |worker, conn, args| run_sub(worker, conn, &QUORATE, args))
        .with(flag::NO_MULTI_IN_CLUSTER)
        .doc("", "Commands specific to Quorate.");

const ANY: u32 = flag::NOSCRIPT | flag::LOADING | flag::STALE;

/// Flags of subcommands that reply asynchronously.
const LATER: u32 = ANY | flag::NO_MULTI;

const ADMIN: u32 = LATER | flag::ADMIN;

const SUBS: &[ServerSpec] = &[
    command("after", -3, LATER, crate::commands::eventual::after).categories(&["connection"]).doc(
        "token [timeout]",
        "Waits until reads of eventual spaces on this node reflect a QUORATE SEEN token.",
    ),
    command("archive", -3, ADMIN, |_, conn, _| conn.error(crate::commands::archive::USAGE)).subs(actions::ARCHIVE).doc(
        "action [arg...]",
        "Serves tables and logs to the archiver (quorate backup); for internal use.",
    ),
    command("byzantine", -3, ADMIN, |_, conn, _| conn.error(byzantine::USAGE)).subs(actions::BYZANTINE).doc(
        "action [arg...]",
        "Makes this connection's FLUSHALL, KEYS and SCAN skip byzantine spaces, or manages them.",
    ),
    command("cluster", -3, ADMIN, |_, conn, _| conn.error(crate::commands::membership::CLUSTER_USAGE)).subs(actions::CLUSTER).doc(
        "action [arg...]",
        "Creates a cluster, issues join tokens, changes cluster \
             settings, explains shard placement or rotates the certificate authority.",
    ),
    command("conflicts", 3, ADMIN, crate::commands::eventual::conflicts).doc(
        "space",
        "Lists recent writes to an eventual space that lost a conflict or could not be merged.",
    ),
    CROSSSLOT,
    HELP,
    command("node", 4, ADMIN, |_, conn, _| conn.error(crate::commands::membership::NODE_USAGE)).subs(actions::NODE).doc(
        "DRAIN|UNDRAIN|REMOVE|FORGET node",
        "Drains a node, cancels a drain, or removes a node from the cluster.",
    ),
    command("outcome", 3, LATER, |worker, conn, args| ask_outcome(worker, conn, args[2]))
        .categories(&["connection"])
        .doc("id", "Reports whether a command that returned UNKNOWN was executed."),
    command("receipt", -3, LATER, requests::receipt).categories(&["connection"]).doc(
        "command [arg...]",
        "Executes a command in a byzantine space, and returns its reply with a signed receipt.",
    ),
    command("recover", -3, ADMIN, crate::commands::membership::recover).subs(actions::RECOVER).doc(
        "action [arg...]",
        "Restarts a shard that has permanently lost its quorum; may lose acknowledged writes.",
    ),
    command("relay", -3, ADMIN, crate::relay::command).doc(
        "node [arg...]",
        "Passes an administrative command to another node; for internal use.",
    ),
    command("residency", -3, ADMIN, |_, conn, _| conn.error(crate::commands::ledger::USAGE)).subs(actions::RESIDENCY).doc(
        "action [arg...]",
        "Reads the residency ledger, asks nodes for statements, or records a backup target.",
    ),
    command("seen", 2, LATER, make_token).categories(&["connection"]).doc(
        "",
        "Returns a token for QUORATE AFTER that covers this connection's reads and \
             writes in eventual spaces.",
    ),
    command("shards", 2, ANY, |worker, conn, _| ask(worker, conn, &Question::Replicas))
        .doc("", "Lists this node's replicas with their leader, term, commit index and state."),
    command("space", -3, ADMIN, |_, conn, _| conn.error(crate::commands::spaces::USAGE)).subs(actions::SPACE)
        .doc("action [arg...]", "Lists, shows, creates, alters or drops spaces."),
    STALE,
    command("status", -2, ANY | flag::IN_PAUSE, status)
        .doc("[CLUSTER]", "Reports this node's status: peers, shards, load, memory, journal and disk."),
];

/// `QUORATE STATUS [CLUSTER]`.
fn status(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    match args[2..] {
        [] => ask(worker, conn, &Question::Status),
        [word] if is_word(word, "cluster") && conn.in_exec => {
            conn.error("ERR QUORATE STATUS CLUSTER is not allowed inside a transaction");
        }
        [word] if is_word(word, "cluster") => {
            let reply_id = conn.output.reserve(0);
            conn.parked = Some(Parked::Reply(reply_id));
            worker.cx.turn.effects.push(Effect::Survey {
                conn: conn.id,
                reply_id,
                proto: conn.proto,
            });
        }
        _ => conn.error("ERR wrong number of arguments for 'quorate|status' command"),
    }
}

const CROSSSLOT: ServerSpec =
    command("crossslot", 3, ANY, cross_slot).categories(&["connection"]).doc(
        "ALLOW|REFUSE",
        "Allows or rejects commands whose keys span hash slots, for this connection.",
    );

/// `QUORATE CROSSSLOT REFUSE|ALLOW`.
fn cross_slot(_: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    conn.one_slot = match args[2] {
        word if is_word(word, "refuse") => true,
        word if is_word(word, "allow") => false,
        _ => return conn.error("ERR Expected REFUSE or ALLOW"),
    };
    conn.reply().ok();
}

const STALE: ServerSpec = command("stale", -2, ANY, stale)
    .categories(&["connection"])
    .doc("[milliseconds|OFF|DEFAULT]", "Sets or shows how stale this connection's reads may be.");

/// `QUORATE STALE [milliseconds|OFF|DEFAULT]`.
fn stale(_: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    conn.staleness.own = match args[2..] {
        [] => {
            let shown = match conn.staleness.setting() {
                Some(Setting::Within(ms)) => ms.to_string(),
                Some(Setting::Off) => "off".into(),
                None => "default".into(),
            };
            return conn.reply().bulk(shown.as_bytes());
        }
        [word] => match Setting::parse(word) {
            Ok(setting) => setting,
            Err(why) => {
                let word = word[..word.len().min(64)].escape_ascii();
                return conn.error(&format!("ERR invalid staleness bound '{word}': {why}"));
            }
        },
        _ => return conn.error("ERR wrong number of arguments for 'quorate|stale' command"),
    };
    conn.reply().ok();
}

const HELP: ServerSpec = command("help", 2, ANY, show_help)
    .categories(&["connection"])
    .doc("", "Describes the subcommands.");

fn show_help(_: &mut WorkerState, conn: &mut Conn, _: &[&[u8]]) {
    let lines = [
        ("AFTER <token> [<milliseconds>]", "Wait until reads on this node reflect a SEEN token."),
        (
            "ARCHIVE ABOUT | MOMENT <time> | LOG ... | TABLE ...",
            "Serve tables and logs to quorate backup; for internal use.",
        ),
        (
            "BYZANTINE OMIT",
            "Make FLUSHALL, KEYS and SCAN skip byzantine spaces on this connection.",
        ),
        ("CLUSTER EXPLAIN <shard>", "Explain a shard's placement and its next planned change."),
        ("CLUSTER FIND-MARK <digest>", "Search this node's files for quorate residency test."),
        ("CLUSTER INIT [NAME <name>]", "Turn a standalone node into a one-node cluster."),
        (
            "CLUSTER ROTATE-CA [STATUS]",
            "Start rotating the certificate authority, or report the progress.",
        ),
        (
            "CLUSTER SET REPAIR-AFTER <seconds>",
            "Set how long a node may be unreachable before its replicas are replaced.",
        ),
        (
            "CLUSTER SET SHARD-SIZE|SHARD-LOAD <n>|DEFAULT|OFF",
            "Set the size, or the requests per second, above which a shard is split.",
        ),
        (
            "CLUSTER TOKEN [EXPIRES <seconds>] [REGION <name>]",
            "Issue a join token for quorate serve --token.",
        ),
        ("CONFLICTS <space>", "List recent values that lost a conflict in an eventual space."),
        (
            "CROSSSLOT REFUSE|ALLOW",
            "Reject (as Redis Cluster does) or allow cross-slot commands on this connection.",
        ),
        ("NODE DRAIN|UNDRAIN|REMOVE <node>", "Drain a node, cancel a drain, or remove a node."),
        ("SEEN", "Return a token for this connection's reads and writes in eventual spaces."),
        ("SHARDS", "List this node's replicas: shard, leader, term, commit index, state."),
        (
            "SPACE LIST | SHOW <name> | CREATE <name> PREFIX <prefix> [<option> <value> ...]",
            "List spaces, show one, or create one for a key prefix.",
        ),
        (
            "SPACE ALTER <name> <option> <value> ... | DROP <name> [KEEP [STRONG|EVENTUAL]|DELETE]",
            "Change a space's settings, or drop it.",
        ),
        (
            "SPACE CREATE|ALTER ... LEADERS <region>|FOLLOW|ANY VOTERS <regions> READERS <regions>",
            "Place a space's leaders, voters and non-voting replicas.",
        ),
        (
            "SPACE CREATE|ALTER ... STALE <duration>|OFF STALE-FOR READONLY|ALL",
            "Let the nearest replica answer a space's reads, for READONLY connections or all.",
        ),
        (
            "STALE [<milliseconds>|<duration>|OFF|DEFAULT]",
            "Set or show how stale this connection's reads may be; overrides user and space.",
        ),
        ("STATUS", "Report this node's status: peers, shards, load, memory, journal and disk."),
        ("STATUS CLUSTER", "List the statuses of this node and of the peers that answer it."),
    ];
    help(&mut conn.reply(), "QUORATE", &lines);
}

/// Returns the `QUORATE SHARDS` lines of this worker's replicas.
pub(crate) fn replica_lines(worker: &WorkerState) -> Vec<(u64, String)> {
    let line = |replica: ReplicaView| {
        let is_over =
            worker.cx.topology.cluster_map().is_some_and(|map| map.is_over(replica.shard));
        let state = match (replica.lost, replica.serving) {
            _ if is_over => "over",
            (true, _) => "catching-up",
            (false, false) => "rebuilding",
            (false, true) => match log_kind(&*worker.replicas.shards[replica.shard].log) {
                SpaceKind::Eventual => "copy",
                SpaceKind::Strong if replica.leads => "leader",
                SpaceKind::Strong => "follower",
            },
        };
        let ReplicaView { shard, leader, term, commit, memory, .. } = replica;
        let leader = leader.unwrap_or(0);
        let line = format!(
            "shard={shard} leader={leader} term={term} commit={commit} applied={memory} \
                 state={state}"
        );
        (u64::from(shard), line)
    };
    replicas(worker).into_iter().map(line).collect()
}
