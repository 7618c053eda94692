use super::{WRITER, charter, key_of, words};
use crate::crypto::{Domain, Hasher};
use crate::state_machine::{Extent, StateMachine, rules};
use crate::wire::{Answer, Batch, strings};
use crate::{Charter, Export, Request};
use quorate_base::hex::hex;
use quorate_data::testing::MemoryTable;
use quorate_resp::Proto;
use std::collections::BTreeSet;
use std::sync::Arc;

/// A state machine that executes one request per block.
pub(super) struct Space {
    pub(super) machine: StateMachine,
    table: MemoryTable,
    proto: Proto,
}

impl Space {
    pub(super) fn new(rules: u64, bytes_max: u64) -> Self {
        let (charter, table) =
            (Charter { rules, bytes_max, ..charter(4, 1) }, MemoryTable::default());
        let (machine, flush) =
            StateMachine::genesis(&charter, Box::new(table.clone()), &[]).unwrap();
        table.apply(&flush);
        Self { machine, table, proto: Proto::Resp2 }
    }

    fn execute(&mut self, request: &Request<'_>) -> Vec<u8> {
        let (index, request) = (self.machine.next(), request.encode(self.proto));
        let signer = (&**self.machine.charter(), &key_of(WRITER));
        let batch = Batch::sign(signer, (WRITER, index, 0), false, [&request[..]].into_iter());
        self.machine.execute(&self.machine.block_of(
            0,
            1_000_000 + 10 * index,
            vec![Arc::new(batch)],
        ));
        let answer = Answer::decode(self.machine.last_answer(WRITER).unwrap()).unwrap();
        strings(answer.replies).next().unwrap().to_vec()
    }

    /// Executes a command, or a transaction of commands that semicolons separate.
    pub(super) fn call(&mut self, line: &str) -> String {
        let request = match (line.strip_prefix("watch "), line.contains(';')) {
            (Some(keys), _) => Request::Watch(words(keys)),
            (_, true) => Request::Exec {
                watched: Vec::new(),
                commands: line.split(';').map(words).collect(),
            },
            (_, false) => Request::Command(words(line)),
        };
        String::from_utf8_lossy(&self.execute(&request)).replace("\r\n", "|")
    }

    #[track_caller]
    pub(super) fn check(&mut self, line: &str, expected: &str) {
        let reply = self.call(line);
        assert!(reply.contains(expected), "{line:.60}: {reply:.200}");
    }

    pub(super) fn restart(&mut self) {
        self.table.apply(&self.machine.checkpoint(Extent::Changes));
        let before = self.machine.heartbeat();
        self.machine = StateMachine::open(Box::new(self.table.clone())).unwrap().unwrap();
        assert_eq!(self.machine.heartbeat(), before);
    }
}

/// The digest of the replies and tables that `corpus` produces. Removes the commands that succeed
/// from `unused`.
fn digest_of(rules: u64, corpus: &str, unused: &mut BTreeSet<&str>) -> String {
    let mut digest = Hasher::new(Domain::State);
    for proto in [Proto::Resp2, Proto::Resp3] {
        let mut space = Space { proto, ..Space::new(rules, 1 << 20) };
        for line in corpus.lines() {
            if line == "restart" {
                space.restart();
                space
                    .table
                    .pairs()
                    .iter()
                    .for_each(|(key, value)| digest.add(&[&key[..], value].concat()));
            } else if let Some((from, to)) =
                line.strip_prefix("restore ").and_then(|it| it.split_once(" as "))
            {
                let reply = space.execute(&Request::Command(vec![b"dump", from.as_bytes()]));
                let payload =
                    &reply[reply.iter().position(|it| *it == b'\n').unwrap() + 1..reply.len() - 2];
                let restore = Request::Command(vec![b"restore", to.as_bytes(), b"0", payload]);
                assert_eq!(space.execute(&restore), b"+OK\r\n");
                unused.remove("restore");
            } else if !space.call(line).starts_with('-') {
                unused.remove(line.split(' ').next().unwrap());
            }
            space.machine.costs().iter().for_each(|(_, cost)| digest.add(&cost.to_le_bytes()));
        }
        digest.add(&space.machine.state_hash());
        if rules > 1 {
            space.restart();
            let state = Export::new(Box::new(space.table), Vec::new(), None).rebuild().unwrap();
            digest.add(&state.write_rdb(state.time(), |_| Ok::<_, ()>(())).unwrap().1);
        }
    }
    hex(&digest.finish())
}

