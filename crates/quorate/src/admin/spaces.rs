//! `quorate space`: a wrapper around `QUORATE SPACE`.

pub(super) mod enforcement;
mod placement;

use super::{byzantine, end};
use crate::cli::byzantine::NewConsistency;
use crate::cli::{SpaceArgs, SpaceOptions, SpaceVerb};
use quorate_base::prefix;
use quorate_base::text::{printable, shell_quote};
use quorate_client::args::Durability;
use quorate_client::connection::RequestError;
use quorate_client::connection::ask_any;
use quorate_client::output;
use quorate_client::survey::Survey;
use quorate_client::terminal::{Cell, cell, table};
use quorate_cluster::elections::name_of;
use quorate_cluster::residency::POSTPONED_REPLY;
use quorate_cluster::status::MemberStatus;
use quorate_cluster::{locality, regions};
use quorate_resp::ErrorCode;
use serde_json::{Value, json};
use std::process::ExitCode;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// How long an answer may take: keys may have to be counted, or deleted.
const TIMEOUT: Duration = Duration::from_secs(30);

/// How long a node may search for keys that an eventual space cannot hold.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(3_600);

/// How long a change waits for an earlier one, and the pause between retries.
const SETTLING_TIMEOUT: Duration = Duration::from_secs(300);
const SETTLING_PAUSE: Duration = Duration::from_millis(200);

/// The width at which the list is truncated.
const WIDTH: usize = 200;

/// `quorate space`.
pub(crate) fn space(args: &SpaceArgs) -> ExitCode {
    if let Err(why) = check_prefix(args).and_then(|()| enforcement::check_databases(args)) {
        return end(Err(why));
    }
    let done = match &args.verb {
        SpaceVerb::Byzantine(verb) => byzantine::run(&args.at, verb),
        SpaceVerb::Create {
            name,
            prefix,
            shards,
            consistency: Some(NewConsistency::Byzantine),
            options,
            members,
        } => {
            let mut given =
                words_of(options).into_iter().step_by(2).chain(shards.map(|_| "SHARDS".into()));
            let applies = ["REPLICAS", "MAXSIZE", "REGIONS", "LITERAL"];
            match given.find(|word| !applies.contains(&word.as_str())) {
                Some(word) => Err(format!(
                    "--{} does not apply to a byzantine space, which takes --replicas, --regions, \
                     --max-size, --gateways, --writers and --members",
                    word.to_lowercase()
                )),
                None => byzantine::create(&args.at, (name, prefix), options, members),
            }
        }
        SpaceVerb::Create { members, .. }
            if members.rules.is_some() || members.resume.is_some() =>
        {
            Err("--rules and --resume need --consistency byzantine".into())
        }
        SpaceVerb::Create { members, .. }
            if !members.gateways.is_empty()
                || !members.writers.is_empty()
                || !members.members.is_empty() =>
        {
            Err("--gateways, --writers and --members need --consistency byzantine".into())
        }
        SpaceVerb::List => ask(args, &["LIST"])
            .inspect(|spaces| output::fields(json!({ "spaces": spaces })))
            .map(|spaces| list(&spaces) + promised(args, &spaces)),
        SpaceVerb::Show { name } => {
            let space = ask(args, &["SHOW", name]).inspect(|it| {
                output::fields(json!({ "space": it }));
            });
            space.map(|space| match is_eventual(&space) {
                _ if is_byzantine(&space) => byzantine::show(&args.at, name),
                true => show(&space),
                false => show(&space) + &placement::describe(&space, &Survey::take(&args.at)),
            })
        }
        SpaceVerb::Create { name, prefix, shards, consistency, options, .. } => {
            let mut words =
                vec!["CREATE".to_owned(), name.clone(), "PREFIX".into(), prefix.clone()];
            words.extend(shards.iter().flat_map(|n| ["SHARDS".into(), n.to_string()]));
            let kind = consistency.map(|kind| format!("{kind:?}").to_lowercase());
            words.extend(kind.into_iter().flat_map(|kind| ["CONSISTENCY".into(), kind]));
            words.extend(words_of(options));
            let made =
                format!("created space '{name}' for keys that begin with '{}'", printable(prefix));
            let made = match consistency {
                Some(NewConsistency::Eventual) => format!(
                    "{made}\nit serves on both sides of a partition once `quorate space show \
                     {name}` says settled"
                ),
                _ => made,
            };
            change(args, &words, made).and_then(|made| conclude(args, name, options, made))
        }
        SpaceVerb::Alter { name, shards, options } => {
            alter(args, name, shards.as_ref().map(ToString::to_string), options)
        }
        SpaceVerb::Drop { name, keep, kept_as, delete, release } => {
            if ask(args, &["SHOW", name]).is_ok_and(|space| is_byzantine(&space))
                && let Err(why) = byzantine::check_forgotten(&args.at, name)
            {
                return end(Err(why));
            }
            let mut words = vec!["DROP".to_owned(), name.clone()];
            words.extend(keep.then(|| "KEEP".to_owned()));
            words.extend(kept_as.map(|consistency| consistency.kind().name().to_owned()));
            words.extend(delete.then(|| "DELETE".to_owned()));
            words.extend(["RELEASE", "yes"].map(String::from).into_iter().filter(|_| *release));
            change(args, &words, format!("dropped space '{name}'")).map_err(|why| {
                why.replace("DROP name KEEP to", "--keep to")
                    .replace("DROP name DELETE", "--delete")
            })
        }
        SpaceVerb::Undrop { name, release } => {
            let mut words = vec!["UNDROP".to_owned(), name.clone()];
            words.extend(["RELEASE", "yes"].map(String::from).into_iter().filter(|_| *release));
            change(args, &words, format!("space '{name}' stays; its keys are returning")).inspect(
                |_| {
                    eprintln!(
                        "note: a residency rule that the drop has lifted or widened stays so; \
                     `quorate residency show` lists the rules in effect"
                    );
                },
            )
        }
    };
    end(done.map(|text| text.trim_end().to_owned()))
}

