//! Names the simulator's combinations of modes and load, and selects those that `--modes` asks for.
//!
//! The simulator decides which combinations exist. A name only spells their flags.

use crate::Outcome;

/// The name of the modes when no flag is given.
const DEFAULT: &str = "default";

/// Selects everything without `--eventual`.
const STRONG: &str = "strong";

/// Stands for all modes or all loads.
const ANY: &str = "*";

/// Short names, and what they stand for.
const SHORT_NAMES: [(&str, &str); 19] = [
    ("default", "default"),
    ("grow", "grow"),
    ("reshape", "reshape"),
    ("copies", "copies"),
    ("far", "far"),
    ("far-reshape", "far-reshape"),
    ("equivalence", "grow/equivalence"),
    ("equivalence-reshape", "reshape/equivalence"),
    ("stale", "default/stale"),
    ("jobs", "reshape/jobs"),
    ("cold", "reshape/cold"),
    ("feeds", "reshape/feeds"),
    ("residency", "reshape/residency"),
    ("byzantine", "byzantine"),
    ("stale-reshape", "far-reshape/stale"),
    ("eventual", "eventual"),
    ("eventual-reshape", "eventual-reshape"),
    ("eventual-collections", "eventual-reshape/collections"),
    ("eventual-far", "eventual-far"),
];

/// Returns the modes that `names` select among those that the binary has `listed`; all if there are
/// no names.
pub(super) fn select(names: &[String], listed: &[Mode]) -> Outcome<Vec<Mode>> {
    let mut modes = listed.to_vec();
    let names = Vec::from_iter(names.iter().map(|name| expand(name)));
    if let Some(name) =
        names.iter().find(|name| !modes.iter().any(|mode| mode.is_selected_by(name)))
    {
        return Err(format!("no mode matches {name:?}; see `cargo xtask hunt --help`"));
    }
    modes.retain(|mode| names.is_empty() || names.iter().any(|name| mode.is_selected_by(name)));
    Ok(modes)
}

fn expand(name: &str) -> &str {
    SHORT_NAMES.iter().find(|(short, _)| *short == name).map_or(name, |(_, long)| long)
}

/// A way to run the simulator: `far-reshape/backups` is `--far --reshape --load backups`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Mode(String);

impl Mode {
    /// Parses the output of `quorate sim --list-modes`. Each name must spell its line's flags.
    pub(super) fn parse_list(text: &str) -> Option<Vec<Self>> {
        let parse = |line: &str| {
            let flags = line.strip_prefix("quorate sim")?;
            let name = flags.replace(" --load ", "/").replace(" --", "-");
            let mode = Self(name.strip_prefix('-').map_or(format!("{DEFAULT}{name}"), Into::into));
            (mode.flags() == flags).then_some(mode)
        };
        text.lines().map(parse).collect::<Option<Vec<_>>>().filter(|modes| !modes.is_empty())
    }

    pub(super) fn name(&self) -> &str {
        &self.0
    }

    /// The arguments of `quorate sim`, each after a space.
    pub(super) fn flags(&self) -> String {
        let (modes, load) = split(&self.0);
        let modes = modes.split('-').filter(|it| *it != DEFAULT).map(|it| format!(" --{it}"));
        modes.chain(load.map(|load| format!(" --load {load}"))).collect()
    }

    fn is_selected_by(&self, name: &str) -> bool {
        let ((modes, load), (wanted_modes, wanted_load)) = (split(&self.0), split(name));
        if name == STRONG {
            return !modes.split('-').any(|mode| mode == "eventual");
        }
        [modes, ANY].contains(&wanted_modes) && [load, Some(ANY)].contains(&wanted_load)
    }
}

/// Splits a name into its modes and its load.
fn split(name: &str) -> (&str, Option<&str>) {
    name.split_once('/').map_or((name, None), |(modes, load)| (modes, Some(load)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIST: &str = "\
quorate sim
quorate sim --load jobs
quorate sim --reshape --load jobs
quorate sim --far --reshape
quorate sim --far --reshape --load new
quorate sim --eventual --far
";

    fn selected(names: &str) -> Outcome<String> {
        let names = Vec::from_iter(names.split_whitespace().map(str::to_owned));
        let modes = select(&names, &Mode::parse_list(LIST).unwrap())?;
        Ok(Vec::from_iter(modes.iter().map(Mode::name)).join(" "))
    }

    #[test]
    fn names_select_among_what_the_binary_lists() {
        let strong = "default default/jobs reshape/jobs far-reshape far-reshape/new";
        for (names, expected) in [
            ("", &*format!("{strong} eventual-far")),
            ("strong default", strong),
            ("far-reshape", "far-reshape"),
            ("far-reshape/*", "far-reshape far-reshape/new"),
            ("*/jobs", "default/jobs reshape/jobs"),
            ("*", "default far-reshape eventual-far"),
            ("jobs", "reshape/jobs"),
        ] {
            assert_eq!(selected(names).as_deref(), Ok(expected), "{names}");
        }
        for names in ["nothing", "default far/new", "*/nothing"] {
            assert!(selected(names).is_err(), "{names}");
        }
    }

    #[test]
    fn a_list_that_names_cannot_spell_is_rejected() {
        for list in ["", "error: unexpected argument", "quorate sim --two-words"] {
            assert_eq!(Mode::parse_list(list), None, "{list}");
        }
    }
}
