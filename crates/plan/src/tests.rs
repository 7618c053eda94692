mod availability;
mod cases;
mod input;
mod review;

use crate::{Input, Report, Sources};

const SHOP: &str = include_str!("tests/shop.toml");

/// Reads `name=value` words. Names with a dot are assumptions.
fn sources(words: &str) -> Sources {
    let pairs = words.split_whitespace().map(|word| word.split_once('=').unwrap());
    let (assume, flags): (Vec<_>, Vec<_>) = pairs.partition(|(name, _)| name.contains('.'));
    Sources {
        file: None,
        flags: flags.into_iter().map(|(name, value)| (name.into(), value.into())).collect(),
        assume: assume.into_iter().map(|(name, value)| format!("{name}={value}")).collect(),
    }
}

fn file(text: &str) -> Result<Input, String> {
    Input::read(&Sources { file: Some(("f.toml".into(), text.into())), ..Sources::default() })
}

fn plan(words: &str) -> Report {
    crate::plan(&Input::read(&sources(words)).unwrap())
}

/// Places one space on nodes in the regions `a`, `b`, ….
fn placed(nodes: &[usize], settings: &crate::Settings) -> crate::Cluster {
    let counts = ('a'..).map(String::from).zip(nodes.iter().copied()).collect();
    let nodes = crate::place::nodes(&counts, &[], &crate::Assumptions::standard());
    crate::Cluster::placed(nodes, &[(&crate::needs::Needs::default(), settings)], 16)
}
