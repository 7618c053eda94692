//! What `quorate check` found, as text and as JSON.

use quorate_base::ShardId;
use quorate_base::hex::hex;
use quorate_base::text::shell_quote;
use quorate_client::terminal::{bytes, count};
use quorate_data::keyspace::salvage::{Loss, LostRange};
use quorate_data::place::database;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// The version of the JSON output. Additions do not raise it.
const FORMAT: u64 = 1;

/// The ranges, and the keys, that the text lists for a shard.
/// At the bound: it counts the others, which `--json` lists.
const LISTED_MAX: usize = 20;

#[derive(Default)]
pub(super) struct Report {
    /// `None` if the node's identity is lost.
    pub(super) is_member: Option<bool>,
    /// A standalone node does not start without a journal.
    pub(super) lacks_journal: bool,
    /// The device cannot open a file or read large parts of the journal, so the node does not start.
    pub(super) has_outage: bool,
    pub(super) is_rolled_back: bool,
    pub(super) has_byzantine_damage: bool,
    /// The size of the table files.
    pub(super) bytes: u64,
    /// Damage outside the shards' tables.
    pub(super) files: Vec<String>,
    /// The damaged shards.
    pub(super) shards: Vec<ShardReport>,
    pub(super) salvaged: Option<Salvaged>,
}

#[derive(Default)]
pub(super) struct ShardReport {
    pub(super) shard: ShardId,
    pub(super) faults: BTreeSet<String>,
    /// Its table cannot be opened at all.
    pub(super) is_table_lost: bool,
    /// Why its table and the journal lack some writes.
    pub(super) shortfall: Option<String>,
    pub(super) loss: Loss,
}

pub(super) struct Salvaged {
    pub(super) dir: PathBuf,
    pub(super) keys: u64,
    pub(super) omits_byzantine: bool,
}

impl Report {
    pub(super) fn is_intact(&self) -> bool {
        self.files.is_empty() && self.shards.is_empty()
    }

    /// Records what a member's shard lacks after its salvage, and why its replica was incomplete.
    pub(super) fn note_salvaged(&mut self, shard: ShardId, loss: Loss, defect: Option<String>) {
        match self.shards.binary_search_by_key(&shard, |found| found.shard) {
            Ok(at) => self.shards[at].loss = loss,
            Err(at) => {
                let found =
                    ShardReport { shard, loss, shortfall: defect, ..ShardReport::default() };
                self.shards.insert(at, found);
            }
        }
    }

    pub(super) fn json(&self) -> Value {
        let salvaged = self
            .salvaged
            .as_ref()
            .map(|it| json!({"dir": it.dir.to_string_lossy(), "keys": it.keys}));
        json!({
            "format": FORMAT,
            "intact": self.is_intact(),
            "member": self.is_member,
            "table_bytes": self.bytes,
            "files": self.files,
            "shards": self.shards.iter().map(ShardReport::json).collect::<Vec<_>>(),
            "salvaged": salvaged,
        })
    }

    pub(super) fn text(&self, dir: &Path) -> String {
        let verdict = if self.is_intact() { "intact" } else { "damaged" };
        let mut lines =
            vec![format!("{} is {verdict}; {} of tables read", dir.display(), bytes(self.bytes))];
        lines.extend(self.files.iter().map(|fault| format!("\n{fault}")));
        lines.extend(self.shards.iter().flat_map(ShardReport::lines));
        lines.extend(self.advice(dir).map(|advice| format!("\n{advice}")));
        lines.join("\n")
    }

