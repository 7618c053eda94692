//! Many clients at once, on nodes that the kernel kills beyond 256 MiB.

use crate::support::capped::Capped;
use crate::support::{Client, Value, alone};

const MIB: usize = 1 << 20;

fn on_one_node_and_three(test: impl Fn(&Capped)) {
    let _turn = alone();
    for (nodes, workers) in [(1, "1"), (1, "4"), (3, "1")] {
        let capped = Capped::to_memory(nodes, 256, &["--workers", workers, "--shards", "4"]);
        test(&capped);
        capped.assert_serves("the test");
    }
}

/// Runs `work` with many clients at once, spread over the nodes.
fn in_parallel(capped: &Capped, clients: usize, work: impl Fn(usize, &mut Client) + Sync) {
    std::thread::scope(|scope| {
        for nth in 0..clients {
            let (mut client, work) = (capped.client(nth), &work);
            scope.spawn(move || work(nth, &mut client));
        }
    });
}

fn is_oom(reply: &Value) -> bool {
    reply.is_error() && reply.text().contains("OOM ")
}

#[test]
#[ignore = "long"]
fn a_request_that_can_never_fit_gets_oom_and_changes_nothing() {
    on_one_node_and_three(|capped| {
        let mut client = capped.client(1);
        assert_eq!(client.line("SETRANGE v 99999 x").number(), Some(100_000));
        assert_eq!(client.call(&["HSET", "h", "f", &"v".repeat(MIB)]).number(), Some(1));
        for line in [
            format!("MGET{}", " v".repeat(3_000)),
            format!("HGETEX h EX 100 FIELDS 300{}", " f".repeat(300)),
            format!("EXISTS{}", " k".repeat(2_000_000)),
            format!("SET new {}", "v".repeat(150 * MIB)),
            "SETBIT new 4294967295 1".into(),
            "SETRANGE new 314572800 x".into(),
            "BITFIELD new SET u8 4000000000 1".into(),
            "HRANDFIELD h -1000 WITHVALUES".into(),
        ] {
            assert!(is_oom(&client.line(&line)), "{}", &line[..line.len().min(40)]);
        }
        let many = "local v, all = string.rep('x', 1e6), {} for n = 1, 900 do all[n] = v end \
                    return redis.call('RPUSH', KEYS[1], unpack(all))";
        assert!(client.call(&["EVAL", many, "1", "new"]).text().contains("not enough memory"));
        client.line("MULTI");
        client.line("SET {v}new 1");
        (0..3_000).for_each(|_| _ = client.line("GET v"));
        assert!(is_oom(&client.line("EXEC")));
        assert_eq!(client.line("EXISTS new {v}new").number(), Some(0));
        assert_eq!(client.line("HTTL h FIELDS 1 f").items()[0].number(), Some(-1));
    });
}

#[test]
#[ignore = "long"]
fn many_writers_wait_for_each_other() {
    on_one_node_and_three(|capped| {
        let value = vec![b'v'; 8 * MIB];
        in_parallel(capped, 400, |nth, client| {
            (0..150).for_each(|_| {
                client.queue(&[b"SET", nth.to_string().as_bytes(), &value[..10_000]]);
            });
            client.flush().unwrap();
            (0..150).for_each(|_| assert_eq!(client.read().unwrap().text(), "OK"));
        });
        in_parallel(capped, 80, |nth, client| {
            let reply = client.call(&[b"SET", nth.to_string().as_bytes(), &value]);
            assert!(reply.text() == "OK" || capped.nodes.len() > 1 && is_oom(&reply), "{reply:?}");
        });
    });
}

