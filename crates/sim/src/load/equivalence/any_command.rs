//! Draws from the whole command table for other loads, so that they cover each new command.

use super::compare::is_exact;
use super::generator::{Context, Generator};
use super::reference::Reference;
use super::table::members;
use crate::load::wire::{Command, command};
use quorate_base::Prng;
use quorate_resp::Value;

/// These would touch the keys of other loads and databases, or run commands that do.
const EXCLUDED: &str =
    "flushall flushdb swapdb select move eval eval_ro evalsha evalsha_ro fcall fcall_ro";

/// Executes the command in its arguments.
const RUN: &str = "return redis.pcall(unpack(ARGV))";

pub(in crate::load) struct AnyCommand {
    reference: Reference,
    generator: Generator,
}

/// A command that leaves its connection as it is.
pub(in crate::load) struct Drawn {
    pub(in crate::load) command: Command,
    pub(in crate::load) has_keys: bool,
    /// It only reads its keys, and they alone decide its reply.
    pub(in crate::load) is_repeatable: bool,
}

impl Default for AnyCommand {
    fn default() -> Self {
        let mut reference = Reference::new();
        Self { generator: Generator::new(&mut reference), reference }
    }
}

impl AnyCommand {
    /// Returns commands that delete all keys of drawn commands.
    pub(in crate::load) fn delete_all(prefix: &str) -> Vec<Command> {
        super::generator::all_keys()
            .map(|key| vec![b"DEL".to_vec(), [prefix.as_bytes(), key].concat()])
            .collect()
    }

    /// Draws one of the commands that scripts may call. Its keys and channels begin with `prefix`.
    pub(in crate::load) fn draw(&mut self, prng: &mut Prng, prefix: &str) -> Drawn {
        prefix.clone_into(&mut self.generator.prefix);
        loop {
            let call = self.generator.draw(&mut Context {
                prng,
                reference: &mut self.reference,
                client_id: 1,
            });
            let info = self.reference.inspect(0, &command!["COMMAND", "INFO", call.name]);
            let flags = members(members(members(Some(&info)).first()).get(2));
            let has = |flag| flags.iter().any(|it| it.is_simple(flag));
            if call.is(EXCLUDED)
                || has("noscript") && !has("blocking")
                || call.args.iter().any(|it| it == b"DB")
            {
                continue;
            }
            let has_keys = matches!(
                self.reference
                    .inspect(0, &[command!["COMMAND", "GETKEYS"], call.args.clone()].concat()),
                Value::Array(_)
            );
            return Drawn {
                is_repeatable: has_keys && has("readonly") && is_exact(&call.name),
                has_keys,
                command: call.args,
            };
        }
    }
}

impl Drawn {
    /// Wraps the command in a script that declares only `key`.
    pub(in crate::load) fn in_script(&self, key: &str) -> Command {
        [command!["EVAL", RUN, 1, key], self.command.clone()].concat()
    }
}
