//! Runs generated scripts on one engine and checks that it is intact after each.

use crate::grammar;
use quorate_resp::{Proto, Reply};
use quorate_script::{CallError, Engine, Host, Limits, Run, RunError};

/// A host that echoes commands or returns canned replies.
struct Echo;

impl Host for Echo {
    fn call(&mut self, args: &[&[u8]], proto: Proto, out: &mut Vec<u8>) -> Result<(), CallError> {
        let mut reply = Reply::new(out, proto);
        match args {
            [b"RAW", ..] => reply.raw(b"*3\r\n$-1\r\n*1\r\n$1\r\nx\r\n%1\r\n+a\r\n,1.5\r\n"),
            [b"x"] => return Err(CallError::Stop),
            [_, ..] if args.len().is_multiple_of(2) => {
                return Err(CallError::Refused("ERR Unknown Redis command".into()));
            }
            _ => {
                reply.array(args.len());
                args.iter().for_each(|arg| reply.bulk(arg));
            }
        }
        Ok(())
    }

    fn allows(&self, args: &[&[u8]]) -> Option<bool> {
        Some(args.len() > 1)
    }

    fn log(&mut self, _: u8, _: &[u8]) {}
}

/// An engine that is reused across fuzz inputs.
pub(crate) struct Trial {
    engine: Engine,
    /// The reply of [`SOUND`] on a fresh engine.
    sound: Vec<u8>,
}

/// A script whose result no other script may affect.
const SOUND: &str =
    "local n = 0 for _ in pairs(_G) do n = n + 1 end return {n, #ARGV, #('x'):rep(9)}";

const LIMITS: Limits =
    Limits { instructions: 100_000, time_ms: 0, memory_bytes: 1 << 20, watch: None };

impl Default for Trial {
    fn default() -> Self {
        let mut trial = Self { engine: Engine::new(), sound: Vec::new() };
        trial.sound = trial.execute(SOUND, LIMITS).expect("a fresh engine is sound");
        trial
    }
}

impl Trial {
    /// Runs the script that `bytes` select. The first byte sets the memory limit, so that
    /// allocations fail at arbitrary points.
    pub(crate) fn run(&mut self, bytes: &[u8]) {
        let (&memory, rest) = bytes.split_first().unwrap_or((&0, &[]));
        let limits = Limits { memory_bytes: (4 << 10) << (memory % 11), ..LIMITS };
        let code = grammar::script(rest);
        if let Err(RunError::Failed(text)) = self.execute(&code, limits) {
            let text = String::from_utf8_lossy(&text).into_owned();
            assert!(!text.contains("ompil"), "generated invalid Lua: {text}\n{code}");
        }
        assert_eq!(self.execute(SOUND, LIMITS).as_ref(), Ok(&self.sound), "{code}");
    }

    fn execute(&mut self, code: &str, limits: Limits) -> Result<Vec<u8>, RunError> {
        let compiled = self.engine.compile(code.as_bytes(), &limits);
        let script = match compiled {
            Ok(script) => script,
            Err(problem) if problem.contains("memory") || problem.contains("long") => {
                return Ok(Vec::new());
            }
            Err(problem) => return Err(RunError::Failed(format!("compiling: {problem}").into())),
        };
        let (keys, args) = (&[][..], &[&b"an argument"[..]][..]);
        let run = Run { name: "any", keys, args, proto: Proto::Resp3, seed: 1, limits };
        let mut out = Vec::new();
        self.engine.run(&script, &run, &mut Echo, &mut out).map(|()| out)
    }
}
