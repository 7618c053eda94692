//! `quorate drill`: turns copied data directories into a separate cluster.
//!
//! A copied directory has the original's credentials and peer addresses. A drill clears the
//! addresses and assigns a new cluster id, which links check first. The id is derived from the
//! original id and the drill's name, so machines agree on it without communicating.
//!
//! ```text
//! node.json     the drill's name and id, which links now use
//! cluster.map   the new id, no addresses, no tokens
//! meta group    still has the original map; a node that sees this proposes the same change
//!               before it announces its address (membership.rs)
//! ```

use crate::args::DrillArgs;
use crate::cluster_identity::ClusterMembership;
use crate::datadir::{Drill, FORMER_ADDRESSES, Identity, REJECTED, lock, read_identity};
use crate::error::ServeError;
use crate::identity_files::NODE;
use quorate_base::hash::hash64;
use quorate_cluster::Member;
use std::fmt::Write as _;
use std::fs::File;
use std::path::{Path, PathBuf};

/// A copied data directory, locked.
struct Copy {
    path: PathBuf,
    identity: Identity,
    belongs: Option<ClusterMembership>,
    _lock: File,
}

/// Converts the copied directories, and returns a report with the next steps.
pub fn drill(args: &DrillArgs) -> Result<String, crate::Error> {
    // Validate every directory before changing any.
    let copies = args.copies.iter().map(|path| Copy::open(path)).collect::<Result<Vec<_>, _>>()?;
    for ClusterMembership { node, map, .. } in copies.iter().filter_map(|it| it.belongs.as_ref()) {
        let strict = map.rules().map(|(space, _)| space);
        let held = strict.filter(|it| !it.is_enforced() || map.is_inside(&it.regions, *node));
        args.destination.check(held).map_err(ServeError::Config)?;
    }
    let mut said = String::new();
    for copy in copies {
        let _ = writeln!(said, "{}", copy.become_drill(&args.name)?);
    }
    Ok(said + NEXT)
}

const NEXT: &str = "
Repeat this with the same --name for the copies of any other nodes.
Then start the copies on ports that the original cluster does not use:

  quorate serve --data COPY --listen ADDR:PORT                     the first; it prints its peer address
  quorate serve --data COPY --listen ADDR:PORT --join HOST:PORT    each other one, with that address

For a static cluster, use --node as before and list the copies' addresses in --peers.
Copies that list each other in --members need no --join.";

impl Copy {
    fn open(path: &Path) -> Result<Self, ServeError> {
        let failed = |error: std::io::Error| {
            ServeError::Config(format!("cannot find {}: {error}", path.display()))
        };
        let path = path.canonicalize().map_err(failed)?;
        let lock = lock(&path)?;
        let stored = read_identity(&path)?;
        let (identity, belongs) = stored.ok_or(ServeError::NoIdentity(path.join(NODE)))?;
        if belongs.is_none() && identity.cluster.is_none() {
            let reason =
                "it belongs to a standalone node, whose copies can be started without a drill";
            return Err(ServeError::Cluster { path, reason: reason.into() });
        }
        Ok(Self { path, identity, belongs, _lock: lock })
    }

    fn become_drill(mut self, name: &str) -> Result<String, ServeError> {
        let original = match &self.belongs {
            Some(belongs) => belongs.map.link_id(),
            None => self.identity.cluster_id(),
        };
        let drill = match self.identity.drill.take() {
            // An earlier run may have been interrupted.
            Some(drill) if drill.name == name => drill,
            _ => Drill { name: name.to_owned(), id: hash64(original, name.as_bytes()) },
        };
        let id = drill.id;
        self.identity.drill = Some(drill);
        let failed =
            |source| ServeError::DataDir { doing: "write to", path: self.path.clone(), source };
        // A copy with a member's key would act as that member in the original space.
        let byzantine = self.path.join(crate::byzantine::directory::ROOT);
        let mut note = "";
        if byzantine.exists() {
            std::fs::rename(&byzantine, byzantine.with_extension("original")).map_err(failed)?;
            note = "; its byzantine spaces are not part of the drill, and were moved to byzantine.original";
        }
        self.identity.save(&self.path).map_err(failed)?;
        let (node, cluster) = match (&mut self.belongs, &self.identity.cluster) {
            (Some(belongs), _) => {
                // A removed node's eventual replicas may have writes that its cluster lacks.
                let directory = self.identity.node;
                let removed = Member { name: "removed".into(), directory, ..Member::default() };
                belongs.map.nodes.entry(belongs.node).or_insert(removed);
                belongs.map.become_drill(id, name);
                belongs.write(&self.path).map_err(failed)?;
                let called = belongs.map.nodes.get(&belongs.node).map_or("", |own| &own.name);
                (format!("{} '{called}'", belongs.node), belongs.map.name.clone())
            }
            (None, Some(fixed)) => (fixed.node.to_string(), format!("{}-{name}", fixed.name)),
            (None, None) => unreachable!("`open` rejects a standalone node"),
        };
        for file in [REJECTED, FORMER_ADDRESSES].map(|name| self.path.join(name)) {
            if file.exists() {
                std::fs::remove_file(file).map_err(failed)?;
            }
        }
        Ok(format!(
            "{}: now node {node} of the cluster '{cluster}', which is separate from the original{note}",
            self.path.display()
        ))
    }
}