fn alter(
    args: &SpaceArgs,
    name: &str,
    shards: Option<String>,
    options: &SpaceOptions,
) -> Result<String, String> {
    let mut words = vec!["ALTER".to_owned(), name.into()];
    words.extend(shards.into_iter().flat_map(|n| ["SHARDS".into(), n]));
    words.extend(words_of(options));
    if words.len() == 2 {
        return Err("specify at least one of --replicas, --durability, --max-size, --eviction, \
                     --consensus, --regions, --unsafe-commands, --split-transactions, --leaders, \
                     --voters, --readers, --stale, --stale-for, --strict, --no-strict, \
                     --literal-prefix, --shards"
            .into());
    }
    let changed = change(args, &words, format!("altered space '{name}'"));
    changed.and_then(|changed| conclude(args, name, options, changed))
}

/// Comes first, since a byzantine space is drafted without any node.
fn check_prefix(args: &SpaceArgs) -> Result<(), String> {
    let SpaceVerb::Create { prefix, options, .. } = &args.verb else { return Ok(()) };
    Ok(prefix::check(prefix.as_bytes(), options.literal_prefix, "--literal-prefix")?)
}

/// Adds warnings to the report of a change, and waits for a residency rule that it has set.
fn conclude(
    args: &SpaceArgs,
    name: &str,
    options: &SpaceOptions,
    report: String,
) -> Result<String, String> {
    warn_of_unused(args, name, options);
    let report = report + &warnings_for(args, name, options);
    let is_created = matches!(args.verb, SpaceVerb::Create { .. });
    if options.no_wait || !(is_created || options.strict || options.regions.is_some()) {
        return Ok(report);
    }
    enforcement::wait(args, name, options, report)
}

/// Warns of options that were accepted, but have no effect.
fn warn_of_unused(args: &SpaceArgs, name: &str, options: &SpaceOptions) {
    if options.durability == Some(Durability::Relaxed) {
        eprintln!("warning: --durability relaxed has no effect: a cluster syncs every write");
    }
    if options.max_size.is_some_and(|bytes| bytes > 0)
        && ask(args, &["SHOW", name]).is_ok_and(|space| space["eviction"] == "noeviction")
    {
        eprintln!("warning: --max-size has no effect without an --eviction policy");
    }
}

