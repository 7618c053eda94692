//! A run of a script that can wait in the middle of a command, until its host has fetched the data.
//!
//! Lua 5.1 cannot yield across `pcall` or an iterator, so the run gets a native stack and an engine of
//! its own. That engine lacks the state that earlier runs have left in libraries. A scout therefore only
//! shows its host which commands the script executes, and has no reply.

use crate::{CallError, Engine, Host, Limits, Run, Shared};
use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult, Yielder};
use quorate_resp::Proto;
use std::rc::Rc;

/// The stack that a script needs: it may nest calls to 200 levels, and nested values in each.
const STACK_BYTES: usize = 8 << 20;

/// What a scout runs. The code has no shebang.
#[derive(Debug)]
pub enum Code {
    /// A script.
    Script(Vec<u8>),
    /// A library, whose function [`Run::name`] is called.
    Library(Vec<u8>),
}

/// A script that has started and may be waiting.
pub struct Scout {
    coroutine: Coroutine<Answer, Question, ()>,
    /// The command that the host could not execute yet.
    waiting: Option<Question>,
}

enum Question {
    Call(Vec<Vec<u8>>, Proto),
    Allows(Vec<Vec<u8>>),
}

enum Answer {
    Start,
    Reply { reply: Result<Vec<u8>, CallError>, has_waited: bool },
    Allowed(Option<bool>),
}

impl Scout {
    /// Prepares a run. Returns `None` if there is no memory for its stack.
    pub fn new(code: Code, run: &Run<'_>) -> Option<Self> {
        let (name, keys, args) = (run.name.to_owned(), owned(run.keys), owned(run.args));
        let Run { proto, seed, limits, .. } = *run;
        let stack = DefaultStack::new(STACK_BYTES).ok()?;
        let coroutine = Coroutine::with_stack(stack, move |yielder, first| {
            let (keys, args) = (slices(&keys), slices(&args));
            if matches!(first, Answer::Start) {
                let run = Run { name: &name, keys: &keys, args: &args, proto, seed, limits };
                execute(yielder, &code, &run, limits);
            }
        });
        Some(Self { coroutine, waiting: None })
    }

    /// Continues until the script ends, which returns true, or the host says [`CallError::Wait`]. The
    /// next call begins with that command.
    pub fn resume(&mut self, host: &mut dyn Host) -> bool {
        let mut has_waited = self.waiting.is_some();
        let mut next = self.waiting.take().or_else(|| self.answer(Answer::Start));
        while let Some(question) = next {
            let answer = match &question {
                Question::Allows(args) => Answer::Allowed(host.allows(&slices(args))),
                Question::Call(args, proto) => {
                    let mut out = Vec::new();
                    let result = host.call(&slices(args), *proto, &mut out);
                    if result == Err(CallError::Wait) {
                        self.waiting = Some(question);
                        return false;
                    }
                    let has_waited = std::mem::take(&mut has_waited);
                    Answer::Reply { reply: result.map(|()| out), has_waited }
                }
            };
            next = self.answer(answer);
        }
        true
    }

    fn answer(&mut self, answer: Answer) -> Option<Question> {
        match self.coroutine.resume(answer) {
            CoroutineResult::Yield(question) => Some(question),
            CoroutineResult::Return(()) => None,
        }
    }
}

impl Drop for Scout {
    /// Aborts the script, because Rust cannot unwind a stack with frames of C Lua.
    fn drop(&mut self) {
        while !self.coroutine.done() {
            self.answer(Answer::Reply { reply: Err(CallError::Stop), has_waited: false });
        }
    }
}

impl std::fmt::Debug for Scout {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Scout").finish_non_exhaustive()
    }
}

/// Runs on the scout's stack. The real run reports any error.
fn execute(yielder: &Yielder<Answer, Question>, code: &Code, run: &Run<'_>, limits: Limits) {
    let (mut engine, mut out) = (Engine::new(), Vec::new());
    let mut host = Relay { yielder, shared: Rc::clone(&engine.shared) };
    match code {
        Code::Script(code) => {
            if let Ok(script) = engine.compile(code, &limits) {
                _ = engine.run(&script, run, &mut host, &mut out);
            }
        }
        Code::Library(code) => {
            let functions = engine.load_library(code, limits).unwrap_or_default();
            if let Some(function) = functions.iter().find(|it| it.name == run.name.as_bytes()) {
                _ = engine.call(function, run, &mut host, &mut out);
            }
        }
    }
}