    fn advice(&self, dir: &Path) -> Option<String> {
        let quoted = |dir: &Path| shell_quote(&dir.to_string_lossy());
        if let Some(Salvaged { dir, keys, omits_byzantine }) = &self.salvaged {
            let note = match self.is_member {
                Some(true) if *keys == 0 => {
                    " The replicas that have peers or are intact were copied. Never start the old directory again."
                }
                Some(true) => {
                    " They are in the damaged shards without another replica; the rest was copied. \
                     Never start the old directory again."
                }
                _ if *omits_byzantine => " Byzantine spaces were not copied.",
                _ => "",
            };
            return Some(format!(
                "Salvaged {}.{note} Start the node with its usual configuration:\n\n  quorate serve --data {}",
                count(*keys as usize, "key"),
                quoted(dir)
            ));
        }
        Some(match self.is_member {
            _ if self.is_intact() => return None,
            _ if self.is_rolled_back => "Start the node with its newest directory.".into(),
            None => "Restore a backup or, in a cluster, replace the node.".into(),
            Some(_) if self.has_outage => format!(
                "The node does not start while these reads fail. Keep everything else:\n\n  quorate check {} --salvage NEW_DIR",
                quoted(dir)
            ),
            Some(true) => format!(
                "Check the disk, then start the node. It repairs whatever a peer still has. If a \
                 damaged shard has no other replica, keep everything else:\n\n  quorate check {} --salvage NEW_DIR",
                quoted(dir)
            ),
            Some(false)
                if !self.lacks_journal && !self.shards.iter().any(ShardReport::has_loss) =>
            {
                let advice = if self.has_byzantine_damage {
                    "Check the disk, then start the node. Unless its key or latest votes are lost, a \
                     byzantine replica repairs itself from the other members, if enough are intact."
                } else {
                    "No key is lost. Check the disk, then start the node."
                };
                advice.into()
            }
            Some(false) => format!(
                "Check the disk. Restore a backup, or keep everything else:\n\n  quorate check {} --salvage NEW_DIR",
                quoted(dir)
            ),
        })
    }
}

impl ShardReport {
    pub(super) fn is_intact(&self) -> bool {
        self.faults.is_empty() && !self.has_loss()
    }

    fn has_loss(&self) -> bool {
        self.is_table_lost || self.shortfall.is_some() || self.loss != Loss::default()
    }

    fn json(&self) -> Value {
        let key = |key: &Vec<u8>| {
            let (database, name) = database::split(key);
            json!({"database": database, "name": String::from_utf8_lossy(name), "hex": hex(name)})
        };
        let range = |LostRange { range, after, before }: &LostRange| {
            json!({
                "from": hex(&range.from),
                "to": hex(&range.to),
                "after": after.as_ref().map(key),
                "before": before.as_ref().map(key),
            })
        };
        json!({
            "shard": self.shard,
            "faults": self.faults,
            "table_lost": self.is_table_lost,
            "missing_writes": self.shortfall,
            "ranges": self.loss.ranges.iter().map(range).collect::<Vec<_>>(),
            "keys": self.loss.keys.iter().map(key).collect::<Vec<_>>(),
            "functions_lost": self.loss.has_metadata,
            "unmerged_keys": self.loss.unmerged.iter().map(key).collect::<Vec<_>>(),
        })
    }

    fn lines(&self) -> Vec<String> {
        let mut lines = Vec::from_iter(self.faults.iter().cloned());
        if self.is_table_lost {
            lines.push("lost: its whole table".into());
        }
        lines.extend(
            self.shortfall.iter().map(|why| format!("keys may be missing or outdated: {why}")),
        );
        if self.loss.has_metadata {
            lines.push("may be lost or outdated: the ACL users, the default user's PASSWORD, the function \
                 libraries, and the effect of SWAPDB. Start the node where no client reaches it, and \
                 set them again with `CONFIG SET requirepass` and `ACL SETUSER`".into());
        }
        let ranges = self.loss.ranges.iter().map(|LostRange { range, after, before }| {
            let after = after.as_deref().map_or("the start".into(), key_name);
            let before = before.as_deref().map_or("the end".into(), key_name);
            let (from, to) = (
                hex(&range.from[..range.from.len().min(8)]),
                hex(&range.to[..range.to.len().min(8)]),
            );
            format!("unreadable: {from}..{to}, between {after} and {before} in SCAN order")
        });
        lines.extend(listed(ranges, "more range"));
        lines.extend(listed(
            self.loss.keys.iter().map(|key| format!("lost: {}", key_name(key))),
            "more key",
        ));
        let unmerged = self.loss.unmerged.iter().map(|key| {
            format!("may be wrong, since its concurrent writes were not merged: {}", key_name(key))
        });
        lines.extend(listed(unmerged, "more key"));
        let indented = lines.into_iter().map(|line| format!("  {line}"));
        [format!("\nshard {}", self.shard)].into_iter().chain(indented).collect()
    }
}

fn listed(
    lines: impl ExactSizeIterator<Item = String>,
    noun: &str,
) -> impl Iterator<Item = String> {
    let more = lines.len().saturating_sub(LISTED_MAX);
    lines
        .take(LISTED_MAX)
        .chain((more > 0).then(|| format!("and {}; see --json", count(more, noun))))
}

fn key_name(key: &[u8]) -> String {
    match database::split(key) {
        (0, name) => format!("\"{}\"", name.escape_ascii()),
        (database, name) => format!("\"{}\" of database {database}", name.escape_ascii()),
    }
}
