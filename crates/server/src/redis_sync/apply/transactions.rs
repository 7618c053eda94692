//! Applies a round with cross-slot commands as one transaction per database.
//!
//! A pipeline keeps the order only within a slot. Waiting for each such command would cost it a commit,
//! and a job queue sends thousands per second.

use super::{Command, Disposition, Rounds, error_in, is_fatal, is_retryable};
use crate::redis_sync::target::Order;
use quorate_resp::{ErrorCode, Token, take_value, write_request};
use std::collections::BTreeMap;

impl Rounds {
    pub(super) fn execute_round(
        &mut self,
        commands: Vec<Command>,
        orders: &[Order],
    ) -> Result<(), String> {
        if !orders.contains(&Order::Wide) {
            return self.execute(&commands, orders);
        }
        // The groups share no key.
        let mut groups = BTreeMap::<_, (Vec<_>, Vec<_>)>::new();
        for (command, order) in commands.into_iter().zip(orders).filter(|it| !it.0.bytes.is_empty())
        {
            let database = (!matches!(order, Order::Eventual(_))).then_some(command.database);
            groups.entry(database).or_default().extend([(command, *order)]);
        }
        groups.values().try_for_each(|(commands, orders)| self.execute_group(commands, orders))
    }

    /// Halves a group that the node refuses, for example for its size.
    fn execute_group(&mut self, commands: &[Command], orders: &[Order]) -> Result<(), String> {
        if !orders.contains(&Order::Wide) {
            return self.execute(commands, orders);
        } else if commands.len() == 1 {
            return self.execute(commands, &[Order::Alone]);
        } else if self.transact(commands)? {
            return Ok(());
        }
        let half = commands.len() / 2;
        self.execute_group(&commands[..half], &orders[..half])?;
        self.execute_group(&commands[half..], &orders[half..])
    }

    /// Returns false if nothing was executed.
    fn transact(&mut self, commands: &[Command]) -> Result<bool, String> {
        if self.selected != Some(commands[0].database) {
            self.select(commands[0].database)?;
        }
        let mut out = Vec::new();
        write_request(&mut out, &["MULTI"]);
        commands.iter().for_each(|it| out.extend_from_slice(&it.bytes));
        write_request(&mut out, &["EXEC"]);
        let text = |error: &[u8]| String::from_utf8_lossy(error).into_owned();
        let mut reply = self.exchange(&out, |this| {
            this.reply(error_in)?.map_or(Ok(()), |error| Err(text(&error)))?;
            commands.iter().try_for_each(|_| this.reply(|_| ()))?;
            this.reply(<[u8]>::to_vec)
        })?;
        let is_unknown = |error: &[u8]| ErrorCode::of(error) == ErrorCode::Unknown;
        if let Some(error) = reply.strip_prefix(b"-").filter(|it| is_unknown(it)).map(text) {
            match self.disposition(&error)? {
                Disposition::Executed(found) => reply = found,
                Disposition::NotExecuted => return Ok(false),
                Disposition::Forgotten => return Err(error),
            }
        }
        let mut rest = &reply[..];
        match Token::take(&mut rest) {
            Ok(Some(Token::Array(_))) => {}
            // This `UNKNOWN` stands for a reply that was too long to retain.
            Ok(Some(Token::Error(error))) if !is_fatal(error) => return Ok(is_unknown(error)),
            _ => return Err(text(reply.trim_ascii())),
        }
        for command in commands {
            match take_value(&mut rest).ok().flatten().and_then(error_in) {
                Some(error) if is_fatal(&error) || is_retryable(&error) => {
                    return Err(text(&error));
                }
                Some(error) => self.queue.leave_out(&command.about, &text(&error)),
                None => {}
            }
        }
        Ok(true)
    }
}
