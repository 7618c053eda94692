//! `libraries`: concurrent changes of the definitions.
//!
//! Each client replaces a function library of its own, and must then find the new code on the same
//! connection. A load with an unknown outcome could take effect at any time, so its client then
//! takes a new name.

use super::players::{Play, Requests};
use super::wire::{Answer, command};
use super::{FinalView, Tally, Violation};
use quorate_base::prng::Prng;
use quorate_resp::Value as Reply;
use std::collections::BTreeMap;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Load,
    List,
}

/// A client's library.
#[derive(Default)]
struct Library {
    /// How many names the client has abandoned.
    generation: u64,
    /// The code that was sent last.
    code: String,
    is_acknowledged: bool,
}

#[derive(Default)]
pub(super) struct Libraries {
    of_client: BTreeMap<usize, Library>,
    tally: Tally,
}

fn contains(reply: &Reply, code: &str) -> bool {
    match reply {
        Reply::Array(items) => items.iter().any(|item| contains(item, code)),
        Reply::Bulk(text) => text == code.as_bytes(),
        _ => false,
    }
}

impl Play for Libraries {
    type Tag = Step;

    fn name(&self) -> &'static str {
        "libraries"
    }

    fn ask(&mut self, client: usize, now_us: u64, _: &mut Prng, out: &mut Requests<'_, Step>) {
        let library = self.of_client.entry(client).or_default();
        let name = format!("of_{client}_{}", library.generation);
        library.code = format!(
            "#!lua name={name}\nredis.register_function('{name}', function() return {now_us} end)"
        );
        out.send(&command!["FUNCTION", "LOAD", "REPLACE", library.code], Step::Load);
        out.send(&command!["FUNCTION", "LIST", "LIBRARYNAME", name, "WITHCODE"], Step::List);
    }

    fn hear(&mut self, client: usize, step: Step, reply: Reply, _: u64) -> Result<(), String> {
        let answer = Answer::from(reply);
        match &answer {
            Answer::Executed(_) => self.tally.acknowledged += 1,
            Answer::Refused => self.tally.refused += 1,
            Answer::Unknown(_) => self.tally.unknown += 1,
            Answer::Wrong(text) => return Err(format!("-{text}")),
        }
        let library = self.of_client.get_mut(&client).expect("the client has sent a library");
        match (step, answer) {
            (Step::Load, answer) => {
                library.is_acknowledged = matches!(answer, Answer::Executed(_));
                library.generation += u64::from(matches!(answer, Answer::Unknown(_)));
            }
            (Step::List, Answer::Executed(listed)) if library.is_acknowledged => {
                if !contains(&listed, &library.code) {
                    return Err(format!("after loading {:?}, it got {listed:?}", library.code));
                }
            }
            (Step::List, _) => {}
        }
        Ok(())
    }

    fn lose(&mut self, client: usize, lost: Vec<Step>) {
        self.tally.unknown += lost.len() as u64;
        if lost.contains(&Step::Load) {
            self.of_client.entry(client).or_default().generation += 1;
        }
    }

    fn final_requests(&self) -> Vec<Vec<u8>> {
        Vec::new()
    }

    fn finish(&mut self, _: &FinalView, _: Vec<Step>) -> Result<(), Violation> {
        Ok(())
    }

    fn tally(&self) -> Tally {
        self.tally
    }
}
