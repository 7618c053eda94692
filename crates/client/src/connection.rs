//! Blocking RESP3 connections to a node.

use crate::args::{At, Secured};
use crate::certificates::{self, TlsError};
use crate::dial::connect_now;
use crate::environment;
use quorate_resp::{ReplyDecoder, Value as Reply, write_request};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use serde_json::{Map, Number, Value};
use std::io::{Error, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

/// Timeouts for connecting, and for each read of a reply.
const CONNECT_PATIENCE: Duration = Duration::from_secs(2);
const ANSWER_PATIENCE: Duration = Duration::from_secs(3);

/// The start of the reason given for a node that hangs.
const ACCEPTED: &str = "it accepted the connection";
/// The start of the reason given for a port that answers in another protocol, such as HTTP.
pub(crate) const NOT_RESP: &str = "the port does not speak the Redis protocol";

/// The longest reply, and the size of one read.
const ANSWER_BYTES_MAX: usize = 256 << 20;
const READ_BYTES: usize = 64 << 10;

/// Why a node's status is unavailable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Silence {
    /// The reason, worded for the user.
    pub why: String,
    /// A server is running at the address, but did not provide a status.
    pub refuses: bool,
}

impl std::fmt::Display for Silence {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.why)
    }
}

/// Fetches the status of the node at `address` (`HOST:PORT`).
pub(crate) fn ask(at: &At, address: &str) -> Result<Value, Silence> {
    let socket = connect(address).map_err(|why| Silence { why, refuses: false })?;
    let reply = speak(at, address, socket, &["QUORATE", "STATUS"], ANSWER_PATIENCE);
    let why = match reply {
        Ok(Ok(status @ Value::Object(_))) => return Ok(status),
        Ok(Ok(_)) => "invalid answer".into(),
        Ok(Err(error)) if error.starts_with("NOPERM") => {
            format!("the user may not run QUORATE STATUS: {error}")
        }
        Ok(Err(error)) => {
            format!(
                "QUORATE STATUS failed, so the server is an older release or not Quorate: {error}"
            )
        }
        Err(why) => why,
    };
    let refuses = !why.starts_with(ACCEPTED);
    Err(Silence { why, refuses })
}

const LOGIN_REJECTED: &str = "authentication failed: check QUORATE_PASSWORD, and QUORATE_USER \
                              unless you use the default user";

/// Formats the failure at each address. A node that rejects the login is running, so `--at` is
/// suggested only if none did.
fn describe_failures(failed: &[(&str, String)]) -> String {
    let mut parts = Vec::new();
    for (node, why) in failed {
        let lead = if why == LOGIN_REJECTED { "cannot log in to" } else { "no answer from" };
        parts.push(format!("{lead} {node}: {why}"));
    }
    if failed.iter().all(|(_, why)| why != LOGIN_REJECTED) {
        parts.push("specify a running node with --at HOST:PORT".to_owned());
    }
    parts.join("; ")
}

/// Sends a command to each node of `at` until one replies.
pub fn ask_any(at: &At, args: &[&str], patience: Duration) -> Result<Value, String> {
    let mut failed = Vec::new();
    for node in &at.nodes {
        match command(at, node, args, patience) {
            Ok(reply) => return reply.map_err(|error| error.trim_start_matches("ERR ").to_owned()),
            Err(why) => failed.push((node.as_str(), why)),
        }
    }
    Err(describe_failures(&failed))
}

/// Sends a command to the node at `address`. The outer error is a connection failure, and the inner
/// one an error reply.
pub fn command(
    at: &At,
    address: &str,
    args: &[&str],
    patience: Duration,
) -> Result<Result<Value, String>, String> {
    speak(at, address, connect(address)?, args, patience)
}

fn speak(
    at: &At,
    address: &str,
    socket: TcpStream,
    args: &[&str],
    patience: Duration,
) -> Result<Result<Value, String>, String> {
    socket
        .set_read_timeout(Some(patience))
        .and_then(|()| socket.set_write_timeout(Some(patience)))
        .map_err(|error| error.to_string())?;
    match tls(at, address)? {
        Some(connection) => converse(StreamOwned::new(connection, socket), args, patience),
        None => converse(socket, args, patience),
    }
}

fn converse(
    mut stream: impl Read + Write,
    args: &[&str],
    patience: Duration,
) -> Result<Result<Value, String>, String> {
    let failed = |error| trouble(&error, patience);
    let mut question = greeting();
    write_request(&mut question, args);
    stream.write_all(&question).and_then(|()| stream.flush()).map_err(failed)?;
    let mut replies = ReplyDecoder::new(ANSWER_BYTES_MAX);
    welcome(read(&mut stream, &mut replies).map_err(failed)?)?;
    read(&mut stream, &mut replies).map_err(failed)
}

/// Encodes `HELLO`, with credentials if they are set.
fn greeting() -> Vec<u8> {
    let login = login();
    let mut hello = vec!["HELLO", "3"];
    hello.extend(login.iter().flat_map(|(user, password)| ["AUTH", user, password]));
    let mut greeting = Vec::new();
    write_request(&mut greeting, &hello);
    greeting
}

