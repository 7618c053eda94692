//! SCAN and KEYS ask only the spaces that their pattern can match.

use crate::testing::cluster::Cluster;
use crate::tests::eventual::{ask, cluster_with, config, settle};
use crate::tests::layout::check;

/// Checks that both commands return exactly these keys, which are sorted.
#[track_caller]
fn check_matches(cluster: &mut Cluster, at: usize, pattern: &str, expected: &[&str]) {
    let texts = |reply: String| {
        assert!(reply.starts_with('*'), "{pattern}: {reply}");
        let lines = reply.split_terminator('|').filter(|line| !line.starts_with(['*', '$']));
        Vec::from_iter(lines.map(str::to_owned))
    };
    let (mut cursor, mut scanned) = ("0".to_owned(), Vec::new());
    loop {
        let mut page = texts(ask(cluster, at, &format!("SCAN {cursor} MATCH {pattern} COUNT 1")));
        cursor = page.remove(0);
        scanned.extend(page);
        if cursor == "0" {
            break;
        }
    }
    for mut keys in [scanned, texts(ask(cluster, at, &format!("KEYS {pattern}")))] {
        keys.sort_unstable();
        assert_eq!(keys, expected, "{pattern}");
    }
}

#[test]
#[ignore = "long"]
fn a_pattern_within_an_eventual_space_works_without_a_majority() {
    let mut cluster = cluster_with(3, config(1), "SHARDS 2");
    check(&mut cluster, 0, "MSET e:a 1 e:b 1 e:c 1 ex 1", "+OK|");
    check_matches(&mut cluster, 2, "e*", &["e:a", "e:b", "e:c", "ex"]);
    cluster.advance(1_000);
    cluster.isolate(2, true);
    cluster.advance(3_000);
    check_matches(&mut cluster, 2, "e:*", &["e:a", "e:b", "e:c"]);
    check_matches(&mut cluster, 2, r"e\:[ab]", &["e:a", "e:b"]);
    for line in ["KEYS e*", "KEYS e?a", "SCAN 0", "SCAN 0 MATCH e:* MATCH *"] {
        assert!(ask(&mut cluster, 2, line).starts_with("-NOQUORUM"), "{line}");
    }
}

#[test]
#[ignore = "long"]
fn patterns_find_the_keys_of_nested_spaces_while_they_migrate() {
    let mut cluster = cluster_with(3, config(1), "SHARDS 2");
    check(&mut cluster, 0, "MSET e:a 1 e:n:a 1 e:n:b 1 e:n:c 1", "+OK|");
    for change in ["CREATE n PREFIX e:n: SHARDS 3", "DROP n KEEP"] {
        assert!(ask(&mut cluster, 0, &format!("QUORATE SPACE {change}")).starts_with(':'));
        for _ in 0..30 {
            check_matches(&mut cluster, 1, "e:*", &["e:a", "e:n:a", "e:n:b", "e:n:c"]);
            check_matches(&mut cluster, 1, "e:n:*", &["e:n:a", "e:n:b", "e:n:c"]);
            cluster.advance(100);
        }
        settle(&mut cluster);
    }
}
