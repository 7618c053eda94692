//! The verdict on the whole cluster, as this node sees it.

use super::Metrics;
use quorate_client::health::{Health, kinds, problems};
use quorate_client::survey::Survey;
use quorate_client::verdict::Serves;

pub(super) fn all(survey: &Survey, out: &mut Metrics) {
    let problems = problems(survey);
    out.gauge("healthy", "1 if quorate status would exit with 0.", u8::from(problems.is_empty()));
    out.family("problems", "gauge", "The problems that quorate status would list.");
    for kind in kinds() {
        for health in [Health::Degraded, Health::Down] {
            let count = problems.iter().filter(|it| it.kind == kind && it.health == health).count();
            out.sample("problems", &[("kind", kind), ("health", health.name())], count);
        }
    }
    let spaces = survey.verdict();
    out.family(
        "space_serves",
        "gauge",
        "1 if a space serves, 0 if not; absent if that is unknown.",
    );
    for space in spaces.iter().filter(|it| it.serves != Serves::Unknown) {
        out.sample(
            "space_serves",
            &[("space", &space.name)],
            u8::from(space.serves == Serves::Yes),
        );
    }
    out.family(
        "space_survives_failures",
        "gauge",
        "Further node failures that a space is proved to survive.",
    );
    for space in &spaces {
        out.sample(
            "space_survives_failures",
            &[("space", &space.name)],
            space.survives.unwrap_or(0),
        );
    }
    out.family("space_stalled_seconds", "gauge", "The age of a space's oldest overdue work.");
    for space in &spaces {
        let ms = space.stalled.iter().map(|it| it.for_ms).max().unwrap_or(0);
        out.sample("space_stalled_seconds", &[("space", &space.name)], ms / 1_000);
    }
}
