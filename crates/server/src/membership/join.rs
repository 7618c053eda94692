//! Resumes a member, or joins an empty node to a cluster, before its threads start.

use super::discovery::{self, Step};
use super::{SECRET_BYTES, Start, region, removal, unhex, unused};
use crate::admission::{self, Admitted};
use crate::call::{self, Answer, Call};
use crate::cluster_identity::ClusterMembership;
use crate::config::{Config, PEER_PORT_OFFSET};
use crate::datadir::DataDir;
use crate::error::ServeError;
use crate::lobby::Lobby;
use crate::tls::{self, FINGERPRINT_BYTES, NodeCredentials, Tls};
use quorate_client::certificates::TlsError;
use quorate_resp::ErrorCode;
use rustls::AlertDescription;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::time::{Duration, Instant};

/// How long to retry the `--join` address, whose node may still be starting.
const TIMEOUT: Duration = Duration::from_secs(30);

/// How long a server may take for a PING.
const PING_TIMEOUT: Duration = Duration::from_secs(2);

/// The default peer port.
const PEER_PORT: u16 = 6379 + PEER_PORT_OFFSET;

/// How the refusal of a request begins that may predate a removal. A new request succeeds.
const FENCED: &str = "a node was removed while";

/// Pause between attempts.
const AGAIN: Duration = Duration::from_millis(500);

/// Returns a member's startup state, from its directory or by joining. `None` if the node is
/// standalone.
pub(crate) fn join(
    config: &mut Config,
    dir: &mut DataDir,
    brought: Option<&Tls>,
    lobby: &Lobby,
) -> Result<Option<Start>, ServeError> {
    if let Some(belongs) = dir.belongs.clone() {
        if belongs.is_member()
            && let Some(start) = resume(config, dir, belongs, brought, lobby)?
        {
            return Ok(Some(start));
        }
        removal::start_over(config, dir, lobby)?;
    }
    let address = config.join.as_deref().map(with_port);
    if address.is_none() && config.description.is_none() {
        return match (config.stateless, &config.token) {
            (false, None) => Ok(None),
            (true, _) => Err(ServeError::Config(
                "a gateway must join a cluster: --stateless needs --join HOST:PORT".into(),
            )),
            (_, Some(_)) => Err(ServeError::Config("a join token needs --join HOST:PORT".into())),
        };
    }
    if dir.was_used() {
        unused::start_over(config, dir)?;
    }
    let listener = listen(config)?;
    let belongs = match address {
        Some(address) => ask(config, dir, brought, &address, config.token.as_deref(), lobby)?,
        None => loop {
            match form(config, dir, brought, &listener, lobby) {
                Err(ServeError::Join { reason, .. })
                    if ErrorCode::of(&reason) == ErrorCode::NoQuorum =>
                {
                    lobby.wait(&format!(
                        "{reason}. If most nodes lost their data, see `quorate recover --help`"
                    ));
                    std::thread::sleep(AGAIN);
                }
                Err(ServeError::Join { reason, .. }) if reason.starts_with(FENCED) => {
                    lobby.wait(&reason);
                    std::thread::sleep(AGAIN);
                }
                result => break result?,
            }
        },
    };
    belongs.write(&dir.path).map_err(|source| ServeError::DataDir {
        doing: "write the cluster map to",
        path: dir.path.clone(),
        source,
    })?;
    let own = belongs.map.nodes[&belongs.node].clone();
    tracing::info!("joined the cluster '{}' as node {}", belongs.map.name, belongs.node);
    dir.belongs = Some(belongs.clone());
    Ok(Some(Start { belongs, listener, own, admitted: Admitted::default() }))
}

