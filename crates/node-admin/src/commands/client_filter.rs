//! The filters of `CLIENT LIST` and `CLIENT KILL`.

use super::client::SYNTAX;
use crate::layers::WorkerState;
use quorate_data::database::DATABASES;
use quorate_data::parse::{integer, is_word};
use quorate_node_session::clients::description::client_flags;
use quorate_node_session::conn::Conn;
use quorate_protocol::message::{ClientAttribute as Attribute, ClientCondition, ClientFilter};
use quorate_resp::{ErrorReply, error_reply};

/// The flags that a client of Redis or Valkey can have.
const FLAGS: &[u8] = b"OSMPxbtRBdcuAUreTIiEN";

/// Parses options on top of `filter`.
pub(super) fn parse(
    worker: &WorkerState,
    mut filter: ClientFilter,
    mut words: &[&[u8]],
) -> Result<ClientFilter, ErrorReply> {
    while let [option, rest @ ..] = words {
        let (&value, _) = rest.split_first().ok_or(SYNTAX)?;
        if is_word(option, "skipme") {
            if !is_word(value, "yes") && !is_word(value, "no") {
                return Err(SYNTAX.into());
            }
            (filter.skip_asker, words) = (is_word(value, "yes"), &rest[1..]);
            continue;
        }
        let option = option.to_ascii_lowercase();
        let name = option.strip_prefix(b"not-").unwrap_or(&option);
        let (attribute, is_negated) =
            (Attribute::named(name).ok_or(SYNTAX)?, name.len() < option.len());
        if is_negated && matches!(attribute, Attribute::Age | Attribute::Idle) {
            return Err(SYNTAX.into());
        }
        let more =
            rest[1..].iter().take_while(|it| attribute == Attribute::Id && integer(it).is_some());
        let values;
        (values, words) = rest.split_at(1 + more.count());
        values.iter().try_for_each(|value| check(worker, attribute, value))?;
        // A repeated option replaces the earlier one.
        filter.conditions.retain(|it| (it.attribute, it.is_negated) != (attribute, is_negated));
        let values = values.iter().map(|it| it.to_vec()).collect();
        filter.conditions.push(ClientCondition { attribute, is_negated, values });
    }
    Ok(filter)
}

fn check(worker: &WorkerState, attribute: Attribute, value: &[u8]) -> Result<(), ErrorReply> {
    let (text, number, name) = (String::from_utf8_lossy(value), integer(value), attribute.name());
    let is_any = |names: &[&str]| names.iter().any(|it| is_word(value, it));
    Err(match attribute {
        Attribute::Id if number < Some(1) => "ERR client-id should be greater than 0".into(),
        Attribute::Type
            if !is_any(&["normal", "pubsub", "master", "primary", "replica", "slave"]) =>
        {
            error_reply!("ERR Unknown client type '{text}'")
        }
        Attribute::User if worker.cx.functions.known.definitions.users.get(value).is_none() => {
            error_reply!("ERR No such user '{text}'")
        }
        Attribute::Age | Attribute::Idle if number.is_none() => {
            error_reply!("ERR {name} is not an integer or out of range")
        }
        Attribute::Age | Attribute::Idle if number < Some(1) => {
            error_reply!("ERR {name} should be greater than 0")
        }
        Attribute::Database if number.is_none() => {
            "ERR DB is not an integer or out of range".into()
        }
        Attribute::Database if !number.is_some_and(|it| (0..DATABASES.into()).contains(&it)) => {
            error_reply!("ERR DB number should be between 0 and {}", DATABASES - 1)
        }
        Attribute::Flags if !value.iter().all(|it| FLAGS.contains(it)) => {
            error_reply!("ERR Unknown flags found in the provided filter: {text}")
        }
        Attribute::Capabilities if value.iter().any(|it| *it != b'r') => {
            error_reply!("ERR Unknown capa found in the provided filter: {text}")
        }
        _ => return Ok(()),
    })
}

/// Whether a client matches; `asks` is true for the requesting client.
pub(crate) fn matches_filter(
    worker: &WorkerState,
    filter: &ClientFilter,
    conn: &Conn,
    asks: bool,
) -> bool {
    let is_met = |it: &ClientCondition| {
        it.values.iter().any(|value| has(worker, conn, it.attribute, value)) != it.is_negated
    };
    // Sentinel kills all clients of a replica, which must not end the replication itself.
    let is_spared = filter.skip_asker && asks || conn.is_trusted && !asks;
    !is_spared && filter.conditions.iter().all(is_met)
}

fn has(worker: &WorkerState, conn: &Conn, attribute: Attribute, value: &[u8]) -> bool {
    let number = || integer(value).unwrap_or(0) as u64;
    let seconds_since = |at| worker.cx.turn.now.mono.saturating_sub(at) / 1_000;
    match attribute {
        Attribute::Id => conn.id.0 == number(),
        Attribute::Type => {
            is_word(value, if conn.subscription_count() > 0 { "pubsub" } else { "normal" })
        }
        Attribute::Address => conn.peer.as_bytes() == value,
        Attribute::LocalAddress => conn.local.as_bytes() == value,
        Attribute::Ip => conn
            .peer
            .rsplit_once(':')
            .is_some_and(|it| it.0.trim_matches(['[', ']']).as_bytes() == value),
        Attribute::User => conn.user == value,
        Attribute::Name => conn.name == value && !value.is_empty(),
        Attribute::LibraryName => conn.lib_name == value && !value.is_empty(),
        Attribute::LibraryVersion => conn.lib_version == value && !value.is_empty(),
        Attribute::Age => seconds_since(conn.created) >= number(),
        Attribute::Idle => seconds_since(conn.used) >= number(),
        Attribute::Database => u64::from(conn.selected.number) == number(),
        Attribute::Flags => {
            let own = client_flags(&worker.executor, conn);
            value.iter().all(|flag| own.as_bytes().contains(flag))
        }
        // No client can announce one here.
        Attribute::Capabilities => value.is_empty(),
    }
}
