//! A minimal blocking client for querying, loading and polling a server.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::thread;
use std::time::Duration;

use quorate_connection::Connection;
use quorate_resp::{Value, write_request};

use crate::Outcome;

/// Longest wait for one reply. A server that loads its data may leave a client waiting.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
/// Writes in flight on one connection of the loader.
const LOAD_BATCH: u64 = 512;
/// Connections of the loader.
const LOAD_CONNECTIONS: u64 = 4;
/// Bytes of a loaded value.
pub(crate) const VALUE_BYTES: usize = 64;

/// One connection to a server on this machine.
pub(crate) struct Client(Connection<TcpStream>);

impl Client {
    /// Connects to `127.0.0.1:port`.
    pub(crate) fn connect(port: u16) -> io::Result<Self> {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let stream = TcpStream::connect_timeout(&address, Duration::from_secs(1))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
        Ok(Self(Connection::new(stream)))
    }

    /// Sends one command and waits for its reply.
    pub(crate) fn ask(&mut self, arguments: &[&str]) -> io::Result<Value> {
        self.0.call(arguments)
    }

    /// Like [`Self::ask`], but an error reply is a failure too.
    pub(crate) fn demand(&mut self, words: &[&str]) -> Outcome<Value> {
        match self.ask(words).map_err(|e| format!("{}: {e}", words.join(" ")))? {
            Value::Error(error) => Err(format!("{}: {error}", words.join(" "))),
            reply => Ok(reply),
        }
    }

    /// Waits for the next reply.
    pub(crate) fn receive(&mut self) -> io::Result<Value> {
        self.0.receive()
    }

    pub(crate) fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.send(bytes)
    }
}

/// The name of the loaded key number `index`: redis-benchmark's own naming.
pub(crate) fn key(index: u64) -> String {
    format!("key:{index:012}")
}

/// The value of the loaded key number `index`: 64 letters that no compressor shrinks much, so
/// that a server which compresses snapshots gains nothing from the test data.
pub(crate) fn value(index: u64) -> [u8; VALUE_BYTES] {
    const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    let mut out = [0; VALUE_BYTES];
    for (chunk_index, chunk) in out.chunks_mut(8).enumerate() {
        let mut bits = mix(index.wrapping_mul(8).wrapping_add(chunk_index as u64));
        for byte in chunk {
            *byte = ALPHABET[(bits & 63) as usize];
            bits >>= 6;
        }
    }
    out
}

/// Stores keys `0..count` with [`value`]s over a few pipelined connections.
///
/// Fails on the first reply that is not `+OK`.
pub(crate) fn load(port: u16, count: u64) -> Outcome<()> {
    load_repeated(port, count, 1)
}

/// Like [`load`], with values of 1 KiB.
pub(crate) fn load_large(port: u16, count: u64) -> Outcome<()> {
    load_repeated(port, count, 1024 / VALUE_BYTES)
}

/// Like [`load`], with each value repeated `times` times.
fn load_repeated(port: u16, count: u64, times: usize) -> Outcome<()> {
    let share = count.div_ceil(LOAD_CONNECTIONS);
    let loaders: Vec<_> = (0..LOAD_CONNECTIONS)
        .map(|part| {
            let (from, to) = ((part * share).min(count), ((part + 1) * share).min(count));
            thread::spawn(move || load_range(port, from, to, times))
        })
        .collect();
    for loader in loaders {
        let outcome = loader.join().map_err(|_| "the loader panicked".to_owned())?;
        outcome.map_err(|e| format!("loading {count} keys: {e}"))?;
    }
    Ok(())
}

fn load_range(port: u16, from: u64, to: u64, times: usize) -> io::Result<()> {
    let mut client = Client::connect(port)?;
    let mut batch = Vec::with_capacity(LOAD_BATCH as usize * 128);
    let mut next = from;
    while next < to {
        let end = (next + LOAD_BATCH).min(to);
        batch.clear();
        for index in next..end {
            let (key, value) = (key(index), value(index).repeat(times));
            write_request(&mut batch, &[b"SET", key.as_bytes(), &value]);
        }
        client.send(&batch)?;
        for _ in next..end {
            match client.receive()? {
                Value::Simple(ok) if ok == "OK" => {}
                other => return Err(io::Error::other(format!("SET answered {other:?}"))),
            }
        }
        next = end;
    }
    Ok(())
}

/// The value of `field` in an INFO reply, e.g. `loading` in `loading:0`.
pub(crate) fn info_field<'a>(info: &'a str, field: &str) -> Option<&'a str> {
    info.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':')).map(str::trim)
}

/// The finaliser of SplitMix64: a bijection that scatters neighbouring numbers.
pub(crate) fn mix(seed: u64) -> u64 {
    let mut z = seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_and_values_are_redis_benchmarks_size_and_differ() {
        assert_eq!(key(42), "key:000000000042");
        assert_ne!(value(1), value(2));
        assert!(value(7).iter().all(u8::is_ascii_graphic));
    }

    #[test]
    fn info_fields() {
        let info = "# Persistence\r\nloading:0\r\nloading_total_bytes:9\r\n";
        assert_eq!(info_field(info, "loading"), Some("0"));
        assert_eq!(info_field(info, "missing"), None);
    }
}