/// Checks the reply to `HELLO`.
fn welcome(reply: Result<Value, String>) -> Result<(), String> {
    match reply {
        Ok(_) => Ok(()),
        Err(error) if error.starts_with("NOAUTH") || error.starts_with("WRONGPASS") => {
            Err(LOGIN_REJECTED.into())
        }
        Err(error) if error.contains("only TLS") => {
            Err("it accepts only TLS: use --tls, or --cacert FILE".into())
        }
        Err(error) => Err(format!("it rejected the connection: {error}")),
    }
}

/// A TCP or TLS stream.
trait Stream: Read + Write + Send {}

impl<S: Read + Write + Send> Stream for S {}

/// A connection for many commands.
pub struct Session {
    stream: Box<dyn Stream>,
    replies: ReplyDecoder,
    patience: Duration,
}

impl Session {
    /// Connects to the first node of `at` that answers, with a timeout for each reply.
    pub fn open(at: &At, patience: Duration) -> Result<Self, String> {
        let mut failed = Vec::new();
        for node in &at.nodes {
            match Self::connect(at, node, patience) {
                Ok(session) => return Ok(session),
                Err(why) => failed.push((node.as_str(), why)),
            }
        }
        Err(describe_failures(&failed))
    }

    /// Connects to `address` with the TLS options of `at`.
    pub fn connect(at: &At, address: &str, patience: Duration) -> Result<Self, String> {
        let socket = connect(address)?;
        let timeout = Some(ANSWER_PATIENCE.max(patience));
        socket
            .set_read_timeout(timeout)
            .and_then(|()| socket.set_write_timeout(timeout))
            .and_then(|()| socket.set_nodelay(true))
            .map_err(|error| error.to_string())?;
        let stream: Box<dyn Stream> = match tls(at, address)? {
            Some(connection) => Box::new(StreamOwned::new(connection, socket)),
            None => Box::new(socket),
        };
        let mut session = Self { stream, replies: ReplyDecoder::new(ANSWER_BYTES_MAX), patience };
        session.send(&greeting())?;
        welcome(session.receive()?)?;
        Ok(session)
    }

    /// Wraps a socket that needs neither TLS nor a login.
    pub fn over(socket: TcpStream, patience: Duration) -> Result<Self, String> {
        socket.set_read_timeout(Some(patience)).map_err(|error| error.to_string())?;
        let replies = ReplyDecoder::new(ANSWER_BYTES_MAX);
        Ok(Self { stream: Box::new(socket), replies, patience })
    }

    /// Sends requests.
    pub fn send(&mut self, requests: &[u8]) -> Result<(), String> {
        let sent = self.stream.write_all(requests).and_then(|()| self.stream.flush());
        sent.map_err(|error| trouble(&error, self.patience))
    }

    /// Reads the next reply, preserving binary data.
    pub fn receive_value(&mut self) -> Result<Reply, String> {
        let reply = read_value(&mut self.stream, &mut self.replies);
        reply.map_err(|error| trouble(&error, self.patience))
    }

    /// Reads the next reply as JSON; an error reply is the inner error.
    pub fn receive(&mut self) -> Result<Result<Value, String>, String> {
        let reply = read(&mut self.stream, &mut self.replies);
        reply.map_err(|error| trouble(&error, self.patience))
    }
}

/// Reads the user and password from the environment. Flags would expose them in the process list.
fn login() -> Option<(String, String)> {
    let password = std::env::var("QUORATE_PASSWORD").ok()?;
    let password = environment::without_line_end(&password).to_owned();
    match environment::variable("QUORATE_USER") {
        // A user with `nopass` logs in with any password, the empty one included.
        Some(user) => Some((user, password)),
        None => (!password.is_empty()).then(|| ("default".into(), password)),
    }
}

fn connect(address: &str) -> Result<TcpStream, String> {
    if address.rsplit_once(':').is_none_or(|(_, port)| port.parse::<u16>().is_err()) {
        return Err("expected HOST:PORT".into());
    }
    connect_now(address, CONNECT_PATIENCE).map_err(|error| match error.kind() {
        ErrorKind::ConnectionRefused => "connection refused".into(),
        ErrorKind::TimedOut => format!("no connection in {} s", CONNECT_PATIENCE.as_secs()),
        _ => error.to_string(),
    })
}

/// Creates the TLS state for `address`, if TLS is enabled.
fn tls(at: &At, address: &str) -> Result<Option<ClientConnection>, String> {
    let Secured { tls, cacert, cert, key } = &at.secured;
    if !tls && cacert.is_none() && cert.is_none() {
        return Ok(None);
    }
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned())
        .map_err(|_| format!("'{host}' is not a valid TLS server name"))?;
    let connection = || -> Result<ClientConnection, TlsError> {
        let roots = match cacert {
            Some(path) => certificates::authorities(path)?,
            None => certificates::system_roots(),
        };
        let builder = ClientConfig::builder_with_provider(certificates::provider())
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots);
        let config = match cert.as_ref().zip(key.as_ref()) {
            Some((cert, key)) => builder
                .with_client_auth_cert(certificates::own_chain(cert)?, certificates::key(key)?)?,
            None => builder.with_no_client_auth(),
        };
        Ok(ClientConnection::new(Arc::new(config), name)?)
    };
    connection().map(Some).map_err(|error| error.to_string())
}

