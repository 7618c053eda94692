//! Recognises the errors with which older releases reject what they do not know.

/// Returns the usage text if `error` is the one that `QUORATE group` gives for an unknown subcommand
/// or option. It lists all that the node's release knows.
pub fn usage_of<'a>(group: &str, error: &'a str) -> Option<&'a str> {
    error.split_once(&format!("QUORATE {group} has")).map(|(_, usage)| usage)
}

/// Whether the node's release lacks a whole group of `QUORATE` subcommands.
pub fn lacks_group(error: &str) -> bool {
    error.to_lowercase().starts_with("err unknown subcommand")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_usage_text_belongs_to_its_group() {
        let error = "ERR QUORATE SPACE has LIST and SHOW";
        assert_eq!(usage_of("SPACE", error), Some(" LIST and SHOW"));
        assert_eq!(usage_of("CLUSTER", error), None);
        assert!(lacks_group("ERR Unknown subcommand 'ARCHIVE'") && !lacks_group(error));
    }
}
