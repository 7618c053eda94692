//! `quorate completions`: prints a shell completion script.

use super::Cli;
use clap::{Args, CommandFactory as _};
use clap_complete::Shell;
use std::process::ExitCode;

const HELP: &str = "\
Examples:
  source <(quorate completions bash)   # in ~/.bashrc
  source <(quorate completions zsh)    # in ~/.zshrc, after compinit
  quorate completions fish | source    # in ~/.config/fish/config.fish";

/// The options of `quorate completions`.
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub(crate) struct CompletionsArgs {
    /// Shell to generate the script for
    #[arg(value_enum)]
    shell: Shell,
}

/// Runs `quorate completions`.
pub(crate) fn completions(args: &CompletionsArgs) -> ExitCode {
    print!("{}", String::from_utf8_lossy(&script(args.shell)));
    ExitCode::SUCCESS
}

/// Generates into memory, because the generator panics on a write error.
fn script(shell: Shell) -> Vec<u8> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "quorate", &mut script);
    script
}

#[cfg(test)]
mod tests {
    use super::{Cli, script};
    use crate::cli::Command;

    #[test]
    fn every_shell_completes_nested_subcommands_and_flags() {
        for shell in ["bash", "elvish", "fish", "powershell", "zsh"] {
            let command = Cli::read(["quorate", "completions", shell]).unwrap().command;
            let Command::Completions(args) = command else { panic!("{shell}") };
            let text = String::from_utf8(script(args.shell)).unwrap();
            assert!(text.contains("rotate-ca") && text.contains("split-transactions"), "{shell}");
        }
        assert_eq!(Cli::read(["quorate", "completions", "dos"]).unwrap_err().exit_code(), 2);
    }
}
