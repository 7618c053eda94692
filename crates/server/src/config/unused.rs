//! Warnings about settings that are accepted, but have no effect or an unexpected one.

use super::Config;
use super::given::Values;
use quorate_base::units;
use quorate_data::eviction::Eviction;
use std::path::Path;

/// Settings, each with the one that it depends on.
const DEPENDENT: [(&str, &str); 2] =
    [("unixsocketperm", "unixsocket"), ("sentinel_password", "sentinel_port")];

pub(super) fn warnings(config: &Config, values: &Values) -> Vec<String> {
    let mut warnings = Vec::new();
    for (setting, needed) in DEPENDENT {
        if values.text(setting).is_some() && values.text(needed).is_none() {
            warnings.push(format!("{setting} has no effect without {needed}"));
        }
    }
    if values.text("protect_status").is_some() {
        warnings.push(
            "protect_status has no effect: /status always follows the dashboard's login".into(),
        );
    }
    for (name, size) in
        config.spaces.iter().map(|it| (&*it.name, it.size)).chain([("default", config.size)])
    {
        if size.bytes > 0 && size.eviction == Eviction::Never {
            warnings.push(format!(
                "max_size has no effect without an eviction policy (space '{name}')"
            ));
        }
    }
    for (setting, bytes) in [
        ("memory", config.memory),
        ("journal", Some(config.journal)),
        ("backlog", Some(config.backlog)),
    ] {
        if let Some(text) = values.text(setting).filter(|text| units::size(text.trim()) != bytes) {
            warnings.push(format!("{setting} = {text} is read in powers of 1,024 to reach its minimum; larger values with this unit are decimal"));
        }
    }
    if config.file.is_none() && Path::new("quorate.toml").is_file() {
        warnings
            .push("quorate.toml is not read unless it is named: quorate serve quorate.toml".into());
    }
    warnings
}
