//! The limits of a script, two of which are persistent, cluster-wide settings.

use quorate_cluster::config::Config;
use quorate_cluster::definitions::SharedSettings;
use quorate_data::parse::integer;
use quorate_script::{Limits, Stop};
use std::ops::RangeInclusive;

/// The processor time of a script by default. An abort undoes all progress, so this must end only scripts
/// that would never finish.
/// At the bound: the script is aborted and rolled back.
const SCRIPT_MS_MAX: u64 = 30_000;

/// A limit that `CONFIG SET` changes.
pub struct Setting {
    pub name: &'static str,
    default: fn(&Config) -> u64,
    allowed: RangeInclusive<i64>,
}

const INSTRUCTIONS: Setting = Setting {
    name: "script-instruction-limit",
    default: |config| config.limits.script_instructions,
    allowed: 1_000_000..=i64::MAX,
};

const TIME: Setting =
    Setting { name: "script-time-limit", default: |_| SCRIPT_MS_MAX, allowed: 100..=60_000 };

pub const SETTINGS: [&Setting; 2] = [&INSTRUCTIONS, &TIME];

impl Setting {
    pub fn find(name: &str) -> Option<&'static Self> {
        SETTINGS.into_iter().find(|setting| setting.name == name)
    }

    pub fn parse(&self, text: &[u8]) -> Result<u64, String> {
        let value = integer(text).ok_or("argument couldn't be parsed into an integer")?;
        let (min, max) = (self.allowed.start(), self.allowed.end());
        let valid = self.allowed.contains(&value).then_some(value.unsigned_abs());
        valid.ok_or_else(|| format!("argument must be between {min} and {max} inclusive"))
    }

    pub fn value(&self, settings: &SharedSettings, config: &Config) -> u64 {
        let text = settings.get(self.name.as_bytes());
        text.and_then(|text| self.parse(text).ok()).unwrap_or_else(|| (self.default)(config))
    }
}

pub(crate) fn of(settings: &SharedSettings, config: &Config) -> Limits {
    let (instructions, time_ms) =
        (INSTRUCTIONS.value(settings, config), TIME.value(settings, config));
    let memory_bytes = config.limits.script_bytes.min(config.budget.read_bytes_max());
    Limits { instructions, time_ms, memory_bytes, watch: config.script_clock }
}

/// Returns the error reply for an aborted script.
pub(crate) fn stopped_text(why: Stop, limits: &Limits) -> String {
    let limit = match why {
        Stop::Instructions => format!("{} instructions", limits.instructions),
        Stop::Time => format!("{} ms of processor time", limits.time_ms),
        Stop::Memory => format!("{} MiB (not enough memory)", limits.memory_bytes >> 20),
        // Never reaches the client: the script is retried.
        Stop::Host => return "ERR The script needs other shards".into(),
    };
    format!("ERR The script was aborted at the limit of {limit}; its writes were rolled back")
}
