//! `quorate drill`: copies of a cluster's data directories become a cluster of their own.
//!
//! A copy knows the addresses of the original nodes, and all that these know it by. So it gets the
//! identity of another cluster, which links check before anything else, and forgets the addresses.
//! That identity follows from the original one and the drill's name: copies on several machines get
//! the same without asking each other.
//!
//! ```text
//! node.json     drill: name and id       what links go by, from now on
//! cluster.map   the new id, no addresses, no tokens
//! meta group    still has the map of the original; a node that finds it there has it changed in the
//!               same way before it says where it is (membership.rs)
//! ```

use crate::args::DrillArgs;
use crate::cluster_identity::Belongs;
use crate::datadir::{Drill, Identity, lock};
use crate::error::ServeError;
use quorate_base::hash::hash64;
use std::fmt::Write as _;
use std::fs::File;
use std::path::{Path, PathBuf};

/// A directory that is about to change, locked.
struct Copy {
    path: PathBuf,
    identity: Identity,
    belongs: Option<Belongs>,
    _lock: File,
}

/// Gives the copies their identity; what to do next.
pub fn drill(args: &DrillArgs) -> Result<String, crate::Error> {
    // All of them are fit for it before the first one changes.
    let copies = args.copies.iter().map(|path| Copy::open(path)).collect::<Result<Vec<_>, _>>()?;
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

For a static cluster, use --node as before and list the copies' addresses in --peers.";

impl Copy {
    fn open(path: &Path) -> Result<Self, ServeError> {
        let failed = |source| ServeError::DataDir { doing: "find", path: path.to_owned(), source };
        let path = path.canonicalize().map_err(failed)?;
        let lock = lock(&path)?;
        let identity = Identity::read(&path.join("node.json"))?;
        let belongs = Belongs::read(&path)?;
        if belongs.is_none() && identity.cluster.is_none() {
            let reason = "it belongs to a standalone node, whose copies can be started without a drill";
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
            // It may not have come to its end.
            Some(drill) if drill.name == name => drill,
            _ => Drill { name: name.to_owned(), id: hash64(original, name.as_bytes()) },
        };
        let id = drill.id;
        self.identity.drill = Some(drill);
        let failed =
            |source| ServeError::DataDir { doing: "write to", path: self.path.clone(), source };
        self.identity.save(&self.path.join("node.json")).map_err(failed)?;
        let (node, cluster) = match (&mut self.belongs, &self.identity.cluster) {
            (Some(belongs), _) => {
                belongs.map.become_eventual(id, name);
                belongs.write(&self.path).map_err(failed)?;
                let called = belongs.map.nodes.get(&belongs.node).map_or("", |own| &own.name);
                (format!("{} '{called}'", belongs.node), belongs.map.name.clone())
            }
            (None, Some(fixed)) => (fixed.node.to_string(), format!("{}-{name}", fixed.name)),
            (None, None) => unreachable!("`open` rejects a standalone node"),
        };
        Ok(format!(
            "{}: now node {node} of the cluster '{cluster}', which is separate from the original",
            self.path.display()
        ))
    }
}
