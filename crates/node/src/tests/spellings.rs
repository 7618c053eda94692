//! Every command that takes a size or a duration reads the same spellings.

use crate::tests::layout::{check, cluster_of};

#[test]
fn commands_share_the_spellings_of_sizes_and_durations() {
    let mut cluster = cluster_of(1, 1);
    for (text, bytes, shard_bytes) in [
        ("2097152", 2 << 20, 2 << 20),
        ("512MiB", 512 << 20, 512 << 20),
        ("\"1 GiB\"", 1 << 30, 1 << 30),
        ("4Gi", 4 << 30, 4 << 30),
        ("1.5gb", 3 << 29, 3 << 29),
        ("1tb", 1 << 40, 1 << 40),
        ("1g", 1_000_000_000, 1 << 30),
    ] {
        check(&mut cluster, 0, &format!("QUORATE CLUSTER SET SHARD-SIZE {text}"), ":0|");
        check(&mut cluster, 0, &format!("QUORATE SPACE ALTER default MAXSIZE {text}"), ":0|");
        cluster.advance(100);
        let map = cluster.nodes[0].map().unwrap();
        assert_eq!((map.spaces[0].size.bytes, map.shard_bytes_max), (bytes, shard_bytes), "{text}");
    }
    check(&mut cluster, 0, "CONFIG SET maxmemory 4Gi", "+OK|");
    cluster.advance(100);
    check(&mut cluster, 0, "CONFIG GET maxmemory", "*2|$9|maxmemory|$10|4294967296|");
    for (text, ms) in [("90", 90_000), ("5m", 300_000), ("1h30m", 5_400_000)] {
        check(&mut cluster, 0, &format!("QUORATE CLUSTER SET REPAIR-AFTER {text}"), ":0|");
        cluster.advance(100);
        assert_eq!(cluster.nodes[0].map().unwrap().repair_after_ms, ms, "{text}");
    }
    let client = cluster.nodes[0].client();
    for command in ["SET REPAIR-AFTER", "TOKEN EXPIRES"] {
        for (text, reason) in [("1M", "ambiguous"), ("0", "1 to"), ("5w", "1 to")] {
            let reply = cluster.run(0, client, &format!("QUORATE CLUSTER {command} {text}"));
            assert!(reply.starts_with("-ERR") && reply.contains(reason), "{reply}");
        }
    }
}
