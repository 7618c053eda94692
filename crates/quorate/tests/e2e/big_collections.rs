//! A collection that is larger than the memory of its nodes.

use crate::support::members::{Place, joined, output, wait_for, wait_until_healthy};
use crate::support::nodes::ask;
use crate::support::{Node, alone, eventually};
use std::collections::BTreeMap;

const FIELDS: usize = 20_000;

fn scan(node: &Node) -> BTreeMap<String, String> {
    let (mut client, mut cursor, mut fields) = (node.client(), "0".to_owned(), BTreeMap::new());
    loop {
        let page = ask(&mut client, &["HSCAN", "e:h", &cursor, "COUNT", "500"]);
        let [next, pairs] = page.items() else { panic!("{page:?}") };
        fields.extend(pairs.items().chunks(2).map(|pair| (pair[0].text(), pair[1].text())));
        cursor = next.text();
        if cursor == "0" {
            return fields;
        }
    }
}

#[test]
#[ignore = "long"]
fn a_hash_that_cannot_fit_migrates_to_an_eventual_space_and_merges_there() {
    let (_turn, place) = (alone(), Place::new());
    let mut nodes = joined(&place, &["--memory", "16mb", "--workers", "1"]);
    let mut fields =
        BTreeMap::from_iter((0..FIELDS).map(|n| (format!("f{n}"), format!("{n:02000}"))));
    let mut client = nodes[0].client();
    let words = Vec::from_iter(fields.iter().flat_map(|(name, value)| [name.as_str(), value]));
    for some in words.chunks(200) {
        assert!(!ask(&mut client, &[&["HSET", "e:h"], some].concat()).is_error());
    }
    output(&nodes[0], "space create e --prefix e: --consistency eventual --shards 1");
    wait_for(&nodes[0], "space show e", "settled");
    wait_until_healthy(&nodes[0]);
    for node in &mut nodes {
        node.kill();
        node.start_again();
    }
    wait_until_healthy(&nodes[0]);

    for (at, node) in nodes.iter().enumerate() {
        let field = format!("f{at}");
        assert!(!ask(&mut node.client(), &["HDEL", "e:h", &field]).is_error());
        fields.remove(&field);
    }
    for node in &nodes {
        let mut client = node.client();
        eventually("the deletions are merged", || {
            client.line("HLEN e:h").number().filter(|len| *len == fields.len() as i64)
        });
        let refusal = eventually("the hash is measured", || {
            Some(ask(&mut client, &["HGETALL", "e:h"]).text())
                .filter(|it| !it.starts_with("LOADING"))
        });
        assert!(refusal.starts_with("OOM"), "{refusal}");
        assert!(scan(node) == fields);
    }
}
