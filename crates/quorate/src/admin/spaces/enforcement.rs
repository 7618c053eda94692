//! Checks a new residency rule, and waits until a space has the regions and replicas that were asked for.

use super::{SETTLING_PAUSE, SETTLING_TIMEOUT, TIMEOUT, ask, field};
use crate::cli::{SpaceArgs, SpaceOptions, SpaceVerb};
use quorate_backup::call;
use quorate_base::text::prefix_pattern;
use quorate_client::connection::Session;
use quorate_client::residency::Rules;
use quorate_client::terminal::warn;
use quorate_cluster::regions;
use quorate_resp::ErrorCode;
use quorate_resp::Value as Reply;
use serde_json::Value;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// How long the node may lack the changed map before the space is taken not to be strict.
const MAP_TIMEOUT: Duration = Duration::from_secs(2);

/// Fails if another database has keys with the prefix of a space that is to become strict. They would
/// stay outside, and clients could no longer reach them.
pub(super) fn check_databases(args: &SpaceArgs) -> Result<(), String> {
    let (name, prefix) = match &args.verb {
        SpaceVerb::Create { name, prefix, options, .. } if options.strict => {
            (name, Some(prefix.as_bytes()))
        }
        SpaceVerb::Alter { name, options, .. } if options.strict => (name, None),
        _ => return Ok(()),
    };
    let mut session = Session::open(&args.at, TIMEOUT)?;
    let rules = Rules::ask(&mut session)?;
    rules
        .map
        .spaces
        .iter()
        .filter(|it| it.name == *name)
        .for_each(|it| warn(rules.check_number(it)));
    let unruled = || rules.map.spaces.iter().filter(|space| space.residency.is_none());
    let altered = unruled().find(|space| space.name == *name && space.database() == 0);
    let Some(prefix) = prefix.or(altered.map(|it| &it.prefix[..])).filter(|it| !it.is_empty())
    else {
        return Ok(());
    };
    for space in unruled().filter(|space| space.database() > 0) {
        let Some(number) = rules.number_of(space.database()) else { continue };
        require_all_keys(&mut session)?;
        let is_selected = call(&mut session, &["SELECT", &number.to_string()])?.is_simple("OK");
        if is_selected && has_keys(&mut session, prefix)? {
            return Err(format!(
                "database {number} has keys with this prefix, which the rule would not cover; rename \
                 or delete them, or make space '{}' strict first",
                space.name
            ));
        }
    }
    Ok(())
}

/// Refuses the cluster port, which shows only the node's share of database 0.
fn require_all_keys(session: &mut Session) -> Result<(), String> {
    match call(session, &["INFO", "server"])? {
        Reply::Bulk(info) if String::from_utf8_lossy(&info).contains("quorate_port:cluster") => {
            Err("cannot check for existing keys at the cluster port; use the main port".into())
        }
        _ => Ok(()),
    }
}

/// Scans the selected database. A user who may not do that can still set the rule.
pub(in crate::admin) fn has_keys(session: &mut Session, prefix: &[u8]) -> Result<bool, String> {
    require_all_keys(session)?;
    let (pattern, mut cursor) = (prefix_pattern(prefix), b"0".to_vec());
    loop {
        let scan: [&[u8]; 6] = [b"SCAN", &cursor, b"MATCH", &pattern, b"COUNT", b"10000"];
        let page = match call(session, &scan)? {
            Reply::Array(page) => page,
            Reply::Error(why) if ErrorCode::of(&why) != ErrorCode::Residency => {
                return Err(format!("cannot check for existing keys with the prefix: {why}"));
            }
            _ => return Ok(false),
        };
        match &page[..] {
            [_, Reply::Array(keys)] if !keys.is_empty() => return Ok(true),
            [Reply::Bulk(next), _] if next != b"0" => cursor.clone_from(next),
            _ => return Ok(false),
        }
    }
}

/// Returns once the space's rule holds, or else its regions and replicas do. Prints `report` if that takes time.
pub(super) fn wait(
    args: &SpaceArgs,
    name: &str,
    options: &SpaceOptions,
    report: String,
) -> Result<String, String> {
    let (start, mut shown) = (Instant::now(), String::new());
    while start.elapsed() < SETTLING_TIMEOUT {
        match ask(args, &["SHOW", name]).ok().filter(|space| has_change(space, options)) {
            Some(space) if field(&space, "residency") != shown => {
                if shown.is_empty() {
                    println!("{report}");
                }
                shown = field(&space, "residency");
                match shown.as_str() {
                    "" => return Err(format!("the rule of space '{name}' was lifted meanwhile")),
                    "enforced" => {
                        eprintln!(
                            "note: running cluster-aware clients send commands to outside nodes until they reload their slot maps"
                        );
                        return Ok(format!(
                            "enforced: its data is only in {}",
                            field(&space, "regions")
                        ));
                    }
                    stage => eprintln!("{stage}; `quorate residency show` says what it waits for"),
                }
            }
            Some(space) if shown.is_empty() => return settle(args, name, &space, report),
            None if shown.is_empty() && !options.strict && start.elapsed() > MAP_TIMEOUT => {
                return Ok(report);
            }
            _ => {}
        }
        sleep(SETTLING_PAUSE);
    }
    Err(format!(
        "space '{name}' is not enforced yet; the cluster continues, and `quorate residency show` says \
         what it waits for"
    ))
}

/// Waits for a space that is not strict, if its keys are meanwhile stored outside its regions, or with
/// fewer replicas than it has asked for.
fn settle(args: &SpaceArgs, name: &str, space: &Value, report: String) -> Result<String, String> {
    let regions = field(space, "regions");
    if space["state"] == "settled" || regions.is_empty() && !outgrows_parent(args, space) {
        return Ok(report);
    }
    println!("{report}");
    let start = Instant::now();
    while start.elapsed() < SETTLING_TIMEOUT {
        if ask(args, &["SHOW", name]).is_ok_and(|space| space["state"] == "settled") {
            return Ok(match regions.as_str() {
                "" => "settled: its keys have their replicas".into(),
                _ => format!("settled: its values are stored only in {regions}"),
            });
        }
        sleep(SETTLING_PAUSE);
    }
    Err(format!(
        "space '{name}' has not settled yet; the cluster continues, and `quorate status` shows the nodes \
         that it waits for"
    ))
}

/// Whether a new space has more replicas than the one that serves its keys until they have migrated.
fn outgrows_parent(args: &SpaceArgs, space: &Value) -> bool {
    let SpaceVerb::Create { prefix, .. } = &args.verb else { return false };
    let Ok(Value::Array(all)) = ask(args, &["LIST"]) else { return true };
    let encloses = |own: &str| own.len() < prefix.len() && prefix.starts_with(own);
    let around = all.iter().filter(|it| it["prefix"].as_str().is_some_and(encloses));
    let parent = around.max_by_key(|it| it["prefix"].as_str().map(str::len));
    parent.is_some_and(|it| it["replicas"].as_u64() < space["replicas"].as_u64())
}

/// Whether the node's description of the space includes the change. Its reply can precede its new map.
fn has_change(space: &Value, options: &SpaceOptions) -> bool {
    let wanted =
        options.regions.iter().flat_map(|text| regions::parse(text)).find(|it| !it.is_empty());
    let is_strict = !space["residency"].is_null();
    wanted.is_none_or(|regions| space["regions"] == regions.join(","))
        && if is_strict { !options.no_strict } else { !options.strict }
}
