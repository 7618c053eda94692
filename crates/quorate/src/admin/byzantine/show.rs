//! Prints the state of a byzantine space.

use quorate_base::text::printable;
use quorate_client::args::At;
use quorate_client::health::byzantine_problems;
use quorate_client::output;
use quorate_client::survey::Survey;
use quorate_client::survey::byzantine::ByzantineSpace;
use quorate_client::terminal::{Line, Style, bytes, cell, count, fitted, table};
use quorate_cluster::status::ByzantineStatus;
use serde_json::json;

pub(in crate::admin) fn show(at: &At, name: &str) -> String {
    let Some(space) = Survey::take(at).byzantine().into_iter().find(|it| it.status.name == name)
    else {
        return format!(
            "space '{name}' is byzantine; `quorate status` says why it has no status. If it was forgotten, `quorate space drop {name}` frees its prefix"
        );
    };
    output::fields(json!({ "byzantine": space }));
    let status = &space.status;
    let mut text = format!(
        "name        {name}\nprefix      {}\nconsistency byzantine\n",
        printable(&status.prefix)
    );
    if !space.replicas.is_empty() {
        text += &format!(
            "version     {}\nfingerprint {}\nkeys        {}\nsize        {} of {}\n",
            status.version,
            status.fingerprint,
            status.keys,
            bytes(status.bytes),
            bytes(status.bytes_max)
        );
        let rights = status
            .rights
            .iter()
            .map(|it| [&it.gateway, &it.access, &it.prefix].map(|it| cell(printable(it))).into());
        for lines in
            [replicas(&space, usize::MAX), table(&["GATEWAY", "MAY", "PREFIX"], rights.collect())]
        {
            text.push('\n');
            text.extend(lines.iter().map(|line| line.show(false, usize::MAX) + "\n"));
        }
    }
    for problem in byzantine_problems(&space) {
        text += &format!("\n{}\n  → {}", problem.title(), problem.whole_advice());
    }
    text
}

pub(in crate::admin) fn title(ByzantineSpace { status, .. }: &ByzantineSpace) -> String {
    format!(
        "Byzantine space {}: charter {} ({:.8}), {}, {} of {}",
        status.name,
        status.version,
        status.fingerprint,
        count(status.keys as usize, "key"),
        bytes(status.bytes),
        bytes(status.bytes_max)
    )
}

pub(in crate::admin) fn replicas(space: &ByzantineSpace, width: usize) -> Vec<Line> {
    let rows = space.replicas.iter().map(|it| &it.status).map(|replica| {
        let style = match replica.state.as_str() {
            "ok" => Style::Good,
            "wrong" | "down" | "lost" | "damaged" => Style::Bad,
            _ => Style::Warn,
        };
        let leads = space.status.leader.as_ref() == Some(&replica.name);
        vec![
            cell(&replica.name),
            cell(&replica.address),
            (style, replica.state.clone()),
            cell(if leads { "leader" } else { "follower" }),
            cell(replica.index),
            cell(replica.faults),
            cell(&replica.last_fault),
        ]
    });
    let titles = [
        ("REPLICA", 0),
        ("ADDRESS", 2),
        ("STATE", 0),
        ("ROLE", 1),
        ("BLOCK", 0),
        ("FAULTS", 0),
        ("LAST FAULT", 3),
    ];
    fitted(&titles, rows.collect(), width)
}

/// Says what removing the unreachable nodes does to a space.
pub(in crate::admin) fn recovery_warning(
    ByzantineStatus { name, available, .. }: &ByzantineStatus,
) -> String {
    let outcome = if *available {
        "Replace them in its charter"
    } else {
        "Without a quorum it STOPS PERMANENTLY, and only `quorate space export` can rescue its data"
    };
    format!("The byzantine space {name} loses its members on the removed nodes. {outcome}.")
}
