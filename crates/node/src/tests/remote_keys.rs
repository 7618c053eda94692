//! Pops and stream reads over several shards, on keys that no read set could hold.

use crate::testing::Node;
use crate::testing::cluster::Cluster;
use crate::tests::distributed_txn::{cluster, is_at_rest, key_in, reached};
use quorate_base::rare::RarePath;
use quorate_data::db::READ_SET_BYTES_MAX;
use quorate_protocol::ids::ConnId;

/// A cluster beside a standalone node. `A`, `B` and `C` stand for keys in different shards.
struct Pair {
    cluster: Cluster,
    alone: Node,
    clients: [(ConnId, ConnId); 3],
    keys: [String; 3],
}

impl Pair {
    fn new() -> Self {
        let (mut cluster, mut alone) = (cluster(1).0, Node::new(1));
        let clients = [(); 3].map(|()| (cluster.nodes[0].client(), alone.client()));
        let keys = [0, 1, 2].map(|shard| key_in(&cluster, "k", shard));
        Self { cluster, alone, clients, keys }
    }

    /// Asserts that all clients get the same replies from both. Returns those of the sender.
    fn check(&mut self, client: usize, lines: &str) -> String {
        let mut replies = String::new();
        for line in lines.split("; ") {
            let name = |word| {
                ["A", "B", "C"]
                    .iter()
                    .position(|it| *it == word)
                    .map_or(word, |at| self.keys[at].as_str())
            };
            let sent = Vec::from_iter(line.split(' ').map(name)).join(" ") + "\r\n";
            self.cluster.nodes[0].feed(self.clients[client].0, sent.as_bytes());
            self.alone.feed(self.clients[client].1, sent.as_bytes());
            self.cluster.advance(100);
            self.alone.advance(100);
            for (at, (ours, theirs)) in self.clients.into_iter().enumerate() {
                let (ours, theirs) = (self.cluster.nodes[0].text(ours), self.alone.text(theirs));
                assert!(
                    ours == theirs || line == "HELLO 3",
                    "{line}: {ours:.300} for {theirs:.300}"
                );
                replies += if at == client { &ours } else { "" };
            }
        }
        replies
    }

    /// Runs `command` on `key` 400 times. The last arguments in the middle are too long for a read set.
    fn fill(&mut self, key: &str, command: &str, args: &str) {
        let bytes = READ_SET_BYTES_MAX / 100;
        for from in (1..400).step_by(2) {
            let script = format!(
                "for n = {from}, {from} + 1 do redis.call('{command}', KEYS[1], {args} \
                 n > 150 and n < 255 and n .. string.rep('x', {bytes}) or n) end"
            );
            assert_eq!(self.check(0, &format!("EVAL \"{script}\" 1 {key}")), "$-1|");
        }
    }
}

#[test]
#[ignore = "long"]
fn pops_from_the_first_non_empty_key_fetch_no_big_keys() {
    let mut pair = Pair::new();
    pair.fill("A", "RPUSH", "");
    pair.fill("B", "ZADD", "n,");
    let lines = "LMPOP 2 C A LEFT COUNT 40; LMPOP 2 A B RIGHT; LMPOP 2 B A RIGHT; LMPOP 2 C A UP; \
        ZMPOP 2 C B MAX COUNT 2; ZMPOP 2 A B MIN; ZADD C 1 m; ZMPOP 2 B C MIN; ZMPOP 2 C B MIN; \
        MULTI; BLPOP C A 0; BZPOPMAX C B 0; BLMPOP 0 2 C A RIGHT; BRPOP C A x; EXEC; LLEN A; ZCARD B";
    pair.check(0, &format!("{lines}; HELLO 3; {lines}; MULTI; DEL A; BLPOP A C 0; EXEC"));
    pair.cluster.advance(3_000);
    assert!(is_at_rest(&pair.cluster));
}