/// Returns a note if the cluster overrides a space's relaxed durability.
fn promised(args: &SpaceArgs, spaces: &Value) -> &'static str {
    let mut spaces = spaces.as_array().into_iter().flatten();
    let is_relaxed = spaces.any(|space| space["durability"] == "relaxed");
    if is_relaxed && !Survey::take(&args.at).members().is_empty() {
        "\nrelaxed is not available in a cluster: these spaces are sync"
    } else {
        ""
    }
}

/// Returns warnings if a space needs more nodes than are available, or its bound is very short.
fn warnings_for(args: &SpaceArgs, name: &str, options: &SpaceOptions) -> String {
    let readers = options.readers.as_deref().and_then(|text| locality::parse_readers(text).ok());
    let readers = readers.map(|it| region_warnings(Survey::take(&args.at).members(), &it, 0, None));
    missing_voters(args, name, options)
        + &readers.unwrap_or_default()
        + &short_bound(options).unwrap_or_default()
}

/// Warns of a staleness bound that was probably meant in seconds.
fn short_bound(options: &SpaceOptions) -> Option<String> {
    let ms: u64 =
        options.stale.as_deref()?.trim().parse().ok().filter(|ms| (1..=60).contains(ms))?;
    Some(format!(
        "\nwarning: the bound is {ms} ms, which few reads can meet; for seconds, use {ms}s"
    ))
}

fn missing_voters(args: &SpaceArgs, name: &str, options: &SpaceOptions) -> String {
    let lists = options.voters.iter().chain(&options.regions);
    if let Some(regions) = lists.flat_map(|text| regions::parse(text)).find(|it| !it.is_empty()) {
        // The change has succeeded, so a failed query only loses a warning.
        let replicas = options.replicas.map(u64::from);
        let replicas = replicas.or_else(|| ask(args, &["SHOW", name]).ok()?["replicas"].as_u64());
        let altered = matches!(args.verb, SpaceVerb::Alter { .. }).then_some(name);
        let survey = Survey::take(&args.at);
        return region_warnings(survey.members(), &regions, replicas.unwrap_or(0), altered);
    }
    let Some(wanted) = options.replicas else { return String::new() };
    let survey = Survey::take(&args.at);
    let nodes = survey.members().iter().filter(|member| !member.gateway).count();
    if nodes == 0 || usize::from(wanted) <= nodes {
        return String::new();
    }
    let mut spaces = survey.answers().flat_map(|facts| &facts.spaces);
    let is_eventual = spaces.any(|space| space.name == name && space.is_eventual());
    let odd = if is_eventual { "" } else { " (an odd number)" };
    format!(
        "\n{wanted} replicas need as many nodes, and the cluster has {nodes}: the space has \
         fewer replicas{odd} until others join"
    )
}

/// Lines about regions without nodes, or with fewer nodes than `replicas`. `altered` names the space
/// if it had replicas before.
fn region_warnings(
    members: &[MemberStatus],
    regions: &[String],
    replicas: u64,
    altered: Option<&str>,
) -> String {
    if members.is_empty() {
        return String::new();
    }
    let nodes_in = |region: &String| {
        let holders = members.iter().filter(|member| !member.gateway && !member.draining);
        holders.filter(|member| member.region == *region).count()
    };
    let mut text = String::new();
    for region in regions.iter().filter(|region| nodes_in(region) == 0) {
        text +=
            &format!("\nwarning: region '{}' has no node that can hold data", printable(region));
    }
    let nodes: usize = regions.iter().map(nodes_in).sum();
    if (nodes as u64) < replicas {
        let there = format!("{replicas} replicas need as many nodes, and its regions have {nodes}");
        text += &match altered {
            None => format!("\nwarning: {there}: it has fewer replicas until others join"),
            Some(name) => format!(
                "\nwarning: {there}: replicas outside stay until others join, or until: quorate space \
                 alter {} --replicas {nodes}",
                shell_quote(name)
            ),
        };
    }
    text
}

