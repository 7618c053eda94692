//! A no-op server: it sends replies of the right shape and stores nothing.
//!
//! It shows the load generator's ceiling against a single-threaded server. It runs as a separate
//! process, like the servers that it is compared with.

use std::net::Ipv4Addr;
use std::sync::LazyLock;

use tokio::net::{TcpListener, TcpStream};
use tokio::task::{LocalSet, spawn_local};

use quorate_resp::write_request;

use super::client::VALUE_BYTES;
use super::session::block_on;
use crate::Outcome;

const READ_BYTES: usize = 64 << 10;
/// The 100 elements that LRANGE is asked for.
static LIST: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut list = Vec::new();
    // An array of strings has the same encoding in requests and replies.
    write_request(&mut list, &[b"VXK".as_slice(); 100]);
    list
});

/// Serves `127.0.0.1:port` until the process is ended.
pub(crate) fn serve(port: u16) -> Outcome<()> {
    let serve = async {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await?;
        loop {
            let (stream, _) = listener.accept().await?;
            stream.set_nodelay(true)?;
            // A client disconnect is not an error.
            spawn_local(async { drop(answer(stream).await) });
        }
    };
    let all = LocalSet::new();
    block_on(all.run_until(async {
        let ended: std::io::Result<()> = serve.await;
        ended.map_err(|e| format!("cannot serve port {port}: {e}"))
    }))
}

async fn answer(stream: TcpStream) -> std::io::Result<()> {
    let (mut received, mut filled) = (vec![0; READ_BYTES], 0);
    let mut answers = Vec::new();
    loop {
        stream.readable().await?;
        match stream.try_read(&mut received[filled..]) {
            Ok(0) => return Ok(()),
            Ok(bytes) => filled += bytes,
            Err(e) if e.kind() == std::io::ErrorKind::WouldBlock => continue,
            Err(e) => return Err(e),
        }
        let mut rest = &received[..filled];
        while let Some((name, after)) = command(rest) {
            push_answer(&mut answers, name);
            rest = after;
        }
        let left = rest.len();
        received.copy_within(filled - left..filled, 0);
        filled = left;
        let mut unsent = answers.as_slice();
        while !unsent.is_empty() {
            match stream.try_write(unsent) {
                Ok(sent) => unsent = &unsent[sent..],
                Err(e) if e.kind() == std::io::ErrorKind::WouldBlock => stream.writable().await?,
                Err(e) => return Err(e),
            }
        }
        answers.clear();
    }
}

/// Returns the first command's name and the remaining input, if the command is complete.
fn command(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (arguments, mut rest) = number(bytes.strip_prefix(b"*")?)?;
    let mut name = None;
    for _ in 0..arguments {
        let (length, after) = number(rest.strip_prefix(b"$")?)?;
        name = name.or(after.get(..length));
        rest = after.get(length + 2..)?;
    }
    Some((name?, rest))
}

/// Parses a number and its CRLF, and returns it with the remaining input.
fn number(bytes: &[u8]) -> Option<(usize, &[u8])> {
    let end = bytes.iter().position(|byte| *byte == b'\r')?;
    let digits = std::str::from_utf8(&bytes[..end]).ok()?;
    Some((digits.parse().ok()?, bytes.get(end + 2..)?))
}

fn push_answer(out: &mut Vec<u8>, name: &[u8]) {
    match name {
        b"PING" => out.extend_from_slice(b"+PONG\r\n"),
        b"SET" | b"MSET" => out.extend_from_slice(b"+OK\r\n"),
        b"GET" => {
            out.extend_from_slice(format!("${VALUE_BYTES}\r\n").as_bytes());
            out.resize(out.len() + VALUE_BYTES, b'x');
            out.extend_from_slice(b"\r\n");
        }
        b"LRANGE" => out.extend_from_slice(&LIST),
        b"CONFIG" => out.extend_from_slice(b"*0\r\n"),
        _ => out.extend_from_slice(b":1\r\n"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_answered_as_soon_as_they_are_whole() {
        let mut bytes = Vec::new();
        write_request(&mut bytes, &["SET", "key", "a\r\nb"]);
        for end in 0..bytes.len() {
            assert_eq!(command(&bytes[..end]), None, "{end} bytes");
        }
        write_request(&mut bytes, &[b"PING"]);
        let (name, rest) = command(&bytes).unwrap();
        assert_eq!((name, command(rest)), (&b"SET"[..], Some((&b"PING"[..], &b""[..]))));
    }
}
