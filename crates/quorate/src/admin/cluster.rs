//! `quorate cluster` and `quorate node`: wrappers around the `QUORATE` server commands.

use crate::admin::drain::warn_of_last_reader;
use crate::admin::{end, node_list, status, wait_until_empty};
use crate::cli::{ClusterArgs, ClusterSetting, ClusterVerb, NodeArgs, NodeVerb, StatusArgs};
use quorate_base::text::shell_quote;
use quorate_client::args::At;
use quorate_client::connection::{RequestError, ask_any};
use quorate_client::output;
use quorate_resp::ErrorKind;
use serde_json::{Value, json};
use std::net::{IpAddr, SocketAddr};
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// The timeout for a cluster change, which may need an election or a flush of all tables.
const TIMEOUT: Duration = Duration::from_secs(60);

const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Sends a command, retrying while the cluster initialises.
fn try_ask(at: &At, args: &[&str]) -> Result<Value, RequestError> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match ask_any(at, args, TIMEOUT) {
            Err(why)
                if why.kind() == Some(ErrorKind::BeingFounded) && Instant::now() < deadline =>
            {
                std::thread::sleep(RETRY_PAUSE);
            }
            answer => return answer,
        }
    }
}

fn ask(at: &At, args: &[&str]) -> Result<Value, String> {
    Ok(try_ask(at, args)?)
}

/// `quorate cluster`.
pub(crate) fn cluster(args: &ClusterArgs) -> ExitCode {
    let at = &args.at;
    end(match &args.verb {
        ClusterVerb::Status { shards, json } => {
            return status(&StatusArgs {
                at: at.clone(),
                shards: *shards,
                json: *json,
                wait: None,
            });
        }
        ClusterVerb::Token { expires, region } => token(at, *expires, region.as_deref()),
        ClusterVerb::Init { name } => init(at, name.as_deref()),
        ClusterVerb::RotateCa(args) => crate::admin::rotate_ca::rotate(at, args),
        ClusterVerb::Explain { shard } => {
            ask(at, &["QUORATE", "CLUSTER", "EXPLAIN", &shard.to_string()]).map(text)
        }
        ClusterVerb::Set { setting, value } => {
            let setting = match setting {
                ClusterSetting::RepairAfter => "repair-after",
                ClusterSetting::ShardSize => "shard-size",
                ClusterSetting::ShardLoad => "shard-load",
            };
            ask(at, &["QUORATE", "CLUSTER", "SET", setting, value])
                .map(|_| format!("{setting} is {value}"))
        }
    })
}

/// `quorate node`.
pub(crate) fn node(args: &NodeArgs) -> ExitCode {
    let change = |verb, node: &str, done: String| {
        ask(&args.at, &["QUORATE", "NODE", verb, node]).map(|_| done)
    };
    end(match &args.verb {
        NodeVerb::List => node_list(&args.at),
        NodeVerb::Drain { node, wait } => {
            let done = format!(
                "draining node '{node}'; to watch the progress: quorate node drain {} --wait{}",
                shell_quote(node),
                args.at.flags()
            );
            let drained =
                change("DRAIN", node, done).inspect(|_| warn_of_last_reader(&args.at, node));
            if *wait { drained.and_then(|_| wait_until_empty(&args.at, node)) } else { drained }
        }
        NodeVerb::Undrain { node } => {
            change("UNDRAIN", node, format!("node '{node}' can hold data again"))
        }
        NodeVerb::Remove { node } => {
            change("REMOVE", node, format!("node '{node}' was removed from the cluster"))
        }
    })
}

fn init(at: &At, name: Option<&str>) -> Result<String, String> {
    let mut words = vec!["QUORATE", "CLUSTER", "INIT"];
    words.extend(name.into_iter().flat_map(|name| ["NAME", name]));
    ask(at, &words)?;
    // Waits for the first map, which a script's next command may need. The user may lack this command.
    let _ = ask(at, &["QUORATE", "ARCHIVE", "ABOUT"]);
    Ok("created a one-node cluster; use `quorate cluster token` to add nodes".into())
}

fn text(value: Value) -> String {
    match value {
        Value::String(text) => text.trim_end().to_owned(),
        other => other.to_string(),
    }
}

fn token(at: &At, expires: u64, region: Option<&str>) -> Result<String, String> {
    let seconds = expires.to_string();
    let mut words = vec!["QUORATE", "CLUSTER", "TOKEN", "EXPIRES", &seconds];
    words.extend(region.into_iter().flat_map(|region| ["REGION", region]));
    let reply = try_ask(at, &words)?;
    let region = region.map(|it| format!(" --region {}", shell_quote(it))).unwrap_or_default();
    let part = |at: usize| reply.get(at).and_then(Value::as_str);
    let (Some(address), Some(token)) = (part(0), part(1)) else {
        return Err("invalid answer from the node".into());
    };
    output::fields(json!({ "address": address, "token": token, "expires_s": expires }));
    if let Some(listen) = remote_listener(at) {
        // Not part of the command, which scripts take apart and extend.
        eprintln!(
            "note: this node accepts remote clients. For the new one to do so too, make sure that the \
             cluster has a password, and add: --listen {}",
            shell_quote(&listen.to_string())
        );
    }
    let time = time(expires);
    let whom = if address.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_loopback()) {
        eprintln!("note: other machines can reach the peer port unless --peer-listen restricts it");
        format!(
            "The advertised address is on loopback, so this command works only on this machine \
             (see --advertise). The token is valid for {time}:"
        )
    } else {
        format!("Run this on each new machine within {time}:")
    };
    let (address, token) = (shell_quote(address), shell_quote(token));
    Ok(format!("{whom}\n\n  quorate serve --join {address} --token {token}{region}"))
}

/// Returns a `--listen` address for any machine, if this node listens beyond loopback.
fn remote_listener(at: &At) -> Option<SocketAddr> {
    let settings = ask(at, &["CONFIG", "GET", "bind", "port"]).ok()?;
    let mut hosts = settings["bind"].as_str()?.split(' ').flat_map(str::parse::<IpAddr>);
    let any = match hosts.find(|it| !it.is_loopback())? {
        IpAddr::V4(_) => IpAddr::from([0_u8; 4]),
        IpAddr::V6(_) => IpAddr::from([0_u8; 16]),
    };
    Some(SocketAddr::new(any, settings["port"].as_str()?.parse().ok()?))
}

/// Formats seconds in the largest unit that divides them.
fn time(seconds: u64) -> String {
    let units = [(86_400, "day"), (3_600, "hour"), (60, "minute"), (1, "second")];
    let unit =
        units.iter().find(|(length, _)| seconds >= *length && seconds.is_multiple_of(*length));
    match unit {
        Some((length, name)) if seconds / length == 1 => format!("1 {name}"),
        Some((length, name)) => format!("{} {name}s", seconds / length),
        None => format!("{seconds} seconds"),
    }
}
