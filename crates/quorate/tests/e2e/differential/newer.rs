//! Commands that Redis 7.2 lacks, and commands over all keys in scripts and transactions, on one node
//! and on three.

use super::generate::Words;
use super::{Pair, words};
use crate::support::members::{Place, joined};
use crate::support::{Node, Redis, seed};
use quorate_base::Prng;

/// `K` is a key, `F` a field and `N` a number; `|` separates choices, and `,` the words of one.
const OF_REDIS: &str = "
    HSET K F N F N; HSET K F N F N; HDEL K F; HINCRBY K F N; HSETNX K F N; HGETALL K; HLEN K; HGET K F
    HEXPIREAT|HPEXPIREAT K 1|-1|x|5000000000|6000000000|5500000000001 |NX|XX|GT|LT FIELDS 2 F F
    HEXPIRE|HPEXPIRE K 0|99999999999999999 |NX,XX|GT FIELDS|FIELD N F F |LT
    HEXPIRETIME|HPEXPIRETIME|HPERSIST|HGETDEL K FIELDS|FIELDS|X 2|2|N F F; HTTL|HPTTL K FIELDS 1 none
    HGETEX K |PERSIST|EX,0|EXAT,7000000000|KEEPTTL|PERSIST,PX,1 FIELDS 2|2|N F F
    HSETEX K |FNX|FXX|FNX,FXX |KEEPTTL|PX,0|EXAT,5000000000|PXAT,6000000000001 FIELDS 2|2|N F N F N
    HSCAN K 0 MATCH a NOVALUES; SCAN 0 NOVALUES; COPY K K REPLACE; RENAME K K; DEL K; SET s N
    XADD x 1-* f N; XTRIM x MAXLEN N; XREAD STREAMS x + ; XREAD STREAMS y x + +
    MSETEX 2|2|N K N K N |NX|XX|GET |KEEPTTL|EX,0|EXAT,5000000000; DIGEST K; DELEX K |IFEQ,N|IFNE,N|IFDEQ,N
    SET K N IFNE,N|IFDEQ,65cd25028f98f158|IFDNE,65cd25028f98f158 |GET; EVAL return(redis.call('DIGEST','s')) 0
    XADD x 1-* f N; XGROUP CREATE x g|h 0 MKSTREAM; XREADGROUP GROUP g|h c STREAMS x >; XPENDING x g
    XDELEX,x|XACKDEL,x,g|XACKDEL,x,h |DELREF|ACKED IDS 2|2|N 1-0|1-1 1-1|1-2
    XADD x |KEEPREF|DELREF|ACKED |MAXLEN,N|MINID,1-1 1-* f N; XTRIM x MAXLEN|MINID N |KEEPREF|DELREF|ACKED
    XNACK x g|h SILENT|FAIL|FATAL|X IDS 2|2|N 1-0|1-1 1-1|1-2 |FORCE|RETRYCOUNT,N; XLEN x
    XCFGSET x |IDMP-DURATION,N|IDMP-DURATION,100 |IDMP-MAXSIZE,N; XADD x IDMP,p,a|IDMPAUTO,p 1-* f N
    XREADGROUP GROUP g c CLAIM 999999|x STREAMS y|k1 >
    INCREX s|K |BYINT,N|BYINT,-5|BYFLOAT,0.5 |LBOUND,N|UBOUND,N|LBOUND,2,UBOUND,1 |SATURATE |EXAT,5000000000|PERSIST|EXAT,6000000000,ENX
    BITOP DIFF|DIFF1|ANDOR|ONE K K |K|K,K; ZADD z1|z2 N a|b|c N a|b|d; SADD z3 a|c
    ZUNION|ZINTER 2 z1|z3 z2|z3 |WEIGHTS,N,3 AGGREGATE COUNT WITHSCORES
    EVAL return#redis.call('KEYS',ARGV[1])+redis.call('DBSIZE') 0 *|k1
    EVAL return#redis.call('SCAN',0,'COUNT',1000)[2] 0; SCAN 0 MATCH k1 COUNT 1000
    EVAL redis.call('SELECT',ARGV[1])return(redis.call('EXISTS','k1')) 0 N; SCRIPT LOAD return(1)";

