//! Blocking RESP3 connections to a node.

use crate::address::UNIX;
use crate::args::{At, Secured};
use crate::certificates::{self, TlsError};
use crate::dial::connect_now;
use crate::login::Login;
use crate::server::{self, Server};
use quorate_connection::Connection;
use quorate_resp::{self as resp, ErrorCode, ErrorReply, Value as Reply, write_request};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use serde_json::{Map, Number, Value};
use std::collections::VecDeque;
use std::io::{Error, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// Timeouts for connecting, and for each read of a reply.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// The wait for the reply to `HELLO`, however long the commands after it may take. Several addresses first
/// get 3 s each.
/// At the bound: the next address is tried.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(60);

/// The longest reply.
const ANSWER_BYTES_MAX: usize = 256 << 20;

/// Why a server gave no usable reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatusError {
    /// The reason, worded for the user.
    pub why: String,
    /// The kind of failure.
    pub cause: Cause,
}

/// The kinds of [`StatusError`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// Nothing accepts the connection, or nothing replies in time.
    Unreachable,
    /// The port speaks another protocol, such as HTTP.
    NotResp,
    /// The server is Redis or another product that speaks its protocol.
    NotQuorate,
    /// The user or the password is wrong.
    LoginRejected,
    /// The node has reached its limit of connections.
    TooManyClients,
    /// The server has not started to serve, and says why.
    Waiting,
    /// A running server failed the request in another way.
    Refused,
}

impl StatusError {
    pub(crate) fn new(cause: Cause, why: impl Into<String>) -> Self {
        Self { why: why.into(), cause }
    }

    /// Whether a server runs at the address, other than one that waits for its cluster.
    pub fn refuses(&self) -> bool {
        !matches!(self.cause, Cause::Unreachable | Cause::Waiting)
    }
}

impl std::fmt::Display for StatusError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.why)
    }
}

impl From<StatusError> for String {
    fn from(error: StatusError) -> Self {
        error.why
    }
}

/// Why a command has no result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RequestError {
    /// No node has replied, for this reason.
    Connection(String),
    /// A node has replied with this error.
    Reply(ErrorReply),
}

impl RequestError {
    /// Returns the text of an error reply, with its code.
    pub fn reply(&self) -> Option<&str> {
        if let Self::Reply(text) = self { Some(text) } else { None }
    }

    /// Returns the code of an error reply.
    pub fn code(&self) -> Option<ErrorCode> {
        self.reply().map(ErrorCode::of)
    }

    /// Returns the kind of an error reply, if it has one.
    pub fn kind(&self) -> Option<resp::ErrorKind> {
        self.reply().and_then(resp::ErrorKind::of)
    }
}

impl std::fmt::Display for RequestError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Connection(why) => f.write_str(why),
            Self::Reply(text) => f.write_str(text.trim_start_matches("ERR ")),
        }
    }
}

impl From<RequestError> for String {
    fn from(error: RequestError) -> Self {
        error.to_string()
    }
}

/// Fetches the status of the node at `address` (`HOST:PORT`).
pub(crate) fn ask(at: &At, address: &str) -> Result<Value, StatusError> {
    let why = match request(at, address, &["QUORATE", "STATUS"], ANSWER_TIMEOUT)? {
        Ok(status @ Value::Object(_)) => return Ok(status),
        Ok(_) => "invalid answer".into(),
        Err(error) if error.code() == ErrorCode::NoPerm => {
            format!("the user may not run QUORATE STATUS: {error}")
        }
        Err(error) => format!("QUORATE STATUS failed: {error}"),
    };
    Err(StatusError::new(Cause::Refused, why))
}

/// Sends a command to each node of `at` until one replies.
pub fn ask_any(at: &At, args: &[&str], timeout: Duration) -> Result<Value, RequestError> {
    let reply = try_each(at, timeout, |mut session| session.call(args).map(to_json));
    reply?.map_err(RequestError::Reply)
}

/// Sends a command to the node at `address`.
pub fn command(
    at: &At,
    address: &str,
    args: &[&str],
    timeout: Duration,
) -> Result<Value, RequestError> {
    let reply = request(at, address, args, timeout);
    reply.map_err(|error| RequestError::Connection(error.why))?.map_err(RequestError::Reply)
}

fn request(
    at: &At,
    address: &str,
    args: &[&str],
    timeout: Duration,
) -> Result<Result<Value, ErrorReply>, StatusError> {
    Session::connect(at, address, timeout)?.call(args).map(to_json)
}

