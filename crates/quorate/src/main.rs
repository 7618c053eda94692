//! The `quorate` binary.

// First, so that its macros are known in all others.
#[macro_use]
mod print;

mod admin;
mod allocator;
mod backup;
mod certificates;
mod cli;
mod config;
mod demo;
mod dial;
mod import;
mod lab;
mod logging;
mod look;
mod page;
mod private;
mod rdb_file;
mod restore;
mod rotate_ca;
mod serve;
mod sim_command;

use quorate_base::text::printable_lines;
use std::process::ExitCode;

fn main() -> ExitCode {
    let cli = cli::Cli::read(std::env::args_os()).unwrap_or_else(|error| error.exit());
    if matches!(cli.command, cli::Command::Serve(_) | cli::Command::Restore(_)) {
        private::restrict_new_files();
    }
    let result = match cli.command {
        cli::Command::Serve(args) => serve::serve(&args),
        cli::Command::Demo(args) => return demo::demo(&args),
        cli::Command::Status(args) => return look::status(&args),
        cli::Command::Cluster(args) => return admin::cluster(&args),
        cli::Command::Node(args) => return admin::node(&args),
        cli::Command::Recover(args) => return look::recover(&args),
        cli::Command::Top(args) => return look::top(&args),
        cli::Command::Space(args) => return look::space(&args),
        cli::Command::Backup(args) => return backup::backup(&args),
        cli::Command::Import(args) => return import::import(&args),
        cli::Command::Restore(args) => return restore::restore(&args),
        cli::Command::Sim(args) => return sim_command::sim(&args),
        cli::Command::Lab(args) => return lab::lab(&args),
        cli::Command::Drill(args) => serve::drill(&args).map(|said| println!("{said}")),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("quorate: {}", printable_lines(&error.to_string()));
            ExitCode::FAILURE
        }
    }
}