fn words_of(options: &SpaceOptions) -> Vec<String> {
    let SpaceOptions {
        replicas,
        durability,
        max_size,
        eviction,
        consensus,
        regions,
        unsafe_commands,
        split_transactions,
        leaders,
        voters,
        readers,
        stale,
        stale_for,
        strict,
        no_strict,
        release,
        no_wait: _,
        literal_prefix,
    } = options;
    let replicas = replicas.map(|n| ("REPLICAS", n.to_string()));
    let durability = durability.map(|d| ("DURABILITY", format!("{d:?}").to_lowercase()));
    let consensus = consensus.map(|c| ("CONSENSUS", name_of(c.rule()).to_owned()));
    let regions = regions.clone().map(|names| ("REGIONS", names));
    let size = max_size.map(|bytes| ("MAXSIZE", bytes.to_string()));
    let eviction = eviction.clone().map(|policy| ("EVICTION", policy));
    let unsafe_commands =
        unsafe_commands.map(|how| ("UNSAFE-COMMANDS", format!("{how:?}").to_lowercase()));
    let split =
        split_transactions.map(|how| ("SPLIT-TRANSACTIONS", format!("{how:?}").to_lowercase()));
    let given = [replicas, durability, size, eviction, consensus, regions, unsafe_commands, split];
    let locality = [
        leaders.as_ref().map(|leaders| ("LEADERS", leaders.name().to_owned())),
        voters.clone().map(|names| ("VOTERS", names)),
        readers.clone().map(|names| ("READERS", names)),
        stale.clone().map(|bound| ("STALE", bound)),
        stale_for.clone().map(|whom| ("STALE-FOR", whom)),
    ];
    let residency =
        [(strict, "STRICT", "yes"), (no_strict, "STRICT", "no"), (release, "RELEASE", "yes")];
    let residency = residency.map(|(is_set, word, value)| is_set.then(|| (word, value.to_owned())));
    let literal = literal_prefix.then(|| ("LITERAL", "yes".to_owned()));
    let given = given.into_iter().chain(locality).chain(residency).chain([literal]).flatten();
    given.flat_map(|(word, value)| [word.to_owned(), value]).collect()
}

/// Asks the first of the nodes that answers.
fn ask(args: &SpaceArgs, words: &[&str]) -> Result<Value, String> {
    Ok(try_ask(args, words)?)
}

fn try_ask(args: &SpaceArgs, words: &[&str]) -> Result<Value, RequestError> {
    let searches = matches!(words, ["DROP", _, "KEEP", "eventual", ..])
        || words.windows(2).any(|pair| pair == ["CONSISTENCY", "eventual"]);
    let words = [&["QUORATE", "SPACE"], words].concat();
    ask_any(&args.at, &words, if searches { SEARCH_TIMEOUT } else { TIMEOUT })
}

/// Sends a change, retrying until earlier migrations have finished.
fn change(args: &SpaceArgs, words: &[String], done: String) -> Result<String, String> {
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let until = Instant::now() + SETTLING_TIMEOUT;
    let mut is_printed = false;
    loop {
        let Err(error) = try_ask(args, &words) else { return Ok(done) };
        if error.code() == Some(ErrorCode::TryAgain) && Instant::now() < until {
            if !std::mem::replace(&mut is_printed, true) {
                if error.reply() == Some(POSTPONED_REPLY) {
                    eprintln!("wiping traces of other strict spaces before the release");
                } else {
                    eprintln!("waiting for an earlier cluster change to finish");
                }
            }
            sleep(SETTLING_PAUSE);
            continue;
        }
        return Err(error.into());
    }
}

fn field(space: &Value, name: &str) -> String {
    match &space[name] {
        _ if (name == "consensus" || LOCALITY.contains(&name)) && is_eventual(space) => "-".into(),
        _ if name == "replicas" && space["state"] == "reserved" => "-".into(),
        Value::String(text) => printable(text),
        Value::Null => String::new(),
        other => other.to_string(),
    }
}

fn is_eventual(space: &Value) -> bool {
    space["consistency"] == "eventual"
}

fn is_byzantine(space: &Value) -> bool {
    space["consistency"] == "byzantine"
}

const TITLES: [&str; 9] = [
    "name",
    "prefix",
    "replicas",
    "durability",
    "consistency",
    "consensus",
    "regions",
    "shards",
    "state",
];

/// Fields that `show` prints and `list` omits.
const OF_CACHES: [&str; 2] = ["maxsize", "eviction"];

