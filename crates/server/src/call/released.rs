//! The bytes of every call and answer of release c345f54, which must never change.

use super::*;
use quorate_base::testing::assert_released_bytes;
use quorate_cluster::Space;

#[test]
fn calls_have_the_bytes_of_release_c345f54() {
    let default = Space { name: "default".into(), shards: 1, replicas: 3, ..Space::default() };
    let map =
        || Box::new(ClusterMap { meta: 1, spaces: vec![default.clone()], ..ClusterMap::default() });
    let candidate = Box::new(Member { name: "a".into(), ..Member::default() });
    let (cluster, directory) = (Some(3), Some(4));
    let calls = [
        Call::Join { secret: vec![2], candidate, any_name: true, public_key: vec![3] },
        Call::Here { node: 2, address: "a:1".into(), cluster, directory, knows_elsewhere: true },
        Call::Map { node: 2, map: map() },
    ]
    .map(|call| {
        let bytes = call.encode();
        assert_eq!(Call::decode(&bytes), Some(call));
        framed(&bytes)
    });
    let answers = [
        Answer::Welcome { node: 2, map: map(), certificate: vec![3] },
        Answer::Noted,
        Answer::Removed,
        Answer::Elsewhere,
        Answer::Refused("why".into()),
    ]
    .map(|answer| {
        let bytes = answer.encode();
        assert_eq!(Answer::decode(&bytes), Some(answer));
        framed(&bytes)
    });
    assert_released_bytes(include_str!("released/c345f54.txt"), calls.into_iter().chain(answers));
}