/// Returns the first success among the addresses of `at`, or the failure at each. A node that
/// rejects the login is running, so `--at` is suggested only if none did.
fn try_each<T>(
    at: &At,
    timeout: Duration,
    attempt: impl Fn(Session) -> Result<T, StatusError>,
) -> Result<T, RequestError> {
    let (mut parts, mut has_found_node) = (Vec::new(), false);
    // A hung node must not delay the others, so it gets the full time only after them.
    let full = timeout.min(LOGIN_TIMEOUT);
    let first = if at.nodes.len() > 1 { full.min(ANSWER_TIMEOUT) } else { full };
    let mut queue = VecDeque::from_iter(at.nodes.iter().map(|address| (address, first)));
    while let Some((address, login_timeout)) = queue.pop_front() {
        let session = Session::connect_within(at, address, timeout, login_timeout);
        if login_timeout < full && session.as_ref().is_err_and(|it| it.cause == Cause::Unreachable)
        {
            queue.push_back((address, full));
            continue;
        }
        let StatusError { why, cause } = match session.and_then(&attempt) {
            Ok(result) => return Ok(result),
            Err(error) => error,
        };
        has_found_node |= cause == Cause::LoginRejected;
        parts.push(match cause {
            Cause::LoginRejected => format!("cannot log in to {address}: {why}"),
            Cause::NotQuorate => why,
            _ => format!("no answer from {address}: {why}"),
        });
    }
    if !has_found_node {
        parts.push("specify a running node with --at HOST:PORT".to_owned());
    }
    Err(RequestError::Connection(parts.join("; ")))
}

/// A TCP or TLS stream.
trait Stream: Read + Write + Send {}

impl<S: Read + Write + Send> Stream for S {}

/// A connection for many commands. If the server does not know `QUORATE`, the request that finds
/// this out fails with the name of the server.
pub struct Session {
    connection: Connection<Box<dyn Stream>>,
    timeout: Duration,
    server: Server,
    /// Another handle of the socket, if this has dialled it.
    socket: Option<Arc<TcpStream>>,
}

impl Session {
    /// Connects to the first node of `at` that answers, with a timeout for each reply.
    pub fn open(at: &At, timeout: Duration) -> Result<Self, RequestError> {
        try_each(at, timeout, Ok)
    }

    /// Connects to `address` with the TLS options of `at`. It waits for the reply to `HELLO`, because a
    /// command sent behind a failed login would run as the default user.
    pub fn connect(at: &At, address: &str, timeout: Duration) -> Result<Self, StatusError> {
        Self::connect_within(at, address, timeout, timeout.min(LOGIN_TIMEOUT))
    }

    fn connect_within(
        at: &At,
        address: &str,
        timeout: Duration,
        login_timeout: Duration,
    ) -> Result<Self, StatusError> {
        let socket = connect(address).map_err(|why| StatusError::new(Cause::Unreachable, why))?;
        let refused = |why| StatusError::new(Cause::Refused, why);
        let timeout = ANSWER_TIMEOUT.max(timeout);
        let failed = |error: Error| refused(error.to_string());
        let login_timeout = ANSWER_TIMEOUT.max(login_timeout);
        socket
            .set_read_timeout(Some(login_timeout))
            .and_then(|()| socket.set_write_timeout(Some(timeout)))
            .and_then(
                |()| if address.starts_with(UNIX) { Ok(()) } else { socket.set_nodelay(true) },
            )
            .map_err(failed)?;
        let options = socket.try_clone().map_err(failed)?;
        let stream: Box<dyn Stream> = match tls(&at.secured, address).map_err(refused)? {
            Some(connection) => Box::new(StreamOwned::new(connection, socket)),
            None => Box::new(socket),
        };
        let mut session = Self::new(stream, address, login_timeout);
        let mut hello = |login: Option<Login>| {
            let words = ["HELLO", "3"].into_iter().chain(login.iter().flat_map(Login::words));
            session.call(&Vec::from_iter(words)).map(to_json)
        };
        let mut reply = hello(
            at.secured.login.clone().or_else(|| Login::from_variable("QUORATE_PASSWORD", None)),
        )?;
        // This password may be meant for another server, so it is sent only on demand.
        if reply.as_ref().is_err_and(|error| error.code() == ErrorCode::NoAuth)
            && let Some(login) = Login::from_variable("REDISCLI_AUTH", None)
        {
            reply = hello(Some(login))?;
        }
        let reply = reply.map_err(|error| describe_rejection(&error))?;
        session.server.on_hello(&reply);
        options.set_read_timeout(Some(timeout)).map_err(failed)?;
        (session.timeout, session.socket) = (timeout, Some(options.into()));
        Ok(session)
    }

    /// Wraps a socket that needs neither TLS nor a login.
    pub fn over(socket: TcpStream, timeout: Duration) -> Result<Self, String> {
        socket.set_read_timeout(Some(timeout)).map_err(|error| error.to_string())?;
        Ok(Self::new(Box::new(socket), "this node", timeout))
    }

    /// Asks the server what it is. Requests that are not `QUORATE` commands work on Redis too, so
    /// a subcommand calls this before it sends any that write.
    pub fn identify(&mut self) -> Result<&Server, StatusError> {
        match self.call(&["INFO", "server"])? {
            Reply::Bulk(info) => self.server.on_info(&String::from_utf8_lossy(&info)),
            // The user may lack INFO. Redis reports an unknown command before it checks rights.
            _ => match self.call(&["QUORATE", "HELP"]) {
                Err(error) if error.cause != Cause::NotQuorate => return Err(error),
                _ => {}
            },
        }
        Ok(&self.server)
    }

