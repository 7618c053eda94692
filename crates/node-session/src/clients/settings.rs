//! The persistent, cluster-wide settings for how clients see a cluster.

use quorate_cluster::definitions::{MAIN_PORT_MODE, SharedSettings};

/// Each setting with its values, the default first. With only a default, any word is valid.
pub const CHOICES: [(&str, &[&str]); 4] = [
    ("pipeline-order", &["strong", "signals", "per-key", "full"]),
    (MAIN_PORT_MODE, &["cluster", "standalone"]),
    ("sentinel-master-name", &["mymaster"]),
    ("subscriber-gaps", &["disconnect", "ignore"]),
];

/// Which pipelined commands wait for earlier ones on other keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PipelineOrder {
    PerKey,
    /// Those that wake other clients wait for writes.
    Signals,
    /// All of them in strong spaces. Elsewhere like `Signals`.
    Strong,
    Full,
}

#[derive(Debug)]
pub struct ClientSettings {
    pub order: PipelineOrder,
    pub master_name: String,
    /// Subscribers stay connected although they may have missed messages.
    pub(crate) ignores_gaps: bool,
}

impl ClientSettings {
    pub fn new(settings: &SharedSettings) -> Self {
        let [order, _, master_name, gaps] = values(settings).map(|(_, value)| value);
        let order = match &*order {
            "per-key" => PipelineOrder::PerKey,
            "full" => PipelineOrder::Full,
            "signals" => PipelineOrder::Signals,
            _ => PipelineOrder::Strong,
        };
        Self { order, ignores_gaps: gaps == "ignore", master_name }
    }
}

/// Returns each name with its current value.
pub fn values(settings: &SharedSettings) -> [(&'static str, String); 4] {
    CHOICES.map(|(name, words)| {
        let value = settings.get(name.as_bytes()).map_or(words[0].as_bytes(), Vec::as_slice);
        (name, String::from_utf8_lossy(value).into_owned())
    })
}

/// Validates a value for a setting with these `words`.
pub fn parse(words: &[&str], text: &[u8]) -> Result<String, String> {
    let value = String::from_utf8_lossy(text).into_owned();
    match words {
        [_] if (1..=200).contains(&text.len()) && text.iter().all(u8::is_ascii_graphic) => {
            Ok(value)
        }
        [_] => Err("argument must be a word of up to 200 printable ASCII characters".into()),
        _ if words.contains(&&*value.to_lowercase()) => Ok(value.to_lowercase()),
        _ => Err(format!("argument(s) must be one of the following: {}", words.join(", "))),
    }
}
