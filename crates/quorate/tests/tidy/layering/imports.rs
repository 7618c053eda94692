//! Which modules of a crate import which.

use super::source::{expand, visit};
use super::tokens::Token;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The modules of its own crate that each module imports.
pub(super) type Imports = BTreeMap<String, BTreeSet<String>>;

/// Returns the imports of each module of the crate whose root file is `root`.
pub(super) fn import_graph(src: &Path, root: &str) -> Imports {
    let mut files = Vec::new();
    visit(&src.join(root), &mut files);
    let name = |file: &Path| {
        let path = file.strip_prefix(src).expect("visited from there").with_extension("");
        path.iter().map(|part| part.to_string_lossy()).collect::<Vec<_>>().join("::")
    };
    let files: BTreeMap<String, Vec<Token>> =
        files.into_iter().map(|(file, tokens)| (name(&file), tokens)).collect();
    let all: BTreeSet<String> = files.keys().cloned().collect();
    files.iter().map(|(name, t)| (name.clone(), imports(name, t, &all))).collect()
}

/// The modules whose items `module` names by a path.
fn imports(module: &str, tokens: &[Token], all: &BTreeSet<String>) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    let text = |at: usize| tokens.get(at).map_or("", |t| &*t.text);
    for at in 0..tokens.len() {
        let is_start = matches!(text(at), "crate" | "super") && text(at + 1) == ":";
        if !is_start || at > 0 && text(at - 1) == ":" {
            continue;
        }
        let mut paths = Vec::new();
        expand(tokens, at, "", &mut paths);
        for path in paths {
            let mut base: Vec<&str> = module.split("::").collect();
            let mut rest: Vec<&str> = path.split("::").collect();
            if rest[0] == "crate" {
                (base, rest) = (Vec::new(), rest.split_off(1));
            }
            while rest.first() == Some(&"super") {
                base.pop();
                rest.remove(0);
            }
            base.extend(rest);
            while !base.is_empty() && !all.contains(&base.join("::")) {
                base.pop();
            }
            found.extend((!base.is_empty()).then(|| base.join("::")));
        }
    }
    found.remove(module);
    found
}

#[test]
fn imports_are_resolved_to_modules() {
    let all = ["journal", "protocol::event", "turn"].map(str::to_owned).into();
    let source = "use crate::{turn::Turn, protocol::event::{self, Effect}};";
    let found = imports("journal", &super::tokens::tokens(source), &all);
    assert_eq!(found, ["protocol::event", "turn"].map(str::to_owned).into());
}
