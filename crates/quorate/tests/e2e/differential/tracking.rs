//! Client-side caching: a node and Redis 7.2 must send the same replies and invalidations.

use super::start_node;
use crate::support::{Client, Redis, Value};
use tempfile::TempDir;

/// Commands of three clients: `a` speaks RESP3 and keeps values, `b` changes them, `c` speaks RESP2.
/// `$c` is the id of `c`.
const STEPS: &str = "\
a CLIENT TRACKING
a CLIENT TRACKING MAYBE
a CLIENT TRACKING ON PREFIX x
a CLIENT TRACKING ON OPTIN OPTOUT
a CLIENT TRACKING ON BCAST OPTIN
a CLIENT TRACKING ON REDIRECT 999999999
a CLIENT TRACKING ON REDIRECT x
a CLIENT TRACKING ON WHAT
a CLIENT CACHING YES
a CLIENT GETREDIR
a CLIENT TRACKINGINFO
a CLIENT TRACKING ON
a CLIENT GETREDIR
a CLIENT TRACKINGINFO
a CLIENT TRACKING ON BCAST
a CLIENT CACHING YES
a CLIENT CACHING MAYBE
a GET k
b SET k 1
b SET k 2
a MGET k l
b MSET k 1 m 1
b RPUSH l x
a LRANGE l 0 -1
b LPOP l
a HGET h f
b HSET h f 1
a EXISTS k
b EXPIRE k 100
a GET k
b RENAME k n
a MULTI; GET n; EXEC
b DEL n
a SET own 1
a GET own
b APPEND own x
a GET own
b FLUSHALL
a CLIENT TRACKING OFF
a GET k
b SET k 3
a CLIENT TRACKING ON NOLOOP
a GET k
a SET k 4
a GET k
b SET k 5
a GET k
a MULTI; SET k 6; GET k; EXEC
a EVAL redis.call('SET',KEYS[1],7) 1 k
a GET k
a CLIENT TRACKING OFF
a CLIENT TRACKING ON BCAST NOLOOP
a SET k 8
b SET k 9
a MSET k 1 l 1 m 1
a CLIENT TRACKING OFF
a CLIENT TRACKING ON OPTIN
a CLIENT TRACKING ON OPTOUT
a GET k
b SET k 4
a CLIENT CACHING NO
a CLIENT CACHING YES
a CLIENT TRACKINGINFO
a GET k
a GET l
b SET k 5
b SET l 5
a CLIENT CACHING YES
a MULTI; GET k; GET l; EXEC
b SET k 6
b SET l 6
a CLIENT TRACKING OFF
a CLIENT TRACKING ON OPTOUT
a CLIENT CACHING NO
a GET k
b SET k 7
a GET k
b SET k 8
a CLIENT TRACKING OFF
a CLIENT TRACKING ON BCAST PREFIX a: PREFIX a
a CLIENT TRACKING ON BCAST PREFIX a: PREFIX b:
a CLIENT TRACKING ON BCAST PREFIX a:1
a CLIENT TRACKING ON
a CLIENT TRACKING ON BCAST PREFIX c:
a CLIENT TRACKINGINFO
b SET a:1 x
b SET b x
b SET c:1 x
a CLIENT TRACKING OFF
c SUBSCRIBE __redis__:invalidate
a CLIENT TRACKING ON REDIRECT $c NOLOOP
a CLIENT TRACKINGINFO
a GET k
b SET k 9
a CLIENT TRACKING OFF
a RESET";

struct Clients {
    all: [Client; 3],
    id: String,
}

impl Clients {
    fn new(connect: impl Fn() -> Client) -> Self {
        let mut all = [connect(), connect(), connect()];
        all[0].line("HELLO 3");
        all[1].line("FLUSHALL");
        let id = all[2].line("CLIENT ID").text();
        Self { all, id }
    }

    /// Returns the reply to a command and the pushes that all clients received.
    fn run(&mut self, step: &str) -> Vec<Value> {
        let (who, line) = step.split_once(' ').expect("a client and its command");
        let at = ["a", "b", "c"].iter().position(|name| *name == who).expect("a client");
        let line = line.replace("$c", &self.id);
        let mut got = Vec::new();
        for command in line.split("; ") {
            self.all[at].queue(&command.split(' ').collect::<Vec<_>>());
        }
        for client in &mut self.all {
            client.queue(&["PING", "end"]);
            client.flush().expect("the server reads");
            loop {
                let value = client.read().expect("a reply");
                let is_pong = value.items().last().is_some_and(|last| last.bytes() == b"end");
                if value.bytes() == b"end" || is_pong {
                    break;
                }
                got.push(value);
            }
        }
        got
    }
}

#[test]
#[ignore = "needs redis-server"]
fn invalidations_match_redis_7_2() {
    let redis = Redis::start();
    let data = TempDir::new().expect("a temporary directory");
    let node = start_node(&data);
    let mut ours = Clients::new(|| node.client());
    let mut theirs = Clients::new(|| redis.client());
    let mut wrong = Vec::new();
    for step in STEPS.lines() {
        // Only replies that describe the redirection contain the client id.
        let has_client_id = step.contains("TRACKINGINFO") || step.contains("GETREDIR");
        let show = |values: Vec<Value>, id: &str| {
            let text = format!("{values:?}");
            if has_client_id { text.replace(&format!(":{id},"), ":$c,") } else { text }
        };
        let (got, expected) = (ours.run(step), theirs.run(step));
        let (got, expected) = (show(got, &ours.id), show(expected, &theirs.id));
        if got != expected {
            wrong.push(format!("{step}\n  quorate: {got}\n  redis:   {expected}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
