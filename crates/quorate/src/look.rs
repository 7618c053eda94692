//! Looking at nodes from outside: `quorate status` and `quorate top`.
//!
//! Both ask nodes with `QUORATE STATUS`, as any client could. The node that is asked first names
//! the others and where their clients connect; these are asked too, side by side, because each
//! node tells only what it knows itself.
//!
//! ```text
//! client.rs    one question to one node, in RESP
//! survey.rs    all nodes asked, and what they say together
//! eventual.rs  what they say of eventual shards
//! verdict.rs   whether that is healthy, and what to do if not
//! drain.rs     `quorate node drain --wait`
//! text.rs      tables, colours, numbers for people
//! status.rs    the pages of `quorate status`
//! top.rs       the screen of `quorate top`
//! recover.rs   `quorate recover`, which changes what it has looked at
//! spaces.rs    `quorate space`, which asks for one thing and shows the answer
//! ```

mod client;
mod drain;
mod eventual;
mod recover;
mod spaces;
mod status;
pub(crate) mod survey;
pub(crate) mod text;
mod top;
pub(crate) mod verdict;

use quorate_base::text::printable_lines;

pub(crate) use client::{Session, ask_any};
pub(crate) use drain::wait_until_empty;
pub(crate) use recover::recover;
pub(crate) use spaces::space;
pub(crate) use status::{node_list, status};
pub(crate) use top::top;

/// Prints what was done, or why it was not.
pub(crate) fn end(result: Result<String, String>) -> std::process::ExitCode {
    match result {
        Ok(text) => {
            println!("{}", printable_lines(&text));
            std::process::ExitCode::SUCCESS
        }
        Err(why) => {
            eprintln!("quorate: {}", printable_lines(&why));
            std::process::ExitCode::FAILURE
        }
    }
}
