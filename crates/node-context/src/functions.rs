//! The users and function libraries that a worker knows, and what it has compiled from them.

pub mod instances;
pub mod staging;

use crate::functions::instances::{ExecutionId, Instances};
use crate::functions::staging::Staging;
use crate::rights::Rights;
use quorate_cluster::definitions::{Change, Definitions, Known, Version};
use quorate_protocol::ids::WorkerId;
use quorate_resp::ErrorReply;
use quorate_script::{Engine, Limits, Registered, Script, header};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

/// The key whose shard keeps the libraries. No space but the default one can ever have it.
pub const KEY: &[u8] = b"";

/// The functions that a worker can call.
#[derive(Debug, Default)]
pub struct Functions {
    pub known: Known,
    /// The last version that this worker has sent from its shard to the others.
    broadcast: Version,
    /// The libraries that the engine has compiled, by name.
    loaded: BTreeMap<Vec<u8>, Loaded>,
    /// The number of the last execution on a read set.
    executions: u64,
    /// Lowercase names of functions that have used undeclared keys.
    pub wide: BTreeSet<Vec<u8>>,
    /// Cached permissions, by username.
    pub rights: HashMap<Vec<u8>, Arc<Rights>>,
    pub(crate) staging: Option<Staging>,
}

#[derive(Debug)]
pub struct Loaded {
    code: Script,
    instances: Instances,
    /// The prefixes of the strict spaces whose data may be in its variables.
    sources: Vec<Vec<u8>>,
}

impl Functions {
    /// Whether a shard's stored definitions may be news to the node's workers.
    pub fn needs_broadcast(&self, stored: Version) -> bool {
        stored >= self.known.version && stored > self.broadcast
    }

    pub fn note_broadcast(&mut self, version: Version) {
        self.broadcast = version;
    }

    /// Replaces the definitions, and drops what was compiled from the old ones. Returns those.
    pub fn replace_definitions(&mut self, new: Definitions) -> Definitions {
        let old = std::mem::replace(&mut self.known.definitions, new);
        let new = &self.known.definitions;
        self.loaded.retain(|name, _| {
            let [new, old] = [new, &old]
                .map(|it| Some((&it.libraries.0.get(name)?.code, it.library_number(name))));
            new.is_some() && new == old
        });
        if new.users != old.users {
            self.rights.clear();
        }
        old
    }

    /// Like [`Self::replace_definitions`], without work for each user.
    pub(crate) fn change_in_place(&mut self, change: Change) -> Result<(), ErrorReply> {
        if matches!(
            change,
            Change::Libraries(_) | Change::NumberedLibraries(_) | Change::LocalLibraries(_)
        ) {
            let mut next = self.known.definitions.clone();
            change.apply(&mut next)?;
            self.replace_definitions(next);
            return Ok(());
        }
        self.rights.clear();
        change.apply(&mut self.known.definitions)
    }

    /// Resets the top-level variables of all libraries, which cannot be rolled back.
    pub fn reset_variables(&mut self) {
        self.loaded.values_mut().for_each(|loaded| loaded.instances = Instances::default());
    }

    /// Resets a library's variables before a call, unless the call's rule covers all their sources.
    pub fn confine_variables(&mut self, library: &[u8], is_covered: impl Fn(&[u8]) -> bool) {
        if let Some(loaded) = self.loaded.get_mut(library)
            && !loaded.sources.iter().all(|it| is_covered(it))
        {
            (loaded.instances, loaded.sources) = Default::default();
        }
    }

    /// Records the strict spaces that a call has used.
    pub fn note_sources<'a>(&mut self, library: &[u8], prefixes: impl Iterator<Item = &'a [u8]>) {
        for prefix in prefixes {
            if let Some(loaded) = self
                .loaded
                .get_mut(library)
                .filter(|it| it.sources.iter().all(|known| known != prefix))
            {
                loaded.sources.push(prefix.to_vec());
            }
        }
    }

    pub fn begin_execution(&mut self, worker: WorkerId) -> ExecutionId {
        self.executions += 1;
        ExecutionId { worker, number: self.executions }
    }

    /// Lets later executions see what this one has left in top-level variables.
    pub fn commit_execution(&mut self, id: ExecutionId) {
        self.loaded.values_mut().for_each(|loaded| loaded.instances.commit(id));
    }

    /// Drops the top-level variables that an execution has used so far.
    pub fn discard_execution(&mut self, id: ExecutionId) {
        self.loaded.values_mut().for_each(|loaded| loaded.instances.discard(id));
    }

    /// Looks up a function in the instance of its library for `execution`.
    pub fn instantiate(
        &mut self,
        engine: &mut Engine,
        (library, function): (&[u8], &[u8]),
        limits: Limits,
        execution: Option<ExecutionId>,
    ) -> Result<Option<Registered>, ErrorReply> {
        if !self.loaded.contains_key(library) {
            let text = &self.known.definitions.libraries.0[library].code;
            let code = engine.compile_library(&text[header::library(text)?.1..], &limits)?;
            self.loaded.insert(
                library.to_vec(),
                Loaded { code, instances: Instances::default(), sources: Vec::new() },
            );
        }
        let Loaded { code, instances, .. } = self.loaded.get_mut(library).expect("it is compiled");
        let instance = instances.get(execution, || engine.run_library(code, limits))?;
        Ok(instance.iter().find(|registered| registered.name == function).cloned())
    }

    pub fn is_wide(&self, name: &[u8]) -> bool {
        !self.wide.is_empty() && self.wide.contains(&name.to_ascii_lowercase())
    }

    pub fn note_wide(&mut self, name: &[u8]) {
        self.wide.insert(name.to_ascii_lowercase());
    }
}
