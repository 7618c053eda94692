//! Waits until the rule of a strict space is enforced.

use super::{SETTLING_PATIENCE, SETTLING_PAUSE, ask, field};
use crate::cli::{SpaceArgs, SpaceOptions};
use quorate_node::cluster::regions;
use serde_json::Value;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// How long the node may lack the changed map before the space is taken not to be strict.
const MAP_PATIENCE: Duration = Duration::from_secs(2);

/// Returns `report` if the space is not strict. Otherwise prints it, and returns once the rule holds.
pub(super) fn wait(
    args: &SpaceArgs,
    name: &str,
    options: &SpaceOptions,
    report: String,
) -> Result<String, String> {
    let (start, mut shown) = (Instant::now(), String::new());
    while start.elapsed() < SETTLING_PATIENCE {
        match ask(args, &["SHOW", name]).ok().filter(|space| has_change(space, options)) {
            Some(space) if field(&space, "residency") != shown => {
                if shown.is_empty() {
                    println!("{report}");
                }
                shown = field(&space, "residency");
                match shown.as_str() {
                    "" => return Err(format!("the rule of space '{name}' was lifted meanwhile")),
                    "enforced" => {
                        return Ok(format!(
                            "enforced: its data is only in {}",
                            field(&space, "regions")
                        ));
                    }
                    stage => eprintln!("{stage}; `quorate residency show` says what it waits for"),
                }
            }
            Some(_) if shown.is_empty() => return Ok(report),
            None if shown.is_empty() && !options.strict && start.elapsed() > MAP_PATIENCE => {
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

/// Whether the node's description of the space includes the change. Its reply can precede its new map.
fn has_change(space: &Value, options: &SpaceOptions) -> bool {
    let wanted =
        options.regions.iter().flat_map(|text| regions::parse(text)).find(|it| !it.is_empty());
    let is_strict = !space["residency"].is_null();
    wanted.is_none_or(|regions| space["regions"] == regions.join(","))
        && if is_strict { !options.no_strict } else { !options.strict }
}
