use super::*;

/// A map of these nodes and their directories.
fn map(forgotten: u64, last_node: NodeId, nodes: &[(NodeId, u64)]) -> ClusterMap {
    let member = |&(node, directory): &(NodeId, u64)| {
        let (name, peer_address) = (format!("n{node}"), format!("10.0.0.{node}:7000"));
        (node, Member { name, peer_address, directory, ..Member::default() })
    };
    let nodes = nodes.iter().map(member).collect();
    ClusterMap { forgotten, last_node, nodes, version: last_node, ..ClusterMap::default() }
}

/// Node 1 of a two-node cluster. Callers are identified by name.
struct Node {
    driver: MembershipDriver<&'static str>,
    now: Micros,
}

impl Node {
    fn new() -> Self {
        let map = map(0, 2, &[(1, 11), (2, 12)]);
        let own = map.nodes[&1].clone();
        Self { driver: MembershipDriver::new(1, map, own, None), now: 0 }
    }

    fn join(&mut self, name: &str, who: &'static str) -> Vec<Notice<&'static str>> {
        let candidate = Box::new(Member { name: name.into(), ..Member::default() });
        self.call(Call::Join { hash: vec![7], candidate, any_name: true }, who)
    }

    fn call(&mut self, call: Call, who: &'static str) -> Vec<Notice<&'static str>> {
        let mut notices = Vec::new();
        self.driver.on_call(self.now, call, who, &mut notices);
        notices
    }

    fn reply(&mut self, ticket: u64, reply: &[u8]) -> Vec<Notice<&'static str>> {
        let mut notices = Vec::new();
        self.driver.on_changed(self.now, ticket, reply, &mut notices);
        notices
    }

    fn next(&mut self) -> Vec<Notice<&'static str>> {
        let mut notices = Vec::new();
        self.driver.next(self.now, &mut notices);
        notices
    }
}

