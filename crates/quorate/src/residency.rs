//! `quorate residency`: the state of strict spaces, and the evidence for it.
//!
//! ```text
//! show.rs    each rule, and what it waits for
//! report.rs  fetches and extends the ledger
//! verify.rs  checks a report offline
//! html.rs    a report as one page
//! text.rs    a report's summary in words
//! ```

mod html;
mod report;
mod show;
pub(crate) mod text;
mod verify;

use crate::residency_test;
use clap::{Args, Subcommand};
use quorate_client::output;

use quorate_client::args::{At, seconds_flag};
pub(crate) use show::status_lines;
use std::path::PathBuf;
use std::process::ExitCode;

const HELP: &str = "\
Examples:
  quorate space create people --prefix user: --regions eu --strict
  quorate residency show
  quorate residency report --html > report.html     # prints the head for the auditor
  quorate residency verify report.html --head HASH";

const VERIFY_HELP: &str = "\
Exit code: 0 intact and without gaps, 1 altered or unreadable, 2 invalid options, 3 intact but \
with gaps or a missed expectation.";

/// The options of `quorate residency`.
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub(crate) struct ResidencyArgs {
    #[command(flatten)]
    pub(crate) at: At,
    #[command(subcommand)]
    verb: ResidencyVerb,
}

#[derive(Debug, Subcommand)]
enum ResidencyVerb {
    /// Show each rule, whether it holds, and what it waits for
    Show {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Test a strict space for leaks, on a throwaway space
    Test(residency_test::TestArgs),
    /// Have every node sign a statement, then print the ledger and its summary
    Report {
        /// Print one self-contained web page
        #[arg(long)]
        html: bool,
        /// Print JSON (the default)
        #[arg(long, conflicts_with = "html")]
        json: bool,
        /// How long to wait for statements; a missing one is reported as a gap
        #[arg(long, value_name = "TIME", default_value_t = 10, value_parser = seconds_flag)]
        timeout: u64,
    },
    /// Check a report against a head that you kept, without a cluster
    #[command(
        after_help = VERIFY_HELP,
        // The generated line demands --at if QUORATE_AT is set.
        override_usage = "quorate residency verify [OPTIONS] --head <HASH> <FILE>"
    )]
    Verify {
        /// A JSON or HTML report, or - for standard input
        file: PathBuf,
        /// The ledger's head at the time of the report, or earlier
        #[arg(long, value_name = "HASH", value_parser = verify::hash_flag)]
        head: String,
        #[command(flatten)]
        expected: verify::ExpectedArgs,
    },
    /// Record a copy of a strict space outside its regions; it is a gap until it is erased
    Copied {
        /// The space's name
        space: String,
        /// Where the copy is, such as "staging cluster in us"
        place: String,
    },
    /// Declare that a copy no longer holds data outside its regions, which closes its gaps
    Erased {
        /// The copy's number in a report
        copy: u64,
        /// Who erased it and how, for the auditor
        #[arg(long, value_name = "TEXT")]
        note: String,
    },
}

impl ResidencyArgs {
    pub(crate) fn has_own_json(&self) -> bool {
        matches!(self.verb, ResidencyVerb::Show { .. } | ResidencyVerb::Report { .. })
    }
}

pub(crate) fn residency(args: &ResidencyArgs) -> ExitCode {
    let result = match &args.verb {
        ResidencyVerb::Show { json } => show::show(&args.at, *json),
        ResidencyVerb::Test(test) => residency_test::run(&args.at, test),
        ResidencyVerb::Report { html, timeout, .. } => report::report(&args.at, *html, *timeout),
        ResidencyVerb::Verify { file, head, expected } => verify::verify(file, head, expected),
        ResidencyVerb::Copied { space, place } => report::add_copy(&args.at, space, place),
        ResidencyVerb::Erased { copy, note } => report::add_erasure(&args.at, *copy, note),
    };
    let wants_json = matches!(
        args.verb,
        ResidencyVerb::Show { json: true } | ResidencyVerb::Report { json: true, .. }
    );
    result.unwrap_or_else(|why| output::fail_without_result(&why, wants_json))
}
