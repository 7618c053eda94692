//! `quorate backup`: runs a verb of [`quorate_backup`] and prints the result.

use crate::cli::{BackupArgs, BackupVerb};
use crate::restore;
use quorate_backup::{create, follow, verify};
use quorate_client::output;

use std::process::ExitCode;

/// Executes `quorate backup`.
pub(crate) fn backup(args: &BackupArgs) -> ExitCode {
    let done = match &args.verb {
        BackupVerb::Create { place, how, full } => create(&args.at, place, how, *full),
        BackupVerb::List { place } => return restore::list(place),
        BackupVerb::Follow { place, how } => follow(&args.at, place, how),
        BackupVerb::Verify { place, deep, destination } => {
            verify(&args.at, place, destination, deep.then_some(restore::try_last))
        }
    };
    output::end(done)
}
