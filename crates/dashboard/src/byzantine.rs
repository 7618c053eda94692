//! Each byzantine space, and the state of its replicas.

use quorate_client::health::byzantine_problems;
use quorate_client::survey::Survey;
use quorate_client::survey::byzantine::{ByzantineSpace, Replica};
use quorate_client::terminal::{bytes, count};
use serde::Serialize;

#[derive(Debug, Serialize)]
pub(crate) struct Space {
    name: String,
    holds: bool,
    text: String,
    notes: Vec<String>,
}

pub(crate) fn spaces(survey: &Survey) -> Vec<Space> {
    survey.byzantine().iter().map(describe).collect()
}

fn describe(space: &ByzantineSpace) -> Space {
    let status = &space.status;
    let note = |replica: &Replica| {
        let leads = status.leader.as_ref() == Some(&replica.status.name);
        let fine = if leads { "is up to date, and leads" } else { "is up to date" };
        format!("{} {}", replica.status.name, replica.problem().as_deref().unwrap_or(fine))
    };
    let text = match status.version {
        0 => "is not running on any node that this one reaches".into(),
        version => format!(
            "has {} ({} of {}) at block {}, under charter {version} ({:.8})",
            count(status.keys as usize, "key"),
            bytes(status.bytes),
            bytes(status.bytes_max),
            status.index,
            status.fingerprint
        ),
    };
    let (holds, notes) =
        (byzantine_problems(space).is_empty(), space.replicas.iter().map(note).collect());
    Space { name: status.name.clone(), holds, text, notes }
}
