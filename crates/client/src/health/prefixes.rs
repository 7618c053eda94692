//! Spaces whose prefix was written as a pattern.

use super::Health::Healthy;
use super::Problem;
use crate::survey::Survey;
use quorate_base::text::shell_quote;

pub(super) fn find(survey: &Survey, found: &mut Vec<Problem>) {
    for space in survey.spaces().values() {
        let Err(wildcard) = space.check_prefix() else { continue };
        let what = format!("space {}: {wildcard}", space.name);
        let advice =
            "a prefix cannot be altered, so create a space with the right one, then drop this one";
        found.push(match survey.map() {
            Some(_) => {
                let advice = format!("{advice}. If the * is part of the key names, confirm it");
                let confirm =
                    format!("quorate space alter {} --literal-prefix", shell_quote(&space.name));
                Problem::new(Healthy, &[], what, advice).run(confirm)
            }
            None => Problem::new(Healthy, &[], what, format!("{advice} (in a cluster)")),
        });
    }
    for space in survey.byzantine() {
        let Err(wildcard) = quorate_base::prefix::check(space.status.prefix.as_bytes()) else {
            continue;
        };
        let what = format!("space {}: {wildcard}", space.status.name);
        let advice =
            "other keys are stored in ordinary spaces; to protect them, create another space";
        found.push(Problem::new(Healthy, &[], what, advice));
    }
}

#[cfg(test)]
mod tests {
    use crate::health::{problems, warnings};
    use crate::survey::testing::{survey, with_reader};
    use serde_json::json;

    #[test]
    fn an_unconfirmed_pattern_is_a_warning_and_no_problem() {
        let mut nodes = with_reader();
        let before = problems(&survey(&nodes));
        for node in &mut nodes {
            node["spaces"]
                .as_array_mut()
                .unwrap()
                .push(json!({"id": 9, "name": "people", "prefix": "user:*"}));
            node["residency"] =
                json!({"rules": [{"space": "people", "regions": ["eu"], "state": "enforced"}]});
        }
        let found = warnings(&survey(&nodes));
        assert!(found[0].what.contains("did you mean 'user:'"), "{found:?}");
        assert_eq!(found[0].commands, ["quorate space alter people --literal-prefix"]);
        assert!(survey(&nodes).residency().rules[0].notes()[0].contains("not a pattern"));
        assert_eq!(problems(&survey(&nodes)), before);

        for node in &mut nodes {
            node["spaces"].as_array_mut().unwrap().last_mut().unwrap()["literal_prefix"] =
                json!(true);
        }
        assert_eq!(warnings(&survey(&nodes)), []);
        assert!(survey(&nodes).residency().rules[0].notes().is_empty());
    }
}
