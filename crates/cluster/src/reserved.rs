//! The names and prefixes of byzantine spaces. A reservation only stops nodes without the charter
//! from storing such keys in another space.

use super::ClusterMap;
use super::layout::check_prefix;
use quorate_resp::{ErrorReply, error_reply};

/// Byzantine spaces of a node or cluster.
/// At the bound: an error.
pub const BYZANTINE_SPACES_MAX: usize = 16;

/// Why a node cannot leave its cluster; follows the node's name.
pub const STILL_A_MEMBER: &str = "is a member of a byzantine space, which a drain does not move: \
    replace it in the charter, then run `quorate space forget` on its machine. If the machine is \
    lost, send QUORATE NODE FORGET instead, once the new charter is in effect";

/// Checks the name of a byzantine space, which also names a directory.
pub fn check_name(name: &str) -> Result<(), &'static str> {
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    let starts_well = name.starts_with(|first: char| first.is_ascii_alphanumeric());
    if !starts_well
        || name.len() > 64
        || !name.bytes().all(is_valid)
        || name.starts_with("database-")
    {
        return Err(
            "a byzantine space's name has up to 64 letters, digits, '-', '_' or '.', begins \
             with a letter or digit, and does not begin with 'database-'",
        );
    }
    Ok(())
}

/// Checks that a byzantine space can exist beside the spaces with these names and prefixes.
pub fn check_apart<'a>(
    (name, prefix): (&str, &[u8]),
    others: impl Iterator<Item = (&'a str, &'a [u8])>,
) -> Result<(), ErrorReply> {
    check_name(name).map_err(|why| error_reply!("ERR {why}"))?;
    check_prefix(prefix)?;
    for (other, its) in others {
        if other == name {
            return Err(error_reply!("ERR space '{name}' already exists"));
        } else if !its.is_empty() && (its.starts_with(prefix) || prefix.starts_with(its)) {
            return Err(error_reply!(
                "ERR the prefixes of '{name}' and '{other}' overlap; a byzantine space cannot \
                 contain another space or lie within one"
            ));
        }
    }
    Ok(())
}

impl ClusterMap {
    pub(super) fn reserve(&mut self, name: &str, prefix: &[u8]) -> Result<(), ErrorReply> {
        self.reserved.retain(|other, its| other != name || its != prefix);
        check_apart((name, prefix), self.reserved.iter().map(|it| (it.0.as_str(), &it.1[..])))?;
        if self.reserved.len() >= BYZANTINE_SPACES_MAX {
            return Err(error_reply!(
                "ERR a cluster has at most {BYZANTINE_SPACES_MAX} byzantine spaces"
            ));
        }
        self.reserved.insert(name.into(), prefix.into());
        Ok(())
    }

    /// Rejects a map in which a space or a residency rule covers a reserved prefix.
    pub(super) fn check_reserved(&self) -> Result<(), ErrorReply> {
        for (name, prefix) in &self.reserved {
            check_apart(
                (name, prefix),
                self.spaces.iter().map(|it| (it.name.as_str(), &it.prefix[..])),
            )?;
            if let Some(strict) = self.space_covering(prefix).filter(|it| it.residency.is_some()) {
                return Err(error_reply!(
                    "RESIDENCY the strict space '{}' cannot enclose the byzantine space '{name}', \
                     whose charter alone decides where its data is",
                    strict.name
                ));
            }
        }
        Ok(())
    }
}
