//! `MODULE` and similar commands.

use crate::testing::Node;

#[test]
fn the_module_list_is_empty() {
    let mut node = Node::new(1);
    let client = node.client();
    node.check(client, "MODULE LIST", "*0|");
}
