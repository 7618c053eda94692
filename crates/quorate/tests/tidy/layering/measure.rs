//! The measurements behind the structural limits in `layering.rs`.

use super::imports::Imports;
use super::source::visit;
use super::tokens::{Token, tokens};
use std::path::Path;

/// Returns the product code of a library crate, by path below `src`.
pub(super) fn sources(src: &Path) -> Vec<(String, Vec<Token>)> {
    let mut files = Vec::new();
    visit(&src.join("lib.rs"), &mut files);
    let name = |file: &Path| file.strip_prefix(src).expect("it is below src").display().to_string();
    files.into_iter().map(|(file, tokens)| (name(&file), tokens)).collect()
}

/// Whether the code reduces the kind of a shard to a boolean.
pub(super) fn tests_for_eventual(tokens: &[Token]) -> bool {
    let code: String = tokens.iter().map(|token| &*token.text).collect();
    let is_tested = |rest: &str| {
        let after_call = rest.strip_prefix('(').and_then(|rest| rest.split_once(')'));
        let rest = after_call.map_or(rest, |(_, rest)| rest);
        rest.starts_with(".is_some()") || rest.starts_with(".is_none()")
    };
    ["is_eventual(", "copies.contains_key"].iter().any(|test| code.contains(test))
        || ["eventual", ".copy"].iter().any(|name| code.split(name).skip(1).any(is_tested))
}

/// Merges each top-level module with its submodules.
pub(super) fn top_level(graph: &Imports) -> Imports {
    let top = |module: &String| module.split("::").next().unwrap_or_default().to_owned();
    let mut merged = Imports::new();
    for (module, imports) in graph {
        let others = imports.iter().map(top).filter(|other| *other != top(module));
        merged.entry(top(module)).or_default().extend(others);
    }
    merged
}

/// Returns the modules that remain after repeatedly removing those that import no remaining one.
pub(super) fn cyclic(mut graph: Imports) -> Vec<String> {
    while let Some(leaf) =
        graph.keys().find(|it| graph[*it].iter().all(|other| !graph.contains_key(other))).cloned()
    {
        graph.remove(&leaf);
    }
    graph.into_keys().collect()
}

#[test]
fn the_measurements_find_what_they_look_for() {
    let code = tokens("fn f(&self) { self.eventual(shard).is_some(); }");
    assert!(tests_for_eventual(&code) && !tests_for_eventual(&tokens("self.eventual(shard)?")));
    let graph = |edges: [(&str, &str); 2]| edges.map(|(a, b)| (a.into(), [b.into()].into())).into();
    assert_eq!(cyclic(top_level(&graph([("a::x", "b"), ("b", "a::y")]))), ["a", "b"]);
    assert!(cyclic(top_level(&graph([("a::x", "a"), ("b", "a::y")]))).is_empty());
}