/// Fields of strong spaces. `list` has a column for each one that some space sets.
const LOCALITY: [&str; 5] = ["leaders", "voters", "readers", "stale", "stale-for"];
const LOCALITY_DEFAULTS: [&str; 5] = ["any", "", "", "off", "readonly"];

fn list(spaces: &Value) -> String {
    let set = LOCALITY.into_iter().zip(LOCALITY_DEFAULTS).chain([("residency", "")]).filter(
        |(title, default)| {
            let mut spaces = spaces.as_array().into_iter().flatten();
            spaces.any(|space| space[title].as_str().is_some_and(|value| value != *default))
        },
    );
    let titles = Vec::from_iter(TITLES.into_iter().chain(set.map(|(title, _)| title)));
    let row = |space: &Value| -> Vec<Cell> {
        titles.iter().map(|title| cell(field(space, title))).collect()
    };
    let rows = spaces.as_array().into_iter().flatten().map(row).collect();
    table(&titles, rows).iter().map(|line| line.show(false, WIDTH) + "\n").collect()
}

fn show(space: &Value) -> String {
    let of_eventual = is_eventual(space).then_some("unsafe-commands");
    let titles = TITLES.into_iter().chain(OF_CACHES).chain(of_eventual);
    let has_split = is_eventual(space) && !space["split-transactions"].is_null();
    let titles = titles.chain(has_split.then_some("split-transactions"));
    let locality = LOCALITY.into_iter().filter(|it| !is_eventual(space) && !space[it].is_null());
    let titles = titles.chain(locality).chain(space.get("residency").map(|_| "residency"));
    let titles = titles.chain(space.get("min-shards").map(|_| "min-shards"));
    let width = titles.clone().map(str::len).max().unwrap_or(0);
    let facts = titles.map(|title| format!("{title:<width$} {}\n", field(space, title)));
    let slots = space["slots"].as_array().into_iter().flatten().map(|range| {
        let shard = range[2].to_string();
        format!("  shard {shard:<6} slots {} to {}\n", range[0], range[1])
    });
    facts.chain(slots).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn spaces_are_listed_and_shown() {
        let space = json!({
            "name": "carts", "prefix": "cart:", "replicas": 3, "durability": "sync",
            "consistency": "strong", "regions": "", "maxsize": "2048", "eviction": "allkeys-lru",
            "shards": 2, "state": "moving", "slots": [[0, 8191, 7], [8192, 16383, 8]],
        });
        let text = list(&json!([space]));
        assert!(text.contains("carts") && text.contains("moving"), "{text}");
        let text = show(&space);
        assert!(text.contains("shard 8      slots 8192 to 16383"), "{text}");
        assert!(text.contains("eviction    allkeys-lru"), "{text}");
        assert!(text.contains("consistency strong") && !text.contains("unsafe"), "{text}");
    }

    #[test]
    fn an_eventual_space_has_no_consensus() {
        let space = json!({
            "name": "likes", "consistency": "eventual", "consensus": "raft", "unsafe-commands": "refuse",
        });
        let text = list(&json!([space])) + &show(&space);
        assert!(text.contains("unsafe-commands refuse") && !text.contains("raft"), "{text}");
    }

    #[test]
    fn a_prefix_is_shown_as_text() {
        let text = show(&json!({"name": "s", "prefix": "x\u{1b}[31m\r\nstate settled"}));
        assert!(text.contains(r"x\x1b[31m\r\nstate settled"), "{text}");
    }

    #[test]
    fn regions_with_too_few_nodes_are_named() {
        let member = |region: &str| MemberStatus { region: region.into(), ..Default::default() };
        let members = [member("eu"), member("us"), MemberStatus { gateway: true, ..member("ap") }];
        let warnings = |regions: &str, replicas, altered| {
            region_warnings(&members, &regions::parse(regions).unwrap(), replicas, altered)
        };
        assert_eq!(warnings("eu,us", 2, None), "");
        assert_eq!(
            warnings("eu,ap", 1, None),
            "\nwarning: region 'ap' has no node that can hold data"
        );
        assert!(warnings("eu", 3, None).contains("its regions have 1: it has fewer replicas"));
        assert!(warnings("eu", 3, Some("a b")).ends_with("quorate space alter 'a b' --replicas 1"));
    }
}