#[test]
#[ignore = "long"]
fn many_readers_wait_for_each_other() {
    on_one_node_and_three(|capped| {
        assert!(capped.client(0).line("SETRANGE v 9999999 x").number().is_some());
        in_parallel(capped, 200, |_, client| {
            let reply = client.line("GET v");
            assert!(reply.bytes().len() == 10_000_000 || capped.nodes.len() > 1 && is_oom(&reply));
        });
        // These never read.
        let mut deaf = Vec::from_iter((0..200).map(|nth| capped.client(nth)));
        for client in &mut deaf {
            (0..20).for_each(|_| client.queue(&["GET", "v"]));
            client.flush().unwrap();
        }
        capped.assert_serves("clients that do not read");
    });
}

#[test]
#[ignore = "long"]
fn subscribers_share_a_message() {
    on_one_node_and_three(|capped| {
        let mut subscribers = Vec::from_iter((0..600).map(|_| capped.client(0)));
        subscribers.iter_mut().for_each(|it| _ = it.line("SUBSCRIBE news"));
        let message = "m".repeat(MIB);
        assert_eq!(capped.client(1).call(&["PUBLISH", "news", &message]).number(), Some(600));
        for subscriber in &mut subscribers {
            assert!(subscriber.read().unwrap().items()[2].bytes() == message.as_bytes());
        }
    });
}

#[test]
#[ignore = "long"]
fn named_elements_are_loaded_up_to_the_read_limit() {
    on_one_node_and_three(|capped| {
        let (mut client, value) = (capped.client(1), "v".repeat(50_000));
        for n in 1..=4_000 {
            client.call(&["HSET", "h", &n.to_string(), &value]);
            client.call(&["XADD", "s", &n.to_string(), "f", &value]);
        }
        client.line("XGROUP CREATE s g 0");
        (0..40).for_each(|_| _ = client.line("XREADGROUP GROUP g c COUNT 100 STREAMS s >"));
        let fields = |count| String::from_iter((1..=count).map(|n| format!(" {n}")));
        for line in [
            format!("HMGET h{}", fields(4_000)),
            "XREADGROUP GROUP g c STREAMS s 0".into(),
            "XREADGROUP GROUP g d CLAIM 0 STREAMS s >".into(),
        ] {
            assert!(is_oom(&client.line(&line)), "{}", &line[..30]);
        }
        assert_eq!(client.line(&format!("HMGET h{}", fields(400))).items().len(), 400);
    });
}

#[test]
#[ignore = "long"]
fn what_waiting_clients_hold_is_bounded() {
    on_one_node_and_three(|capped| {
        let mut client = capped.client(0);
        assert!(client.call(&["CLIENT", "SETNAME", &"n".repeat(MIB)]).is_error());
        assert!(
            client.call(&["XADD", "s", "IDMP", "p", &"i".repeat(MIB), "*", "f", "v"]).is_error()
        );
        let keys = |nth| String::from_iter((0..5_000).map(|n| format!(" {nth}:{n}")));
        let mut blocked = Vec::from_iter((0..200).map(|nth| capped.client(nth)));
        for (nth, client) in blocked.iter_mut().enumerate() {
            client.queue(&Vec::from_iter(format!("BLPOP{} 5", keys(nth)).split(' ')));
            client.flush().expect("the node reads");
        }
        let replies = Vec::from_iter(blocked.iter_mut().map(|it| it.read().expect("it answers")));
        assert!(replies.iter().any(is_oom) && replies.iter().all(|it| is_oom(it) || it.is_null()));
    });
}

#[test]
#[ignore = "long"]
fn replies_that_nobody_reads_do_not_fill_the_node_that_passes_them_on() {
    on_one_node_and_three(|capped| {
        capped.client(0).call(&["SET", "v", &"v".repeat(4 * MIB)]);
        let mut deaf = Vec::from_iter((0..90).map(|nth| capped.client(nth)));
        for client in &mut deaf {
            (0..30).for_each(|_| client.queue(&["GET", "v"]));
            client.flush().expect("the node reads");
        }
        crate::support::eventually("a node closes one", || {
            capped.nodes.iter().any(|it| it.stderr().contains("was closed")).then_some(())
        });
        std::thread::sleep(std::time::Duration::from_secs(5));
    });
}