const OF_VALKEY: &str =
    "SET K N |NX|IFEQ,N|IFEQ,N|IFEQ |GET|XX|KEEPTTL; DELIFEQ K N; LPUSH s N; GET K
    EVAL return(server.call('EXISTS','s')) 0
    GEOADD g 0.5|1.5|-1 0.3|1.2|3 a|b|c|d
    GEOSEARCH g BYPOLYGON 3|3|4|2 0 0 3|2 0.1 1|0.4 2|4 ASC|DESC |WITHCOORD|WITHDIST|COUNT,1
    CLIENT KILL|LIST NAME|NOT-TYPE|MAXAGE|IDLE|DB|LIB-NAME|FLAGS x";

/// The last ones look like the elements that hold TTLs.
const FIELDS: [&[u8]; 5] = [b"a", b"b", b"c", &[0xff; 8], b"\xff\xff\xff\xff\xff\xff\xff\xff\x01a"];
const KEYS: [&str; 4] = ["k1", "k2", "k3", "s"];

#[test]
#[ignore = "needs other versions of Redis and Valkey"]
fn replies_are_those_of_newer_servers() {
    let (place, prng) = (Place::new(), &mut Prng::new(seed()));
    let (alone, three) =
        (place.start("alone", &["--workers", "3"]), joined(&place, &["--workers", "1"]));
    for node in [&alone, &three[1]] {
        compare(node, ("redis-8.8.0", OF_REDIS), prng);
        compare(node, ("valkey-9.1.0", OF_VALKEY), prng);
    }
}

fn compare(node: &Node, (version, templates): (&str, &str), prng: &mut Prng) {
    let server = Redis::start_version(version, &[]);
    let mut pair = Pair { ours: node.client(), theirs: server.client(), queued: None };
    for round in 0..20 {
        let mut commands = Vec::from(["MULTI", "SET s 1", "FLUSHDB", "KEYS *", "EXEC"].map(words));
        commands.extend((0..60).map(|_| draw(templates, prng)));
        for command in &commands {
            pair.call(command).unwrap_or_else(|it| {
                panic!("round {round}: {}: {it:?}", command.join(&b' ').escape_ascii())
            });
        }
        for key in KEYS {
            // Each server takes the other's payload.
            let dumps = [&mut pair.theirs, &mut pair.ours].map(|it| it.call(&["DUMP", key]));
            for (client, dump) in [&mut pair.ours, &mut pair.theirs]
                .into_iter()
                .zip(dumps)
                .filter(|it| !it.1.is_null())
            {
                assert_eq!(
                    client
                        .call(&[b"RESTORE", key.as_bytes(), b"0", dump.bytes(), b"REPLACE"])
                        .text(),
                    "OK"
                );
            }
            let expiries =
                [words(&format!("HPEXPIRETIME {key} FIELDS 5")), FIELDS.map(Vec::from).into()];
            pair.call(&expiries.concat()).expect("the same TTLs");
        }
        pair.compare_keys("k*").expect("the same keys");
    }
}

fn draw(templates: &str, prng: &mut Prng) -> Words {
    let mut command = Words::new();
    for part in pick(prng, templates.trim().split([';', '\n'])).split_whitespace() {
        for word in
            pick(prng, part.split('|')).split_terminator(|it| it == ',' && part.contains('|'))
        {
            command.push(match word {
                "K" => pick(prng, KEYS).into(),
                // Errors quote a surplus field, so that it must be text.
                "F" if command.iter().any(|it| it == b"1") => pick(prng, &FIELDS[..3]).to_vec(),
                "F" => pick(prng, FIELDS).into(),
                "N" => prng.below(3).to_string().into(),
                word => word.into(),
            });
        }
    }
    command
}

fn pick<T>(prng: &mut Prng, all: impl IntoIterator<Item = T>) -> T {
    let mut all = Vec::from_iter(all);
    all.swap_remove(prng.below(all.len() as u64) as usize)
}
