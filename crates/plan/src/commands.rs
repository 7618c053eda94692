//! The commands that build a planned cluster.

use crate::cluster::{Cluster, Consistency, Node, Space};
use quorate_base::text::shell_quote;
use serde::Serialize;

/// An option of `quorate space`, with its value unless it is a switch.
type SpaceOption = (&'static str, Option<String>);

/// Shell commands, and where to run them.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Step {
    pub(crate) comment: String,
    pub(crate) commands: Vec<String>,
}

pub(crate) fn steps(cluster: &Cluster) -> Vec<Step> {
    let step = |comment: String, commands| Step { comment, commands };
    let serve = |join: &str, Node { name, region, zone, .. }: &Node| {
        format!("quorate serve {join}--name {name} --region {region} --zone {zone}")
    };
    let mut steps = match &cluster.nodes[..] {
        [] => Vec::new(),
        [only] => {
            vec![step(format!("on a machine in {}", only.region), vec!["quorate serve".into()])]
        }
        [first, others @ ..] => vec![
            step(
                "on the first machine".into(),
                vec![serve("", first), "quorate cluster token".into()],
            ),
            step(
                "one on each other machine; JOIN is the --join and --token printed above".into(),
                others.iter().map(|node| serve("JOIN ", node)).collect(),
            ),
            step(
                "on the first machine, once `quorate status` is healthy".into(),
                space_commands(cluster)
                    .iter()
                    .map(|(space, options)| space_line(space, options))
                    .collect(),
            ),
        ],
    };
    let (byzantine, others): (Vec<_>, Vec<_>) =
        cluster.spaces.iter().partition(|it| is_byzantine(it));
    for Space { name, .. } in byzantine {
        let comment = format!("on each machine that {name}.toml lists");
        steps.push(step(comment, vec![format!("quorate space accept {name}.toml")]));
    }
    let comment = "use a bucket in a different region, if the data may go there";
    steps.push(step(comment.into(), backups(cluster, others)));
    steps.retain(|step| !step.commands.is_empty());
    steps
}

/// Returns the options with which to create each space, or to alter the default one. Longer prefixes
/// come first, so that no space inherits the settings of another.
pub fn space_commands(cluster: &Cluster) -> Vec<(&Space, Vec<SpaceOption>)> {
    let mut spaces = Vec::from_iter(cluster.spaces.iter().filter(|_| cluster.nodes.len() > 1));
    spaces.sort_by_key(|space| std::cmp::Reverse(space.prefix.len()));
    spaces
        .into_iter()
        .map(|it| (it, options(cluster, it)))
        .filter(|(_, options)| !options.is_empty())
        .collect()
}

fn options(cluster: &Cluster, space: &Space) -> Vec<SpaceOption> {
    let it = &space.settings;
    let mut options = Vec::new();
    let mut add = |name, value: String, is_needed: bool| {
        options.extend((is_needed && !value.is_empty()).then_some((name, Some(value))));
    };
    add("prefix", space.prefix.clone(), true);
    add("consistency", it.consistency.name().into(), it.consistency != Consistency::Strong);
    add("replicas", it.replicas.to_string(), it.replicas != 3);
    add("regions", it.regions.join(","), true);
    add("voters", it.voters.join(","), it.voters.len() < cluster.regions().len());
    add("leaders", it.leaders.clone().unwrap_or_default(), true);
    add("readers", it.readers.join(","), true);
    // Links between regions fail partially, which only this election rule survives.
    add("consensus", "paxos".into(), it.voters.len() > 1);
    if let Some(ms) = it.stale_ms {
        add(
            "stale",
            if ms.is_multiple_of(1_000) { format!("{}s", ms / 1_000) } else { format!("{ms}ms") },
            true,
        );
        add("stale-for", "all".into(), true);
    }
    if is_byzantine(space) {
        let inside = Vec::from_iter(
            cluster.nodes.iter().filter(|node| it.is_served_by(node)).map(|node| &*node.name),
        );
        add("gateways", if it.strict { inside.join(",") } else { "all".into() }, true);
        add("max-size", format!("{}gb", space.data_gb.floor() + 1.0), true);
    } else if it.strict {
        options.push(("strict", None));
        let escapes = |other: &Space| {
            let is_covered = other.settings.strict
                && other.settings.regions.iter().all(|region| it.regions.contains(region));
            other.prefix.starts_with(&space.prefix) && !is_covered
        };
        options.extend(cluster.spaces.iter().any(escapes).then_some(("release", None)));
    }
    options
}

fn space_line(space: &Space, options: &[SpaceOption]) -> String {
    let verb = if space.prefix.is_empty() { "alter" } else { "create" };
    let flags = String::from_iter(options.iter().map(|(name, value)| match value {
        Some(value) if value.starts_with('-') => format!(" --{name}={}", shell_quote(value)),
        Some(value) => format!(" --{name} {}", shell_quote(value)),
        None => format!(" --{name}"),
    }));
    let charter =
        if is_byzantine(space) { format!(" > {}.toml", space.name) } else { String::new() };
    format!("quorate space {verb} {}{flags}{charter}", space.name)
}

/// A backup holds only the strict spaces that may be in its region, so it may take several.
pub(crate) fn backups(cluster: &Cluster, mut spaces: Vec<&Space>) -> Vec<String> {
    let follow = |region: Option<&String>| {
        let is_left_out = |it: &&Space| {
            is_byzantine(it)
                || it.settings.strict
                    && region.is_some_and(|own| !it.settings.regions.contains(own))
        };
        let names = Vec::from_iter(cluster.spaces.iter().filter(is_left_out).map(|it| &*it.name));
        let mut options =
            region.map_or(String::new(), |it| format!("-{0} --region {0}", shell_quote(it)));
        if !names.is_empty() {
            options += &format!(" --without {}", shell_quote(&names.join(",")));
        }
        format!("quorate backup follow s3://BUCKET{options} --keep 7d")
    };
    if !spaces.iter().any(|it| it.settings.strict) {
        return spaces.first().map(|_| follow(None)).into_iter().collect();
    }
    spaces.retain(|it| it.settings.strict);
    let mut commands = Vec::new();
    while let Some(region) =
        spaces.iter().flat_map(|it| &it.settings.regions).min_by_key(|region| {
            let left = spaces.iter().filter(|it| !it.settings.regions.contains(region)).count();
            (left, cluster.nodes.iter().filter(|node| node.region == **region).count())
        })
    {
        commands.push(follow(Some(region)));
        spaces.retain(|it| !it.settings.regions.contains(region));
    }
    commands
}

fn is_byzantine(space: &Space) -> bool {
    space.settings.consistency == Consistency::Byzantine
}
