//! A cluster whose map `SORT … STORE` overwrote on release 8da1496 repairs itself during the upgrade.

use crate::support::members::{run, wait_until_healthy};
use crate::support::nodes::ask;
use crate::support::stored::Stored;
use crate::support::{alone, eventually};

#[test]
#[ignore = "long"]
fn a_map_that_sort_replaced_is_repaired() {
    upgrade("8da1496/map-replaced");
}

#[test]
#[ignore = "long"]
fn a_map_that_sort_deleted_is_repaired() {
    upgrade("8da1496/map-deleted");
}

fn upgrade(archive: &str) {
    let (_turn, stored) = (alone(), Stored::unpack(archive));
    let nodes = [0, 1, 2].map(|at| stored.member(at));
    wait_until_healthy(&nodes[0]);
    // That changes the map several times.
    eventually("the authority can be rotated", || {
        run(&nodes[0], &["cluster", "rotate-ca"]).status.success().then_some(())
    });
    assert_eq!(ask(&mut nodes[1].client(), &["ACL", "DELUSER", "app"]).number(), Some(1));
}
