//! Migrations that a key blocks.

use super::Health::Degraded;
use super::{Problem, called};
use crate::survey::Survey;
use quorate_base::text::shell_quote;
use std::collections::BTreeSet;

pub(super) fn find(survey: &Survey, found: &mut Vec<Problem>) {
    let (spaces, mut reported) = (survey.spaces(), BTreeSet::new());
    for facts in survey.answers() {
        for shard in &facts.shards {
            let Some(blocked) = &shard.blocked_move else { continue };
            let (Some(from), Some(to)) = (spaces.get(&shard.space), spaces.get(&blocked.space))
            else {
                continue;
            };
            if !reported.insert((shard.space, blocked.space)) {
                continue;
            }
            let what = format!(
                "keys cannot migrate from space {} to the eventual space {}: one is {}",
                from.name, to.name, blocked.key_is
            );
            let advice = format!(
                "the log of {} names the key and a remedy; or undo the change",
                called(&[facts.node])
            );
            let undo = if to.prefix.len() > from.prefix.len() {
                format!("quorate space drop {} --keep --as strong", shell_quote(&to.name))
            } else {
                format!("quorate space undrop {}", shell_quote(&from.name))
            };
            let for_ms = facts.time_ms.saturating_sub(blocked.since_ms);
            found.push(Problem::new(Degraded, &[], what, advice).run(undo).lasting(Some(for_ms)));
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::health::problems;
    use crate::survey::testing::{survey, with_eventual};
    use serde_json::json;

    #[test]
    fn a_blocked_migration_is_reported_once_with_its_undo() {
        for (prefix, undo) in [
            ("", "quorate space drop likes --keep --as strong"),
            ("like:s", "quorate space undrop default"),
        ] {
            let mut nodes = with_eventual();
            for (at, node) in nodes.iter_mut().enumerate() {
                (0..2).for_each(|id| node["spaces"][id]["id"] = json!(id));
                node["spaces"][0]["prefix"] = json!(prefix);
                node["shards"][at % 2]["blocked_move"] = json!({"space": 1, "key_is": "a stream"});
            }
            let found = problems(&survey(&nodes));
            assert!(found.len() == 1 && found[0].what.ends_with("one is a stream"), "{found:?}");
            assert_eq!(found[0].commands, [undo]);
        }
    }
}