/// If this fails, replicas of this build would disagree with released ones and halt their space.
/// Never update the digest: keep the old behaviour for these rules, and raise `RULES` for the new.
#[test]
fn the_corpus_has_the_digest_of_rules_1() {
    let mut unused = BTreeSet::from_iter(rules::allowed(1).iter().map(|it| it.spec.name));
    assert_eq!(
        digest_of(1, include_str!("corpus.txt"), &mut unused),
        "20361bc7a492926c90eb42639fa04bd9593a8e411a843897f542f51fa7374fcc"
    );
    assert_eq!(
        digest_of(1, include_str!("corpus-7.4.txt"), &mut unused),
        "ed59b5fec077d33e16e0f2c9557030e1f766b2af37a32a1c9156dc64ee74ac0a"
    );
    assert_eq!(unused, BTreeSet::new(), "these commands never succeed in the corpus");
}

/// This also pins the cost of each request, the digests of checkpoints, and the bytes of an export.
#[test]
fn the_corpus_has_the_digest_of_rules_2() {
    let mut unused = BTreeSet::from_iter(rules::allowed(2).iter().map(|it| it.spec.name));
    let corpus = [
        include_str!("corpus.txt"),
        include_str!("corpus-7.4.txt"),
        include_str!("corpus-rules-2.txt"),
    ];
    assert_eq!(
        digest_of(2, &corpus.concat(), &mut unused),
        "1019de2b4ebddb0ab0939c58f7efed5b4fcc384aac8c5424e6e10c22ed477d9a"
    );
    assert_eq!(unused, BTreeSet::new(), "these commands never succeed in the corpus");
}

/// A command or option that a released replica refuses would make it diverge. Add those only with
/// new rules.
#[test]
fn rules_1_has_the_commands_and_options_of_its_first_release() {
    // Each with a call that has it at `?`.
    const LATER: [(&str, &str, &str); 7] = [
        ("set", "IFNE IFDEQ IFDNE", "l:k v ? 0123456789abcdef"),
        ("bitop", "DIFF DIFF1 ANDOR ONE", "? l:k l:a l:b"),
        ("xadd", "KEEPREF DELREF ACKED IDMP IDMPAUTO", "l:k ? p 1 * f v"),
        ("xtrim", "KEEPREF DELREF ACKED", "l:k MAXLEN 1 ?"),
        ("xreadgroup", "CLAIM", "GROUP g c ? 1 STREAMS l:k >"),
        ("zunion zinter", "COUNT", "1 l:k AGGREGATE ?"),
        ("zunionstore zinterstore", "COUNT", "l:to 1 l:k AGGREGATE ?"),
    ];
    let mut later = BTreeSet::new();
    for (names, options, call) in LATER {
        for (name, option) in
            names.split(' ').flat_map(|name| options.split(' ').map(move |it| (name, it)))
        {
            let reply =
                Space::new(1, 1 << 20).call(&format!("{name} {}", call.replace('?', option)));
            assert!(
                reply.starts_with("-ERR syntax error|")
                    || reply.starts_with("-ERR Invalid stream ID"),
                "{name} {option}: {reply}"
            );
            later.insert((name, option));
        }
    }
    let (allowed, mut digest) = (rules::allowed(1), Hasher::new(Domain::State));
    for spec in allowed.iter().flat_map(|it| std::iter::once(it.spec).chain(it.spec.subs)) {
        let words = spec.syntax.split(|it: char| !it.is_ascii_alphabetic());
        let words = words.filter(|it| !later.contains(&(spec.name, *it)));
        let options = BTreeSet::from_iter(words.filter(|it| it.starts_with(char::is_uppercase)));
        digest.add(format!("{} {} {options:?}", spec.name, spec.arity).as_bytes());
    }
    assert_eq!(
        (allowed.len(), hex(&digest.finish()).as_str()),
        (165, "7f2278eefcf17aff7bbfe4d5f2bc12329832d25da181e2b2d265c973715259c4")
    );
}