    /// Returns the address that it is connected to.
    pub fn address(&self) -> &str {
        self.server.address()
    }

    /// Returns the socket, so that another thread can end a wait by shutting it down.
    pub fn socket(&self) -> Weak<TcpStream> {
        self.socket.as_ref().map_or_else(Weak::new, Arc::downgrade)
    }

    /// Sends requests.
    pub fn send(&mut self, requests: &[u8]) -> Result<(), StatusError> {
        self.connection.send(requests).map_err(|error| describe_io_error(&error, self.timeout))
    }

    /// Reads the next reply, preserving binary data.
    pub fn receive_value(&mut self) -> Result<Reply, StatusError> {
        let reply =
            self.connection.receive().map_err(|error| describe_io_error(&error, self.timeout))?;
        match &reply {
            Reply::Error(error) if server::rules_out_quorate(error) => {
                self.server.mark_foreign();
                Err(StatusError::new(Cause::NotQuorate, self.server.to_string()))
            }
            _ => Ok(reply),
        }
    }

    /// Reads the next reply as JSON; an error reply is the inner error.
    pub fn receive(&mut self) -> Result<Result<Value, ErrorReply>, StatusError> {
        self.receive_value().map(to_json)
    }

    fn new(stream: Box<dyn Stream>, address: &str, timeout: Duration) -> Self {
        let connection = Connection::bounded(stream, ANSWER_BYTES_MAX);
        Self { connection, timeout, server: Server::at(address), socket: None }
    }

    fn call(&mut self, args: &[&str]) -> Result<Reply, StatusError> {
        let mut request = Vec::new();
        write_request(&mut request, args);
        self.send(&request)?;
        self.receive_value()
    }
}

/// Describes an error reply to `HELLO`.
fn describe_rejection(error: &str) -> StatusError {
    let kind = resp::ErrorKind::of(error);
    if matches!(ErrorCode::of(error), ErrorCode::NoAuth | ErrorCode::WrongPass) {
        let why = "authentication failed: check QUORATE_PASSWORD, and QUORATE_USER unless you use \
                   the default user";
        StatusError::new(Cause::LoginRejected, why)
    } else if ErrorCode::of(error) == ErrorCode::Loading {
        StatusError::new(Cause::Waiting, error.split_once(' ').map_or(error, |(_, why)| why))
    } else if kind == Some(resp::ErrorKind::TlsRequired) {
        StatusError::new(Cause::Refused, "it accepts only TLS: use --tls, or --cacert FILE")
    } else {
        let is_full = kind == Some(resp::ErrorKind::TooManyClients);
        let cause = if is_full { Cause::TooManyClients } else { Cause::Refused };
        StatusError::new(cause, format!("it rejected the connection: {error}"))
    }
}

fn connect(address: &str) -> Result<TcpStream, String> {
    if let Some(path) = address.strip_prefix(UNIX) {
        // Reads, writes and timeouts are the same calls for both kinds of socket.
        let socket = UnixStream::connect(path).map_err(|error| error.to_string())?;
        return Ok(OwnedFd::from(socket).into());
    }
    if address.rsplit_once(':').is_none_or(|(_, port)| port.parse::<u16>().is_err()) {
        return Err("expected HOST:PORT".into());
    }
    connect_now(address, CONNECT_TIMEOUT).map_err(|error| match error.kind() {
        ErrorKind::ConnectionRefused => "connection refused".into(),
        ErrorKind::TimedOut => format!("no connection in {} s", CONNECT_TIMEOUT.as_secs()),
        _ => error.to_string(),
    })
}

/// Creates the TLS state for `address`, if TLS is enabled.
pub fn tls(secured: &Secured, address: &str) -> Result<Option<ClientConnection>, String> {
    let Secured { tls, cacert, cert, key, .. } = secured;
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
fn describe_io_error(error: &Error, timeout: Duration) -> StatusError {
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
        (Some(_), _) => &format!("TLS failed: {error}"),
        (None, ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
            let seconds = timeout.as_secs();
            let why = format!("it accepted the connection but did not answer in {seconds} s");
            return StatusError::new(Cause::Unreachable, why);
        }
        (None, ErrorKind::UnexpectedEof) => "it closed the connection without an answer",
        (None, ErrorKind::InvalidData) => {
            let why = format!("the port does not speak the Redis protocol: {error}");
            return StatusError::new(Cause::NotResp, why);
        }
        (None, _) => &error.to_string(),
    };
    StatusError::new(Cause::Refused, text)
}

/// Converts a reply to JSON, or returns the first error in it.
fn to_json(reply: Reply) -> Result<Value, ErrorReply> {
    let text = |key: Value| match key {
        Value::String(text) => text,
        other => other.to_string(),
    };
    Ok(match reply {
        Reply::Error(text) => return Err(text.into()),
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
            Value::Object(pairs.into_iter().map(pair).collect::<Result<Map<_, _>, ErrorReply>>()?)
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn decode(text: &str) -> Result<Result<Value, ErrorReply>, Error> {
        Connection::new(std::io::Cursor::new(text.as_bytes().to_vec())).receive().map(to_json)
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
