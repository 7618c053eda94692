//! The user-visible names of election rules, and their numbers in the cluster map.

use quorate_log::ElectionRule;

const RULES: [(ElectionRule, &str, u8); 2] =
    [(ElectionRule::Raft, "raft", 0), (ElectionRule::Paxos, "paxos", 1)];

/// Returns the rule's user-visible name.
pub fn name_of(rule: ElectionRule) -> &'static str {
    RULES.into_iter().find(|(one, ..)| *one == rule).map_or("raft", |(_, name, _)| name)
}

/// Parses a rule's name, ignoring case.
pub fn named(word: &[u8]) -> Option<ElectionRule> {
    let is_it = |(_, name, _): &(_, &str, _)| word.eq_ignore_ascii_case(name.as_bytes());
    RULES.into_iter().find(is_it).map(|(rule, ..)| rule)
}

/// Returns the rule's number in encoded maps and changes.
pub(super) fn number_of(rule: ElectionRule) -> u8 {
    RULES.into_iter().find(|(one, ..)| *one == rule).map_or(0, |(.., number)| number)
}

/// Returns `None` for a rule of a later release.
pub(super) fn numbered(number: u8) -> Option<ElectionRule> {
    RULES.into_iter().find(|(.., one)| *one == number).map(|(rule, ..)| rule)
}

/// The meta group's rule. The group must tolerate partial partitions,
/// because replica moves and space changes depend on it.
pub(crate) const OF_META_GROUP: ElectionRule = ElectionRule::Paxos;
