//! Keeps a chain of dependent reads across shards linear in time.
//!
//! An execution on a read set finds only the next link of such a chain, and must then be repeated from
//! the start. So after [`FIRST_ROUND`] rounds, a coordinator follows each execution with a *scouting* one.
//! Its scripts are suspended at each command that lacks data, until that has been fetched in one *step*.
//! The number of steps is proportional to the commands so far, so the rounds are logarithmic. After its
//! last step it speculates like any other, which finds independent keys all at once.
//!
//! Scouting only suggests what to fetch. What commits is always an ordinary execution.

use quorate_base::Millis;
use quorate_node_context::databases::Selected;
use quorate_node_context::turn::SavedInputs;
use quorate_script::Scout;

/// The rounds that most scripts need, without scouting.
pub const FIRST_ROUND: u32 = 8;

/// The commands whose repetition costs about as much as a step between near nodes.
const COMMANDS_PER_STEP: usize = 16;

/// How many more they are for each millisecond of the round trip.
const COMMANDS_PER_MS: usize = 16;

const STEPS_MIN: usize = 4;

/// A key to fetch, with the commands to try on it if it is remote.
pub type Step = (Vec<u8>, Vec<Vec<u8>>);

/// The state of a scouting execution.
#[derive(Debug)]
pub struct Scouting {
    steps_left: usize,
    /// What the current command waits for.
    awaited: Vec<Step>,
    script: Option<SuspendedScript>,
}

/// A script that waits for a step, and what it has changed of its surroundings.
#[derive(Debug)]
pub(crate) struct SuspendedScript {
    pub(crate) scout: Scout,
    pub(crate) selected: Selected,
    pub(crate) chance: SavedInputs,
}

impl Scouting {
    /// Returns `None` unless scouting pays after this many rounds, the last of which ran `commands`.
    pub fn after(
        (rounds, rounds_max): (u32, u32),
        commands: usize,
        round_trip_ms: Millis,
    ) -> Option<Self> {
        // The later rounds are for a script that misleads its scout, for example by reading a clock.
        let pays = (FIRST_ROUND..rounds_max / 2).contains(&rounds);
        let per_step = COMMANDS_PER_STEP + COMMANDS_PER_MS * round_trip_ms as usize;
        let steps_left = STEPS_MIN + commands / per_step;
        pays.then_some(Self { steps_left, awaited: Vec::new(), script: None })
    }

    /// Returns whether the current command waits for what it lacks.
    pub(crate) fn wait_for(&mut self, lacking: impl FnOnce() -> Vec<Step>) -> bool {
        if self.steps_left > 0 {
            self.awaited = lacking();
            self.steps_left -= usize::from(!self.awaited.is_empty());
        }
        !self.awaited.is_empty()
    }

    pub(crate) fn take_awaited(&mut self) -> Vec<Step> {
        std::mem::take(&mut self.awaited)
    }

    /// Makes the rest of the execution speculate.
    pub(crate) fn end_steps(&mut self) {
        self.steps_left = 0;
    }

    pub(crate) fn is_suspended(&self) -> bool {
        self.script.is_some()
    }

    pub(crate) fn suspend(&mut self, script: SuspendedScript) {
        self.script = Some(script);
    }

    pub(crate) fn resume(&mut self) -> Option<SuspendedScript> {
        self.script.take()
    }
}