/// A replica that has a newer command must reply like one that lacks it.
#[test]
fn a_command_that_the_rules_do_not_list_is_refused_like_an_unknown_one() {
    let refused = Vec::from_iter(rules::REFUSED.iter().flat_map(|(names, _)| names.split(' ')));
    assert_eq!(refused.len(), 26, "the reason for a refusal is a reply, which the rules fix");
    let mut unlisted = BTreeSet::from_iter(quorate_data::commands::all().map(|spec| spec.name));
    for name in rules::allowed(1).iter().map(|it| it.spec.name).chain(refused) {
        assert!(unlisted.remove(name), "{name} is listed twice, or is not a data command");
    }
    let mut space = Space::new(1, 1 << 20);
    for name in unlisted.into_iter().chain(["unknown"]) {
        space.check(&format!("{name} l:k"), "it is not a data command of the charter's rules");
    }
}

#[test]
fn the_size_limit_rolls_back_whole_transactions_and_allows_deletions() {
    let mut space = Space::new(1, 1 << 20);
    space.check("set l:balance 100;set l:brief v px 1;setrange l:fill 1000000 x", "*3|");
    space.check(
        "decrby l:balance 30;setrange l:log 100000 x",
        "-EXECABORT Transaction discarded because of: OOM",
    );
    space.check("copy l:fill l:other", "-OOM");
    space.check("mget l:balance l:log l:other", "*3|$3|100|$-1|$-1|");
    space.restart();
    space.check("del l:fill;setrange l:log 100000 x", "*2|:1|:100001|");
}

#[test]
#[ignore = "long"]
fn no_request_takes_unbounded_memory() {
    let (mut space, big) = (Space::new(1, 64 << 20), "x".repeat(900_000));
    space.check("setrange l:s 4194303 x", ":4194304|");
    space.check("get l:s", "$4194304|");
    space.check("append l:s x", "-ERR string exceeds");
    for start in ["hset l:h f", "sadd l:m", "xadd l:x 1 f"].into_iter().chain(["rpush l:l"; 7]) {
        assert!(!space.call(&format!("{start} {big}")).starts_with('-'));
    }
    space.check("xgroup create l:x g 0;xreadgroup group g c streams l:x >", "*2|+OK|*1|");
    let before = space.machine.heartbeat().bytes;
    let many = |start: &str, repeated: &str| format!("{start}{}", repeated.repeat(20_000));
    for (line, expected) in [
        (many("hmget l:h", " f"), "would exceed 5 MiB"),
        (many("xclaim l:x g d 0", " 1"), "would exceed 5 MiB"),
        (many("ping", ";get l:s"), "would exceed 5 MiB"),
        ("srandmember l:m -100000".into(), "would exceed 5 MiB"),
        ("lpop l:l 7".into(), "would exceed 5 MiB"),
        ("srandmember l:m -16000000".into(), "more than 256 MiB"),
        ("lcs l:s l:s".into(), "more than 256 MiB"),
        (many("mget", " l:s"), "more than 256 MiB"),
        (many("bitop or l:t", " l:s"), "more than 256 MiB"),
        (many(&many("xread streams", " l:x"), " 0"), "more than 256 MiB"),
        (many("ping", ";copy l:s l:t;del l:t"), "more than 256 MiB"),
        (many("ping", ";setrange l:t 4000000 x;del l:t"), "more than 256 MiB"),
        (many("bitop and l:t l:s", " l:absent"), "more than 256 MiB"),
        (many("sdiff l:m", " l:absent"), "more than 256 MiB"),
        (many("ping", ";expire l:s 9;persist l:s"), "more than 256 MiB"),
        (
            many(&many(&format!("xreadgroup group g {big:.50000} streams"), " l:n"), " >"),
            "more than 256 MiB",
        ),
        (
            format!("ping{}", format!(";sscan l:m 0 match *{:y>500}", "").repeat(20)),
            "more than 256 MiB",
        ),
        (many(&format!("bitfield l:{big:.50000}"), " incrby u8 0 1"), "limited to 1 KiB"),
        (many("sort l:l alpha", " get #"), "not available"),
        (many("keys l:", "*a"), "limited to 512 bytes"),
    ] {
        space.check(&line, expected);
        assert_eq!(space.machine.heartbeat().bytes, before, "{line:.40}");
    }
    space.restart();
    space.check("llen l:l", ":7|");
}
