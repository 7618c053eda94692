//! Actions: the third word of a command, such as `LIST` in `QUORATE SPACE LIST`.
//!
//! Each has an ACL entry, such as `quorate|space|list`. Only these tables lead to the parsers, so an
//! action cannot exist without one. The parsers check the number of arguments.

use crate::commands::archive::archive;
use crate::commands::ledger::residency;
use crate::commands::membership::{cluster, node, recover};
use crate::commands::quorate::{ADMIN, LATER};
use crate::commands::rotate_ca::rotate_ca;
use crate::commands::spaces::space;
use crate::commands::{Run, ServerSpec, byzantine, command};

pub(crate) const ARCHIVE: &[ServerSpec] = &[
    admin("about", archive, "Describes the cluster to the archiver."),
    admin("databases", archive, "Returns the numbering of the databases."),
    admin("history", archive, "Returns this node's backup history."),
    admin("log", archive, "Reads a shard's log."),
    admin("moment", archive, "Starts a backup marker."),
    admin("region", archive, "Declares the region of the archiver."),
    admin("rules", archive, "Returns the residency rules."),
    admin("stored", archive, "Records a backup of strict spaces."),
    admin("table", archive, "Reads a shard's table."),
    admin("unshared", archive, "Reads the changes that only some eventual replicas have."),
];

pub(crate) const BYZANTINE: &[ServerSpec] = &[
    admin("accept", byzantine::command, "Accepts a charter from this node's disk."),
    admin("charter", byzantine::command, "Returns a space's charter."),
    admin("export", byzantine::command, "Exports a space."),
    admin("forget", byzantine::command, "Gives up this node's membership of a space."),
    admin("history", byzantine::command, "Returns the signed chain of charters."),
    admin("key", byzantine::command, "Creates this node's key for a space."),
    admin("member", byzantine::command, "Describes this node's membership of a space."),
    command("omit", -3, LATER, byzantine::command)
        .categories(&["connection"])
        .doc("", "Makes this connection's FLUSHALL, FLUSHDB, KEYS and SCAN skip byzantine spaces."),
    admin("reserve", byzantine::command, "Reserves a prefix that has no keys."),
    admin("retain", byzantine::command, "Keeps a prefix reserved until its space is dropped."),
];

pub(crate) const CLUSTER: &[ServerSpec] = &[
    admin("explain", cluster, "Explains a shard's placement."),
    admin("find-mark", cluster, "Searches this node's files for a residency test."),
    admin("init", cluster, "Turns a standalone node into a cluster."),
    admin("rotate-ca", rotate_ca, "Rotates the certificate authority."),
    admin("set", cluster, "Changes a cluster setting."),
    admin("token", cluster, "Issues a join token."),
];

pub(crate) const NODE: &[ServerSpec] = &[
    admin("drain", node, "Moves a node's replicas to other nodes."),
    admin("forget", node, "Removes a permanently lost node."),
    admin("remove", node, "Removes a node that has no replicas."),
    admin("undrain", node, "Cancels a drain."),
];

/// `QUORATE RECOVER shard` names no action, so it has the entry `quorate|recover`.
pub(crate) const RECOVER: &[ServerSpec] =
    &[admin("list", recover, "Lists the shards that have lost their quorum.")];

pub(crate) const RESIDENCY: &[ServerSpec] = &[
    admin("attest", residency, "Asks the nodes for statements."),
    admin("backup", residency, "Records a backup target in the ledger."),
    admin("copied", residency, "Records a copy of a space outside the cluster."),
    admin("erased", residency, "Declares a known copy erased."),
    admin("head", residency, "Returns the head of the ledger."),
    admin("read", residency, "Reads records of the ledger."),
    admin("search", residency, "Searches other databases for strict prefixes."),
];

pub(crate) const SPACE: &[ServerSpec] = &[
    admin("alter", space, "Changes a space's settings."),
    admin("create", space, "Creates a space."),
    admin("drop", space, "Drops a space."),
    admin("list", space, "Lists the spaces."),
    admin("show", space, "Describes a space."),
    admin("undrop", space, "Undoes a drop that a key blocks."),
];

const fn admin(name: &'static str, run: Run, summary: &'static str) -> ServerSpec {
    command(name, -3, ADMIN, run).doc("[arg...]", summary)
}