/// Waits until a member may run. Returns `None` if it was removed, and is to join again.
fn resume(
    config: &mut Config,
    dir: &DataDir,
    belongs: ClusterMembership,
    brought: Option<&Tls>,
    lobby: &Lobby,
) -> Result<Option<Start>, ServeError> {
    region::check(&belongs.map, belongs.node, &config.region)
        .map_err(|why| ServeError::Config(format!("{why}. {}", region::ADVICE)))?;
    let listener = listen(config)?;
    let known = belongs.map.nodes.get(&belongs.node);
    if let (Some(known), Some(description), "") = (known, &config.description, &*config.advertise)
        && description.members.contains(&known.peer_address)
    {
        config.advertise.clone_from(&known.peer_address);
    }
    let admitted = admission::admit(config, (dir, &belongs), brought, &listener, lobby)?;
    let own = config.member(dir.identity.node, known, None).map_err(ServeError::Config)?;
    Ok(admitted.map(|admitted| Start { belongs, listener, own, admitted }))
}

/// Founds or joins a described cluster. The node's entry in the list is its default name and address.
fn form(
    config: &mut Config,
    dir: &DataDir,
    brought: Option<&Tls>,
    listener: &TcpListener,
    lobby: &Lobby,
) -> Result<ClusterMembership, ServeError> {
    let description = config.description.clone().expect("there is no --join");
    let has_identity = !config.name.is_empty() && !config.advertise.is_empty();
    let facts = (has_identity, config.stateless);
    let (step, entry) =
        discovery::discover(&description, listener, dir.identity.node, facts, lobby)?;
    if let Some(entry) = entry {
        if config.name.is_empty() {
            config.name = description.name_of(&entry);
        }
        if config.advertise.is_empty() {
            config.advertise = entry;
        }
    }
    match step {
        Step::Join { address, token } => {
            let asking =
                format!("asking {address} to admit this empty node, which takes a majority");
            tracing::info!("{asking}");
            lobby.publish(&asking);
            ask(config, dir, brought, &address, Some(&super::hex(&token)), lobby)
        }
        Step::Found { .. } if config.stateless => Err(ServeError::Config(
            "a gateway cannot found a cluster: list only data nodes in --members".into(),
        )),
        Step::Found { data_nodes } => {
            tracing::info!("all listed nodes are empty: founding the cluster");
            let own = config.member(dir.identity.node, None, None).map_err(ServeError::Config)?;
            let node = crate::serve::node_config(config, &config.memory(), dir)?;
            let name = super::CLUSTER_NAME.into();
            let mut belongs = super::first_membership(&node, name, own, &Default::default())?;
            if config.shards.is_none() {
                belongs.map.minimize_default_space(false);
            }
            belongs.map.await_nodes(data_nodes);
            Ok(belongs)
        }
    }
}

fn listen(config: &Config) -> Result<TcpListener, ServeError> {
    let address = config.peer_listen().map_err(ServeError::Config)?;
    crate::listeners::bind_host(address)
        .map_err(|source| ServeError::ListenPeers { address: address.to_string(), source })
}