/// Describes an I/O error for the user.
fn trouble(error: &Error, patience: Duration) -> String {
    use rustls::{AlertDescription, CertificateError, Error as Tls};
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<Tls>());
    let text = match (cause, error.kind()) {
        (Some(Tls::InvalidCertificate(CertificateError::UnknownIssuer)), _) => {
            "its certificate is not signed by a trusted CA; specify the CA with --cacert FILE"
        }
        (Some(Tls::AlertReceived(AlertDescription::CertificateRequired)), _) => {
            "it requires a client certificate: use --cert FILE and --key FILE"
        }
        (Some(Tls::AlertReceived(AlertDescription::HandshakeFailure)), _) => {
            "it does not accept TLS unless it is started with --tls-cert"
        }
        (Some(Tls::InvalidMessage(_)), _) => {
            "it replied in plain text: TLS is off, or it has too many clients"
        }
        (Some(_), _) => return format!("TLS failed: {error}"),
        (None, ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
            let seconds = patience.as_secs();
            return format!("{ACCEPTED} but did not answer in {seconds} s");
        }
        (None, ErrorKind::UnexpectedEof) => "it closed the connection without an answer",
        (None, ErrorKind::InvalidData) => {
            return format!("{NOT_RESP}: {error}");
        }
        (None, _) => return error.to_string(),
    };
    text.into()
}

/// Reads one reply; an error reply is the inner error.
fn read(
    stream: &mut impl Read,
    replies: &mut ReplyDecoder,
) -> Result<Result<Value, String>, Error> {
    read_value(stream, replies).map(to_json)
}

fn read_value(stream: &mut impl Read, replies: &mut ReplyDecoder) -> Result<Reply, Error> {
    let nonsense = |error| Error::new(ErrorKind::InvalidData, error);
    let mut piece = Vec::new();
    loop {
        if let Some(reply) = replies.next_value().map_err(nonsense)? {
            return Ok(reply);
        }
        piece.resize(READ_BYTES, 0);
        match stream.read(&mut piece)? {
            0 => return Err(ErrorKind::UnexpectedEof.into()),
            len => replies.feed(&piece[..len]),
        }
    }
}

/// Converts a reply to JSON, or returns the first error in it.
fn to_json(reply: Reply) -> Result<Value, String> {
    let text = |key: Value| match key {
        Value::String(text) => text,
        other => other.to_string(),
    };
    Ok(match reply {
        Reply::Error(text) => return Err(text),
        Reply::Simple(text) | Reply::BigNumber(text) => text.into(),
        Reply::Bulk(bytes) => String::from_utf8_lossy(&bytes).into(),
        Reply::Int(number) => number.into(),
        Reply::Bool(value) => value.into(),
        Reply::Double(number) => {
            number.parse().ok().and_then(Number::from_f64).map_or(Value::Null, Value::Number)
        }
        Reply::Null => Value::Null,
        Reply::Array(members) | Reply::Set(members) | Reply::Push(members) => {
            members.into_iter().map(to_json).collect::<Result<_, _>>()?
        }
        Reply::Map(pairs) => {
            let pair = |(key, value)| Ok((text(to_json(key)?), to_json(value)?));
            Value::Object(pairs.into_iter().map(pair).collect::<Result<Map<_, _>, String>>()?)
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn decode(text: &str) -> Result<Result<Value, String>, Error> {
        read(&mut text.as_bytes(), &mut ReplyDecoder::new(ANSWER_BYTES_MAX))
    }

    #[test]
    fn replies_become_json() {
        let text = "%3\r\n$1\r\na\r\n*3\r\n:1\r\n#t\r\n,0.5\r\n+b\r\n_\r\n$1\r\nc\r\n$2\r\nxy\r\n";
        let value = decode(text).unwrap().unwrap();
        assert_eq!(value, json!({"a": [1, true, 0.5], "b": null, "c": "xy"}));
        assert_eq!(decode("-ERR no\r\n").unwrap(), Err("ERR no".into()));
        assert_eq!(decode("*2\r\n:1\r\n-ERR no\r\n").unwrap(), Err("ERR no".into()));
    }

    #[test]
    fn another_protocol_differs_from_a_truncated_reply() {
        assert_eq!(decode("HTTP/1.1 400 Bad\r\n").unwrap_err().kind(), ErrorKind::InvalidData);
        assert_eq!(decode("$5\r\nab").unwrap_err().kind(), ErrorKind::UnexpectedEof);
    }
}