#[test]
#[ignore = "long"]
fn reads_of_several_streams_fetch_no_big_streams() {
    let mut pair = Pair::new();
    pair.fill("A", "XADD", "n, 'f',");
    pair.check(0, "XADD B 1 f v; XGROUP CREATE A g 0; XGROUP CREATE B g 0; XGROUP CREATE A own 0");
    let lines = "XREAD COUNT 2 STREAMS B C A 0 0 7; XREAD STREAMS A B + $; XREAD STREAMS A B $ $; \
        XREAD STREAMS A B 399 x; XREAD STREAMS A B 0 0 0; XREAD STREAMS B A 0 >; XREAD NOACK STREAMS A B 0 0; \
        XREADGROUP GROUP own c COUNT 1 STREAMS A B > >; XREADGROUP GROUP g c COUNT 1 STREAMS A C > >; \
        XREADGROUP GROUP g c COUNT 1 STREAMS A B > $; XREADGROUP COUNT 1 STREAMS A B > >; \
        XREADGROUP GROUP g c COUNT 2 STREAMS A B A > > >; XREADGROUP GROUP g c STREAMS A B 0 0; \
        XINFO GROUPS A; MULTI; XREAD BLOCK 0 STREAMS A B $ $; EXEC; SET C 1";
    pair.check(0, &format!("{lines}; HELLO 3; {lines}; DEL C"));

    assert_eq!(pair.check(1, "XREAD BLOCK 0 STREAMS A B C $ $ +"), "");
    pair.check(0, "SET C 1; XDEL A 400; XADD A 401 f v; XGROUP SETID A g $");
    assert_eq!(pair.check(1, "XREAD BLOCK 50 STREAMS A B $ $"), "*-1|");

    pair.check(0, "XGROUP CREATE B other $; XGROUP CREATE A other $");
    assert_eq!(pair.check(1, "XREADGROUP GROUP g one BLOCK 0 STREAMS A B > >"), "");
    assert_eq!(pair.check(2, "XREADGROUP GROUP other two BLOCK 0 STREAMS A B > >"), "");
    let wakeups = reached(&pair.cluster, RarePath::SpuriousWakeup);
    pair.cluster.advance(20_000);
    assert_eq!(reached(&pair.cluster, RarePath::SpuriousWakeup), wakeups);
    pair.check(0, "XADD A 402 f v");
    assert_eq!(
        pair.check(0, "XPENDING A other IDLE 10000 - + 1"),
        "*0|",
        "it was delivered just now"
    );
    assert!(pair.check(0, "XPENDING A other").contains("402-0"));
}

#[test]
#[ignore = "long"]
fn many_reads_of_big_streams_take_the_rounds_of_one() {
    let mut pair = Pair::new();
    pair.fill("A", "XADD", "n, 'f',");
    pair.fill("B", "XADD", "n, 'f',");
    pair.check(0, "XGROUP CREATE A g 0; XGROUP CREATE B g 0");
    let before = reached(&pair.cluster, RarePath::KeyTried);
    let reads = "XREADGROUP GROUP g c COUNT 1 STREAMS A B > >; ".repeat(20);
    assert!(pair.check(0, &format!("MULTI; {reads}EXEC")).contains("20-0"));
    let rounds = reached(&pair.cluster, RarePath::KeyTried) - before;
    assert!((1..=3).contains(&rounds), "{rounds}");
}

#[test]
#[ignore = "long"]
fn a_long_chain_of_commands_on_a_big_key_ends_by_fetching_it() {
    let mut pair = Pair::new();
    pair.check(0, "EVAL \"for n=1,1000 do redis.call('ZADD',KEYS[1],n,'member'..n) end\" 1 A");
    let script = "local n=0 while redis.call('ZPOPMIN',KEYS[1])[1] do n=redis.call('INCR',KEYS[2]) end return n";
    assert_eq!(pair.check(0, &format!("EVAL \"{script}\" 2 A B; EXISTS A")), ":1000|:0|");
    let rounds = reached(&pair.cluster, RarePath::KeyTried);
    assert!((1..=16).contains(&rounds), "{rounds}");
}

#[test]
fn dbsize_follows_big_keys_that_come_and_go() {
    let mut pair = Pair::new();
    pair.check(0, "SETRANGE A 99999 x; SETRANGE B 99999 x");
    let lines = "MULTI; DBSIZE; STRLEN A; DEL B; DBSIZE; APPEND A y; DBSIZE; SET B 1; SET C 1; DBSIZE; \
        GETDEL B; DEL A; DBSIZE; EXEC";
    assert!(pair.check(0, lines).ends_with(":2|:100000|:1|:1|:100001|:1|+OK|+OK|:3|$1|1|:1|:1|"));
}