/// Sends the join call, with retries.
fn ask(
    config: &Config,
    dir: &DataDir,
    brought: Option<&Tls>,
    address: &str,
    token: Option<&str>,
    lobby: &Lobby,
) -> Result<ClusterMembership, ServeError> {
    let failed = |reason: String| ServeError::Join { address: address.to_owned(), reason };
    let token = token.ok_or_else(|| {
        failed("a token is missing; run `quorate cluster token` on a node of the cluster".into())
    })?;
    let token = unhex(token.trim()).filter(|t| t.len() == SECRET_BYTES + FINGERPRINT_BYTES);
    let token = token.ok_or_else(|| failed("the token is malformed or incomplete".into()))?;
    let (secret, fingerprint) = token.split_at(SECRET_BYTES);
    let (key, public_key) = tls::new_key()?;
    let began = Instant::now();
    loop {
        let tls = match brought {
            Some(brought) => brought.call().map_err(TlsError::from)?,
            None => tls::newcomer(fingerprint)?,
        };
        let answer = match call::connect(address) {
            Ok(stream) => {
                // Advertise the local address of this connection.
                let way = stream.local_addr().ok().map(|own| own.ip());
                let candidate = config.member(dir.identity.node, None, way);
                let call = Call::Join {
                    secret: secret.to_vec(),
                    candidate: Box::new(candidate.map_err(ServeError::Config)?),
                    any_name: config.name.is_empty(),
                    public_key: public_key.clone(),
                };
                call::ask(stream, tls, &call)
            }
            Err(error) => Err(error),
        };
        match answer {
            Ok(Answer::Welcome { node, map, certificate }) if map.nodes.contains_key(&node) => {
                return Ok(ClusterMembership {
                    node,
                    pass: NodeCredentials { certificate, key },
                    map: *map,
                });
            }
            Ok(Answer::Refused(why)) => return Err(failed(why)),
            Ok(_) => return Err(failed("invalid answer".into())),
            Err(error) if call::is_stranger(&error) => {
                return Err(failed(
                    "that node's certificate does not match the token, so the secret was not \
                     sent. The token is for another cluster or predates `quorate cluster \
                     rotate-ca`"
                        .into(),
                ));
            }
            Err(error) if tls::is_other_release(&error) => {
                return Err(failed(tls::explain(&error)));
            }
            Err(error) if is_for_clients(address, &error) => {
                return Err(failed(format!(
                    "that is a client port. Use the peer address, probably {}; `quorate cluster \
                     token` prints it",
                    peer_address(address)
                )));
            }
            Err(error) if began.elapsed() >= TIMEOUT => return Err(failed(error.to_string())),
            Err(error) => {
                lobby.wait(&format!("no answer from {address}, trying again: {error}"));
                std::thread::sleep(AGAIN);
            }
        }
    }
}

/// Appends the default peer port if `address` has none.
pub(super) fn with_port(address: &str) -> String {
    let has_port = address.rsplit_once(':').is_some_and(|(host, port)| {
        port.parse::<u16>().is_ok() && (!host.contains(':') || host.ends_with(']'))
    });
    match address.parse::<IpAddr>() {
        _ if has_port => address.to_owned(),
        Ok(ip) => SocketAddr::new(ip, PEER_PORT).to_string(),
        Err(_) => format!("{address}:{PEER_PORT}"),
    }
}

/// Guesses a node's peer address from its client address.
fn peer_address(address: &str) -> String {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
    let port = port.parse::<u16>().ok().and_then(|port| port.checked_add(PEER_PORT_OFFSET));
    format!("{host}:{}", port.unwrap_or(PEER_PORT))
}

/// Whether a call failed because `address` is a client port, which ignores or rejects a peer
/// handshake.
fn is_for_clients(address: &str, error: &std::io::Error) -> bool {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    let is_refused =
        matches!(inner, Some(rustls::Error::AlertReceived(AlertDescription::HandshakeFailure)));
    let says_nothing = error.kind() == ErrorKind::WouldBlock;
    is_refused || says_nothing || inner.is_some() && answers_clients(address).unwrap_or(false)
}

fn answers_clients(address: &str) -> std::io::Result<bool> {
    let mut stream = call::connect(address)?;
    stream.set_read_timeout(Some(PING_TIMEOUT))?;
    stream.write_all(b"PING\r\n")?;
    let mut first = [0];
    stream.read_exact(&mut first)?;
    Ok(matches!(first, [b'+' | b'-']))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_may_lack_its_port() {
        for (given, expected) in [
            ("db1", "db1:7379"),
            ("db1:7000", "db1:7000"),
            ("192.0.2.1", "192.0.2.1:7379"),
            ("::1", "[::1]:7379"),
            ("[::1]:7000", "[::1]:7000"),
        ] {
            assert_eq!(with_port(given), expected);
        }
        assert_eq!(peer_address("db1:6380"), "db1:7380");
        assert_eq!(peer_address("db1:65000"), "db1:7379");
    }
}
