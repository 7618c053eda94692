//! A worker's script cache and Lua engine.
//!
//! Scripts from `SCRIPT LOAD` and from `EVAL` are bounded separately. Neither are stored on disk.

use quorate_base::ShardId;
use quorate_base::hash::hash64;
use quorate_node_replica::maintenance::script_misses::Misses;
use quorate_resp::{ErrorReply, error_reply};
use quorate_script::header::Flags;
use quorate_script::{Engine, Limits, Script, header};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Cached scripts from `SCRIPT LOAD`, and as many from `EVAL`.
/// At the bound: the least recently used is evicted (`NOSCRIPT`).
pub(crate) const SCRIPTS_MAX: usize = 4_096;

/// Bytes of script source from `SCRIPT LOAD`, and as many from `EVAL`.
/// At the bound: the least recently used is evicted (`NOSCRIPT`).
pub(crate) const SCRIPTS_BYTES_MAX: usize = 32 << 20;

#[derive(Debug, Default)]
pub struct Scripts {
    engine: Option<Box<Engine>>,
    kept: BTreeMap<String, CachedScript>,
    /// The digests in `kept` by a hash of the text, which is much faster than SHA-1.
    digests: BTreeMap<u64, String>,
    bytes: usize,
    uses: u64,
    /// Undeclared shards that the last script used, each with its prior batch size.
    pub(crate) widened: Vec<(ShardId, usize)>,
    /// The last script must be retried holding all shards of its database.
    pub(crate) wants_all: bool,
    /// The last script must be retried once its data is loaded (`node-replica/src/maintenance/script_misses.rs`).
    pub(crate) wants_data: bool,
    /// Of the running script, if its caller can retry it.
    pub(crate) misses: Option<Misses>,
    /// In a cluster: keys of other shards with which the last script must be retried. `None` if the
    /// caller cannot retry.
    pub(crate) wanted: Option<BTreeSet<Vec<u8>>>,
    /// The retry also needs the shards of other databases.
    pub(crate) wants_databases: bool,
    /// How many scripts are known to need all shards.
    wide: usize,
}

/// When a script that was rolled back can be executed again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retry {
    WhenLoaded,
    WithAllShards,
}

#[derive(Debug)]
struct CachedScript {
    body: Arc<[u8]>,
    flags: Flags,
    script: Script,
    used: u64,
    /// The script has used undeclared keys.
    wide: bool,
    /// It came from `SCRIPT LOAD`.
    is_loaded: bool,
}

/// Normalizes a client's SHA-1 to a cache key.
pub(crate) fn lowercase(sha: &[u8]) -> Option<Cow<'_, str>> {
    let text = std::str::from_utf8(sha).ok()?;
    let has_capitals = sha.iter().any(u8::is_ascii_uppercase);
    Some(if has_capitals { text.to_ascii_lowercase().into() } else { text.into() })
}

impl Scripts {
    /// Whether the last script was rolled back for a retry.
    pub(crate) fn is_rolled_back(&self) -> bool {
        self.wants_all
            || self.wants_data
            || self.wanted.as_ref().is_some_and(|wanted| !wanted.is_empty())
    }

    /// Takes the additional keys that the retry needs.
    pub fn take_wanted(&mut self) -> Option<BTreeSet<Vec<u8>>> {
        self.wanted.take().filter(|wanted| !wanted.is_empty())
    }

    /// Takes the engine, creating it on first use. Return it with [`Scripts::put_engine`].
    pub fn take_engine(&mut self) -> Box<Engine> {
        self.engine.take().unwrap_or_default()
    }

    pub fn put_engine(&mut self, engine: Box<Engine>) {
        self.engine = Some(engine);
    }

    pub fn source_bytes(&self) -> usize {
        self.bytes
    }

    pub fn count(&self) -> usize {
        self.kept.len()
    }

    pub fn heap_bytes(&self) -> usize {
        self.engine.as_ref().map_or(0, |engine| engine.memory_bytes())
    }

    pub fn has(&self, sha: &str) -> bool {
        self.kept.contains_key(sha)
    }

    /// Returns the SHA-1 of a cached script's source.
    pub fn digest_of(&self, body: &[u8]) -> Option<&str> {
        let sha = self.digests.get(&hash64(0, body))?;
        (*self.kept.get(sha)?.body == *body).then_some(sha)
    }

    /// Returns a script's declared flags; `sha` is case-insensitive.
    pub(crate) fn flags(&self, sha: &[u8]) -> Option<Flags> {
        self.kept.get(&*lowercase(sha)?).map(|kept| kept.flags)
    }

    /// Returns a script's source; `sha` is case-insensitive.
    pub fn body(&self, sha: &[u8]) -> Option<Arc<[u8]>> {
        self.kept.get(&*lowercase(sha)?).map(|kept| Arc::clone(&kept.body))
    }

    /// Returns a compiled script and marks it as recently used.
    pub(crate) fn script(&mut self, sha: &str) -> Option<(Script, Flags)> {
        let kept = self.kept.get_mut(sha)?;
        self.uses += 1;
        kept.used = self.uses;
        Some((kept.script.clone(), kept.flags))
    }

