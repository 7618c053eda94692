//! Where a healthy cluster may answer differently from a standalone node. A test keeps the list in
//! `docs/compatibility.md` equal to this one.

use super::table::is_among;
use quorate_resp::Value;

/// One allowed difference.
pub(super) struct Difference {
    /// The sentence in the manual.
    #[cfg_attr(not(test), expect(dead_code))]
    pub(super) text: &'static str,
    kind: Kind,
}

enum Kind {
    /// The cluster refuses the command with an error that contains one of these.
    Refusal(&'static [&'static str]),
    /// The replies to these commands are about one node.
    Local(&'static str),
    /// `compare.rs` or `stream.rs` allows it where it applies.
    Special,
    /// The load does not generate this case.
    NotDrawn,
}

pub(super) const DIFFERENCES: &[Difference] = &[
    Difference {
        text: "Key names that begin with `\\0quorate:` are refused in database 0.",
        kind: Kind::Refusal(&["are the cluster's own"]),
    },
    Difference {
        text: "`MULTI` cannot contain `SUBSCRIBE` and the like, or `QUORATE`.",
        kind: Kind::Refusal(&["Command not allowed inside a transaction"]),
    },
    Difference {
        text: "In a transaction, `CLIENT TRACKING … REDIRECT` takes only a client of the same node.",
        kind: Kind::Refusal(&["both connections must go to the same node"]),
    },
    Difference {
        text: "Commands about the server and the scripts that `EVAL` has cached describe the node that is asked. \
               In a script or transaction, `PUBLISH` counts one node's subscribers. `WAIT` counts replicas.",
        kind: Kind::Local(
            "info role lastsave latency slowlog acl|log client|id client|info client|list \
             memory|stats memory|doctor memory|malloc-stats memory|usage function|stats \
             script|exists publish spublish wait waitaof",
        ),
    },
    Difference {
        text: "In a script or transaction, commands over all keys of several shards cover up to \
               250,000 keys. A flush there invalidates the deleted keys, not all keys.",
        kind: Kind::Special,
    },
    Difference {
        text: "A command that needs whole values of several shards together fails if these hold more \
               than 128 MiB, or in one shard more than both 32 MiB and a sixteenth of its node's process limit.",
        kind: Kind::NotDrawn,
    },
    Difference {
        text: "`CONFIG SET` of encodings, size limits and `slowlog-log-slower-than` applies to all nodes, \
               until all have stopped. The kept settings apply to all too, and `maxmemory` reaches the \
               others a moment after `OK`. The rest, such as `timeout`, apply to one node.",
        kind: Kind::NotDrawn,
    },
    Difference {
        text: "`FUNCTION LOAD` of a library that is already there, with the same code, is no error.",
        kind: Kind::Special,
    },
    Difference {
        text: "`EXEC` may fail though no watched key has changed: if such a key is a stream whose \
               consumer groups have changed, or is missing during a flush; or after a fault.",
        kind: Kind::Special,
    },
    Difference {
        text: "A new subscriber may get a message that was published a moment earlier at another node, \
               and invalidations may be spurious.",
        kind: Kind::Special,
    },
    Difference {
        text: "`keymiss` reports a lookup, not a change: if a fault loses the reply to a read, the event \
               can come twice, or although the client gets an error.",
        kind: Kind::Special,
    },
];

/// Whether a reply is an error that only a cluster gives.
pub(super) fn is_allowed_refusal(reply: &Value) -> bool {
    let Value::Error(text) = reply else { return false };
    DIFFERENCES.iter().any(|difference| match difference.kind {
        Kind::Refusal(parts) => parts.iter().any(|part| text.contains(part)),
        _ => false,
    })
}

/// Whether the reply to a command depends on the node that is asked.
pub(super) fn is_local(name: &str) -> bool {
    DIFFERENCES.iter().any(|it| matches!(it.kind, Kind::Local(names) if is_among(name, names)))
}
