//! Checks that the table has every example that a command's `Spec` calls for.

use super::*;
use crate::command::demand::Demand;
use crate::command::{Merging, Spec, flag};
use crate::testing::events_of_redis;
use std::collections::BTreeSet;

#[test]
fn every_command_has_a_complete_entry() {
    let (mut report, empty) = (Vec::new(), Entry::default());
    for spec in crate::commands::all() {
        let entry = all().iter().find(|entry| entry.name == spec.name).unwrap_or(&empty);
        let lines = missing(spec, entry);
        if !lines.is_empty() {
            report.push(format!("{}\n  {}", spec.name.to_uppercase(), lines.join("\n  ")));
        }
    }
    assert!(report.is_empty(), "src/commands/examples.txt lacks:\n\n{}\n", report.join("\n\n"));
}

#[test]
fn every_entry_is_of_one_command_and_names_known_groups() {
    let mut names = BTreeSet::from_iter(crate::commands::all().map(|spec| spec.name));
    let filled = all().iter().flat_map(|entry| &entry.fills).map(|(group, _)| *group);
    let groups = BTreeSet::from_iter(filled.chain([ANY_GROUP, RARE_GROUP]));
    for Entry { name, follows, .. } in all() {
        assert!(names.remove(name.as_str()), "{name} has two entries, or is not a data command");
        for (group, _) in follows {
            assert!(groups.contains(group), "{name}: {group} is not among {groups:?}");
        }
    }
}

#[test]
fn a_call_that_fails_and_examples_of_other_commands_do_not_count() {
    let spec = crate::commands::all().find(|spec| spec.name == "blpop").unwrap();
    let entries = parse("BLPOP\n call BLPOP s 0; GET s\n follow list: LPOP K\n cold LPOP l");
    let lines = missing(spec, &entries[0]);
    let kinds = Vec::from_iter(lines.iter().filter_map(|line| line.split(' ').next()));
    assert_eq!(kinds, ["call", "follow", "cold", "timeout"]);
}

/// Returns the outline of each line that `entry` lacks.
fn missing(spec: &Spec, entry: &Entry) -> Vec<String> {
    let (name, mut lines) = (spec.name.to_uppercase(), Vec::new());
    let is_own = |line| is_call_of(&name, line);
    if !entry.calls.iter().any(|script| succeeds(&name, script)) {
        lines.push(format!("call    {name} ... (a call that succeeds)"));
    }
    lines.extend(missing_acl(spec));
    if spec.is(flag::WRITE) {
        lines.extend(missing_events(spec, entry));
        // RESTORE's binary argument does not fit in the manual.
        let merges = matches!(spec.usual_merging(), Some(Merging::Merges | Merging::Whole))
            && !matches!(spec.name, "restore" | "restore-asking");
        if merges && !entry.merges.iter().any(|merge| is_own(merge.here)) {
            lines.push(format!("merge   [BEFORE |] {name} ... | LATER COMMAND | QUERY => RULE"));
        }
        // Only MIGRATE sends RESTORE-ASKING.
        let mut templates = entry.fills.iter().chain(&entry.follows);
        if spec.name != "restore-asking" && !templates.any(|(_, line)| is_own(line)) {
            lines.push(format!("follow  GROUP: {name} ..."));
        }
    }
    let demands_part = matches!(
        spec.demand,
        Demand::Part(..)
            | Demand::Drawn(..)
            | Demand::Bytes(_)
            | Demand::Intersection
            | Demand::Difference
            | Demand::ByArguments(_)
    );
    if demands_part && !entry.cold.iter().any(|line| is_own(line)) {
        lines.push(format!("cold    {name} ..."));
    }
    if spec.is(flag::BLOCKING) && !entry.timeouts.iter().any(|(line, _)| is_own(line)) {
        lines.push(format!("timeout {name} ... => {name} ..."));
    }
    lines
}

fn missing_acl(spec: &Spec) -> Vec<String> {
    let known = acl_categories();
    let own = (!known.contains_key(spec.name)).then(|| "acl     CATEGORIES".to_owned());
    let subs = spec.subs.iter().map(|sub| sub.name);
    let subs = subs.filter(|sub| !known.contains_key(&format!("{}|{sub}", spec.name)));
    own.into_iter().chain(subs.map(|sub| format!("acl     {sub}: CATEGORIES"))).collect()
}

fn missing_events(spec: &Spec, entry: &Entry) -> Vec<String> {
    let recorded = events_of_redis().into_iter().map(|(words, _)| words.join(&b' '));
    let recorded = recorded.map(|line| String::from_utf8_lossy(&line).into_owned());
    let listed = entry.events.iter().filter_map(|(script, _)| commands(script).last());
    let lines = Vec::from_iter(recorded.chain(listed.map(String::from)));
    let subs = spec.subs.iter().filter(|sub| sub.name != "help");
    subs.map(|sub| format!("{} {}", spec.name, sub.name))
        .chain(spec.subs.is_empty().then(|| spec.name.to_owned()))
        .filter(|name| !lines.iter().any(|line| is_call_of(name, line)))
        .map(|name| format!("events  {} ... => EVENT KEY, ...", name.to_uppercase()))
        .collect()
}

/// Whether the script calls `name` and gets a reply that is not an error.
fn succeeds(name: &str, script: &str) -> bool {
    let mut harness = Harness::in_database(0);
    let mut is_answered =
        |line: &str| run(&mut harness, line).starts_with(|first: char| first != '-');
    setup().for_each(|line| assert!(is_answered(line), "setup {line}"));
    commands(script).any(|line| is_answered(line) && is_call_of(name, line))
}

/// `name` may include a subcommand.
fn is_call_of(name: &str, line: &str) -> bool {
    let mut words = line.split(' ');
    name.split(' ').all(|part| words.next().is_some_and(|word| word.eq_ignore_ascii_case(part)))
}