    /// Notes that a script needs all shards.
    pub(crate) fn note_wide(&mut self, sha: &str) {
        if let Some(kept) = self.kept.get_mut(sha) {
            self.wide += usize::from(!std::mem::replace(&mut kept.wide, true));
        }
    }

    pub(crate) fn has_wide(&self) -> bool {
        self.wide > 0
    }

    pub(crate) fn is_wide(&self, sha: &str) -> bool {
        self.kept.get(sha).is_some_and(|kept| kept.wide)
    }

    /// Compiles and caches a script.
    pub fn load(&mut self, sha: String, body: &[u8], limits: &Limits) -> Result<(), ErrorReply> {
        if self.has(&sha) {
            return Ok(());
        }
        let (flags, start) = header::script(body)?;
        let engine = self.take_engine();
        let compiled = engine.compile(&body[start..], limits);
        self.put_engine(engine);
        let script = compiled
            .map_err(|text| error_reply!("ERR Error compiling script (new function): {text}"))?;
        self.uses += 1;
        self.bytes += body.len();
        let kept = CachedScript {
            body: body.into(),
            flags,
            script,
            used: self.uses,
            wide: false,
            is_loaded: false,
        };
        self.digests.insert(hash64(0, body), sha.clone());
        self.kept.insert(sha, kept);
        self.evict(false);
        Ok(())
    }

    /// Protects a cached script from eviction by `EVAL`.
    pub fn keep(&mut self, sha: &str) {
        if let Some(script) = self.kept.get_mut(sha) {
            self.uses += 1;
            (script.is_loaded, script.used) = (true, self.uses);
            self.evict(true);
        }
    }

    /// Returns the digest and source of each script from `SCRIPT LOAD`.
    pub fn loaded(&self) -> impl Iterator<Item = (&str, &Arc<[u8]>)> {
        self.kept.iter().filter(|(_, it)| it.is_loaded).map(|(sha, it)| (&**sha, &it.body))
    }

    fn evict(&mut self, is_loaded: bool) {
        let exceeds = |count, bytes| count > SCRIPTS_MAX || bytes > SCRIPTS_BYTES_MAX && count > 1;
        while exceeds(self.kept.len(), self.bytes) {
            let class =
                Vec::from_iter(self.kept.iter().filter(|(_, it)| it.is_loaded == is_loaded));
            if !exceeds(class.len(), class.iter().map(|(_, it)| it.body.len()).sum()) {
                return;
            }
            let oldest =
                class.into_iter().min_by_key(|(_, it)| it.used).map(|(sha, _)| sha.clone());
            if let Some(kept) = oldest.and_then(|sha| self.kept.remove(&sha)) {
                self.digests.remove(&hash64(0, &kept.body));
                self.bytes -= kept.body.len();
                self.wide -= usize::from(kept.wide);
            }
        }
    }

    /// Empties the cache and resets the engine's settings.
    pub fn flush(&mut self) {
        self.kept.clear();
        self.digests.clear();
        if let Some(engine) = &self.engine {
            engine.reset();
        }
        (self.bytes, self.wide) = (0, 0);
    }

    #[cfg(test)]
    pub(crate) fn sizes(&self) -> (usize, usize) {
        (self.kept.len(), self.bytes)
    }

    /// Whether the last script was rolled back, to be executed again by this worker.
    pub fn needs_retry(&self) -> bool {
        self.wants_data || self.wants_all
    }

    /// Returns what such a script waits for.
    pub fn take_retry(&mut self) -> Option<Retry> {
        if std::mem::take(&mut self.wants_data) {
            Some(Retry::WhenLoaded)
        } else {
            std::mem::take(&mut self.wants_all).then_some(Retry::WithAllShards)
        }
    }

    /// Lets the next script stop at a key of another shard; see [`Scripts::take_wanted`].
    pub fn allow_wanted_keys(&mut self) {
        self.wanted = Some(BTreeSet::new());
    }

    pub(crate) fn check_invariants(&self) {
        let bytes = self.kept.values().map(|script| script.body.len()).sum::<usize>();
        let wide = self.kept.values().filter(|script| script.wide).count();
        assert_eq!(
            (self.bytes, self.wide),
            (bytes, wide),
            "the totals of the script cache are wrong"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_script::sha1_hex;

    #[test]
    fn the_script_that_was_not_used_for_longest_goes() {
        let mut scripts = Scripts::default();
        let limits =
            Limits { instructions: u64::MAX, time_ms: 0, memory_bytes: 1 << 30, watch: None };
        let body = |n: usize| format!("return {n}").into_bytes();
        let load = |scripts: &mut Scripts, n: usize| {
            let sha = sha1_hex(&body(n));
            scripts.load(sha.clone(), &body(n), &limits).unwrap();
            sha
        };
        let first = load(&mut scripts, 0);
        let second = load(&mut scripts, 1);
        for n in 2..SCRIPTS_MAX {
            load(&mut scripts, n);
        }
        assert!(scripts.script(&first).is_some());
        load(&mut scripts, SCRIPTS_MAX);
        assert!(scripts.has(&first) && !scripts.has(&second));
        assert_eq!(scripts.sizes().0, SCRIPTS_MAX);
        scripts.flush();
        assert_eq!(scripts.sizes(), (0, 0));
    }
}