/// Returns the ticket and node name of each admission request.
fn admitted(notices: &[Notice<&'static str>]) -> Vec<(u64, String)> {
    let admitted = notices.iter().filter_map(|notice| match notice {
        Notice::Change { ticket, change } => match &**change {
            Change::Admit { candidate, .. } => Some((*ticket, candidate.name.clone())),
            _ => None,
        },
        _ => None,
    });
    admitted.collect()
}

#[test]
fn a_newcomer_is_welcome_when_the_map_names_it() {
    let mut node = Node::new();
    assert_eq!(admitted(&node.join("n3", "newcomer")), [(1, "n3".into())]);
    // The meta group has no leader, so the request is retried later.
    assert!(node.reply(1, b"-NOQUORUM of it\r\n").is_empty() && node.next().is_empty());
    node.now = node.driver.next_at().unwrap();
    assert_eq!(admitted(&node.next()), [(1, "n3".into())]);
    assert!(node.reply(1, b":3\r\n").is_empty(), "the map does not list the node yet");
    let mut notices = Vec::new();
    let next = map(0, 3, &[(1, 11), (2, 12), (3, 13)]);
    assert!(node.driver.is_news(&next) && !node.driver.is_removed_by(&next));
    node.driver.on_map(node.now, next, &mut notices);
    assert!(matches!(notices[1], Notice::Answer("newcomer", Answer::Welcome(3))), "{notices:?}");
    assert_eq!(node.driver.next_at(), None);
}

#[test]
fn a_taken_default_name_is_changed_and_a_rejection_is_reported() {
    let mut node = Node::new();
    node.join("n2", "newcomer");
    let again = node.reply(1, b"-ERR another node has the name n2\r\n");
    assert_eq!(admitted(&again), [(2, "n2-2".into())]);
    let refused = node.reply(2, b"-ERR the token is not valid\r\n");
    let Notice::Answer("newcomer", Answer::Refused(why)) = &refused[0] else { panic!() };
    assert_eq!(why, "the token is not valid");
}

#[test]
fn a_node_retries_updating_its_map_entry_indefinitely() {
    let mut node = Node::new();
    node.driver.own.peer_address = "10.9.9.9:7000".into();
    let mut notices = Vec::new();
    node.driver.introduce(0, &mut notices);
    node.driver.introduce(0, &mut notices);
    assert!(matches!(&notices[..], [Notice::Change { ticket: 1, .. }]), "{notices:?}");
    node.now = 10 * TIMEOUT;
    node.reply(1, b"-UNKNOWN\r\n");
    node.now += RETRY_DELAY;
    assert_eq!(node.next().len(), 1, "the update is retried indefinitely");
}

#[test]
fn an_upgraded_node_introduces_itself_once_an_overwritten_map_is_repaired() {
    let mut node = Node::new();
    node.driver.own.version += "+";
    node.driver.introduce(0, &mut Vec::new());
    assert!(node.reply(1, format!("-{BEING_REPAIRED}\r\n").as_bytes()).is_empty());
    node.now += 2 * TIMEOUT;
    assert_eq!(node.next().len(), 1);
}

#[test]
fn a_phase_of_a_rotation_is_confirmed_until_the_map_shows_it() {
    use quorate_cluster::ca::{Phase, Rotation};
    let mut node = Node::new();
    let confirmations = |node: &mut Node| {
        let mut notices = Vec::new();
        node.driver.confirm_rotation(node.now, &mut notices);
        notices.len()
    };
    let enter = |node: &mut Node, phase, confirmed: &[NodeId]| {
        let confirmed = confirmed.iter().copied().collect();
        node.driver.map.ca.rotation = Some(Rotation { phase, other: Vec::new(), confirmed });
    };
    assert_eq!(confirmations(&mut node), 0);
    enter(&mut node, Phase::Trust, &[2]);
    assert_eq!(confirmations(&mut node), 1);
    node.reply(1, b"-MISCONF The disk is full\r\n");
    assert_eq!(confirmations(&mut node), 0, "too soon");
    node.now += CONFIRM_AGAIN;
    assert_eq!(confirmations(&mut node), 1);
    node.now += CONFIRM_AGAIN;
    assert_eq!(confirmations(&mut node), 0, "the last one is not answered yet");
    enter(&mut node, Phase::Reissue, &[]);
    assert_eq!(confirmations(&mut node), 1);
    enter(&mut node, Phase::Retire, &[1]);
    assert_eq!(confirmations(&mut node), 0);
}

#[test]
fn calls_without_a_link_exchange_addresses_and_maps() {
    let mut node = Node::new();
    let here = |node, directory| Here {
        node,
        address: "10.1.1.1:7000".into(),
        cluster: ClusterMap::default().link_id(),
        directory,
        is_linked: false,
    };
    let moved = node.call(Call::Here(here(2, 12)), "moved");
    assert!(matches!(&moved[..], [Notice::Places, Notice::Answer("moved", Answer::Noted)]));
    assert_eq!(node.driver.places()[&2], ["10.0.0.2:7000", "10.1.1.1:7000"]);
    let stranger = node.call(Call::Here(here(2, 99)), "other");
    assert!(matches!(&stranger[..], [Notice::Answer("other", Answer::Refused(_))]));
    let linked = Here { is_linked: true, ..here(2, 12) };
    let copy = node.call(Call::Here(linked), "copy");
    assert!(matches!(&copy[..], [Notice::Answer("copy", Answer::Elsewhere)]));
    let elsewhere = Here { cluster: 5, ..here(2, 12) };
    assert!(node.call(Call::Here(elsewhere), "of another cluster").is_empty());
    let newer = Box::new(map(0, 3, &[(1, 11), (2, 12), (3, 13)]));
    let newer = node.call(Call::Map { node: 3, map: newer }, "new");
    assert!(matches!(&newer[..], [Notice::Map(_), Notice::Answer("new", Answer::Noted)]));
}

#[test]
fn only_removed_or_abandoned_nodes_are_left_behind() {
    let before = map(0, 5, &[(1, 11), (2, 12), (3, 13), (4, 14), (5, 15)]);
    let without = map(0, 5, &[(1, 11), (2, 12), (3, 13), (5, 15)]);
    assert!(is_left_behind(4, &before, &without));
    assert!(!is_left_behind(5, &before, &without) && !is_left_behind(4, &before, &before));
    // Only node 1 survived, with an outdated map; another node has joined since.
    let was_away = map(0, 3, &[(1, 11), (2, 12), (3, 13)]);
    let recovered = map(2, 4, &[(1, 11), (4, 24)]);
    for node in 2..=5 {
        assert!(is_left_behind(node, &before, &recovered), "node {node}");
    }
    // Nodes left out by the recovery cannot expel members of the recovered cluster.
    for known in [&before, &without, &was_away] {
        assert!(!is_left_behind(4, &recovered, known) && !is_left_behind(1, &recovered, known));
    }
    // Nor can a node expel one that is newer than its own map.
    assert!(!is_left_behind(5, &before, &was_away));
    // The caller has merely missed that another node was forgotten.
    assert!(!is_left_behind(4, &before, &map(1, 5, &[(1, 11), (4, 14)])));
}

#[test]
fn only_a_node_of_this_cluster_can_report_lost_messages() {
    let mut node = Node::new();
    let cluster = node.driver.link_id();
    assert!(node.call(Call::Left { cluster: cluster + 1 }, "stranger").is_empty());
    let notices = node.call(Call::Left { cluster }, "removed");
    assert!(matches!(
        notices[..],
        [Notice::MessagesLost, Notice::Answer("removed", Answer::Noted)]
    ));
}