/// Passes the script's commands to the caller of [`Scout::resume`].
///
/// It suspends only inside a call of the host, where `api.rs` has taken the host out of its thread-local
/// variable. Other scripts can therefore run meanwhile.
struct Relay<'a> {
    yielder: &'a Yielder<Answer, Question>,
    shared: Rc<Shared>,
}

impl Host for Relay<'_> {
    fn call(&mut self, args: &[&[u8]], proto: Proto, out: &mut Vec<u8>) -> Result<(), CallError> {
        let asked_at = self.shared.meter.now();
        let answer = self.yielder.suspend(Question::Call(owned(args), proto));
        let Answer::Reply { reply, has_waited } = answer else { return Err(CallError::Stop) };
        if has_waited {
            self.shared.meter.exclude_since(asked_at);
        }
        reply.map(|reply| out.extend(reply))
    }

    fn allows(&self, args: &[&[u8]]) -> Option<bool> {
        match self.yielder.suspend(Question::Allows(owned(args))) {
            Answer::Allowed(is_allowed) => is_allowed,
            _ => {
                self.shared.meter.stop(crate::Stop::Host);
                None
            }
        }
    }

    fn log(&mut self, _: u8, _: &[u8]) {}
}

fn owned(words: &[&[u8]]) -> Vec<Vec<u8>> {
    words.iter().map(|word| word.to_vec()).collect()
}

fn slices(words: &[Vec<u8>]) -> Vec<&[u8]> {
    words.iter().map(Vec::as_slice).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    thread_local!(static NOW: Cell<u64> = const { Cell::new(0) });

    /// Makes each command wait once, and replies with the number of commands so far.
    #[derive(Default)]
    struct Slow {
        executed: Vec<String>,
        is_ready: bool,
    }

    impl Host for Slow {
        fn call(&mut self, args: &[&[u8]], _: Proto, out: &mut Vec<u8>) -> Result<(), CallError> {
            if !std::mem::take(&mut self.is_ready) {
                return Err(CallError::Wait);
            }
            self.executed.push(String::from_utf8_lossy(&args.join(&b' ')).into());
            out.extend(format!(":{}\r\n", self.executed.len()).bytes());
            Ok(())
        }

        fn allows(&self, _: &[&[u8]]) -> Option<bool> {
            Some(true)
        }

        fn log(&mut self, _: u8, _: &[u8]) {}
    }

    fn scout(code: Code) -> Scout {
        let watch: fn() -> u64 = || NOW.get();
        let limits = Limits {
            instructions: 1 << 20,
            time_ms: 100,
            memory_bytes: 1 << 20,
            watch: Some(watch),
        };
        let run = Run { name: "f", keys: &[b"k"], args: &[], proto: Proto::Resp2, seed: 1, limits };
        Scout::new(code, &run).unwrap()
    }

    #[test]
    fn scouts_wait_anywhere_and_in_turns_without_spending_their_time() {
        let body = "local function step(_, at) return at < 3 and redis.call('A', at) or nil end \
             for _ in step, nil, 0 do for _ = 1, 1000 do end end \
             pcall(function() string.gsub('x', 'x', function() redis.call('B', KEYS[1]) end) end)";
        let library = format!("redis.register_function('f', function(KEYS) {body} end)");
        let codes = [Code::Script(body.into()), Code::Library(library.into())];
        let mut runs = codes.map(|code| (scout(code), Slow::default()));
        for waits in 0..=4 {
            for (scout, host) in &mut runs {
                assert_eq!(scout.resume(host), waits == 4);
                host.is_ready = true;
            }
            NOW.set(NOW.get() + 1_000);
        }
        for (_, host) in &runs {
            assert_eq!(host.executed, ["A 0", "A 1", "A 2", "B k"]);
        }
    }

    #[test]
    fn a_scout_can_be_dropped_before_it_starts_or_while_it_waits() {
        let code = || Code::Script("while true do pcall(redis.pcall, 'A') end".into());
        drop(scout(code()));
        let (mut waiting, mut host) = (scout(code()), Slow::default());
        assert!(!waiting.resume(&mut host));
        drop(waiting);
        assert!(host.executed.is_empty());
    }
}
