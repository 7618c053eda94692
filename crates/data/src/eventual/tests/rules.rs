//! Generates the table of merge rules in `docs/eventual.md` by running each `merge` line of
//! `commands/examples.txt`. Regenerate it with `QUORATE_BLESS=1 cargo test -p quorate-data rules`.

use super::{Replica, concurrently};
use crate::command::{Merging, Spec, flag};
use crate::commands::all;
use crate::testing::examples::{Merge, commands, merges};
use std::collections::BTreeSet;
use std::fmt::Write as _;

const BEGIN: &str = "<!-- rules:begin -->\n";
const END: &str = "<!-- rules:end -->";

fn names(merging: impl Fn(Option<Merging>) -> bool) -> impl Iterator<Item = &'static Spec> {
    all().filter(move |spec| spec.is(flag::WRITE) && merging(spec.usual_merging()))
}

fn name_in(line: &str) -> String {
    line.split(' ').next().expect("a command has a name").to_lowercase()
}

/// A reply without its syntax.
fn words(reply: &str) -> String {
    let is_value = |line: &&str| !line.is_empty() && !line.starts_with(['*', '$']);
    let lines = reply.split('|').filter(is_value).map(|line| line.trim_start_matches(':'));
    lines.collect::<Vec<_>>().join(" ")
}

fn table() -> String {
    let mut table = String::from(
        "| command | rule | before | replica A | replica B, later | merged \
         |\n|---|---|---|---|---|---|\n",
    );
    for Merge { rule, before, here, there, query } in merges() {
        let seen = concurrently(before, [here, there])
            .map(|mut replica| words(&replica.harness.run(query)));
        assert_eq!(seen[0], seen[1], "{here}, {there}");
        let name = name_in(here).to_uppercase();
        let before: Vec<_> = commands(before).map(|line| format!("`{line}`")).collect();
        let before = before.join(", ");
        let outcome = if seen[0].is_empty() { "nothing" } else { &seen[0] };
        writeln!(
            table,
            "| {name} | {rule} | {before} | `{here}` | `{there}` | `{query}`: {outcome} |"
        )
        .expect("a string takes all");
    }
    let list = |merging| {
        let names = names(move |of| of == Some(merging)).map(|spec| spec.name.to_uppercase());
        names.collect::<BTreeSet<_>>().into_iter().collect::<Vec<_>>().join(", ")
    };
    writeln!(
        table,
        "\n**Need agreement:** {}; SET, ZADD and GEOADD with NX; SET with IFEQ and the like; \
         MSETEX with NX or XX; HSETEX with FNX; \
         COPY and RESTORE without \
         REPLACE; BITFIELD with SET or INCRBY; BITOP, SORT and the commands that store a result, except \
         SUNIONSTORE, if the destination is also a source. Two clients could both succeed, get the \
         same element, or overwrite each other's change.\n\n**Not possible:** \
         {}; HSETEX with a TTL; RESTORE of a stream or of field TTLs. \
         They need a total order of writes, or another space.",
        list(Merging::NeedsAgreement),
        list(Merging::Refused)
    )
    .expect("a string takes all");
    table
}

#[test]
fn the_manual_has_the_rules() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/eventual.md");
    let page = std::fs::read_to_string(path).expect("the page is there");
    let (head, rest) = page.split_once(BEGIN).expect("the table begins somewhere");
    let (found, tail) = rest.split_once(END).expect("and ends");
    let table = table();
    if std::env::var_os("QUORATE_BLESS").is_some() {
        std::fs::write(path, [head, BEGIN, &table, END, tail].concat()).expect("it can be written");
    } else {
        assert!(
            found == table,
            "the table is stale: run QUORATE_BLESS=1 cargo test -p quorate-data rules"
        );
    }
}

#[test]
#[ignore = "long"]
fn all_pairs_of_commands_converge() {
    for Merge { before, here, .. } in merges() {
        for Merge { before: others, here: there, .. } in merges() {
            let before = [*before, *others].join(";");
            let [mut one, mut other]: [Replica; 2] = concurrently(&before, [here, there]);
            assert_eq!(one.views(), other.views(), "{before}: {here}, {there}");
        }
    }
}
