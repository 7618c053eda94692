use super::*;
use quorate_base::Prng;

/// A data directory that may be copied, and the process that runs on it, if one does.
#[derive(Clone, Debug)]
struct Directory {
    node: NodeId,
    starts: Starts,
}

impl Directory {
    fn new(node: NodeId) -> Self {
        Self { node, starts: Starts::default() }
    }

    /// Starts a process on it, after the one before has ended.
    fn start(&mut self, random: &mut Prng) -> &mut Self {
        let rollback = self.starts.made_up();
        let Starts { own, met, missed, forked, .. } = std::mem::take(&mut self.starts);
        self.starts = Starts::begin(random.next_u64(), own, met)
            .with_made_up(rollback)
            .with_missed(missed)
            .with_forked(forked);
        self
    }

    fn start_at(&mut self, now: Millis) -> &mut Self {
        let start = self.starts.made_up().raise(new_start(now, 7), self.process().start);
        *self.start(&mut Prng::new(0)).starts.own.last_mut().unwrap() = start;
        self
    }

    /// Makes up for a rollback of the third node.
    fn make_up(&mut self, now: Millis) {
        self.starts = self.starts.clone().with_made_up(self.starts.rollback(now, vec![1, 2]));
    }

    /// Returns the directory's identity, which its clones share.
    fn identity(&self) -> u64 {
        100 + self.node
    }

    fn process(&self) -> Process {
        Process { directory: self.identity(), start: *self.starts.own.last().unwrap() }
    }
}

/// Runs the handshake between two processes, and checks that both reach the same verdict.
fn link(a: &mut Directory, b: &mut Directory) -> Result<(), [TurnedAway; 2]> {
    let (mut at_a, to_b) = Greeting::begin(&a.starts, a.node, b.node, b.identity());
    let (mut at_b, to_a) = Greeting::begin(&b.starts, b.node, a.node, a.identity());
    let answer = |greeted| match greeted {
        Ok(Greeted::Answer(answer)) => answer,
        other => panic!("an introduction is answered: {other:?}"),
    };
    let from_a = answer(at_a.take(&mut a.starts, &to_a));
    let from_b = answer(at_b.take(&mut b.starts, &to_b));
    match (at_a.take(&mut a.starts, &from_b), at_b.take(&mut b.starts, &from_a)) {
        (Ok(Greeted::Welcome(of_b)), Ok(Greeted::Welcome(of_a))) => {
            assert_eq!((of_a, of_b), (a.process(), b.process()));
            a.starts.meet(b.node, of_b);
            b.starts.meet(a.node, of_a);
            a.starts.on_up(b.node, Some(of_b));
            b.starts.on_up(a.node, Some(of_a));
            Ok(())
        }
        (Err(at_a), Err(at_b)) => Err([at_a, at_b]),
        other => panic!("the ends disagree: {other:?}"),
    }
}

/// Delivers the company message of `from` to `to`.
fn send_company(from: &Directory, to: &mut Directory) {
    let mut company = from.starts.company();
    let (_, message_batch) = company.find(|(node, _)| *node == to.node).unwrap();
    assert!(to.starts.take_company(from.node, &message_batch));
}

/// Three nodes that are linked.
fn cluster(random: &mut Prng) -> [Directory; 3] {
    let mut nodes = [1, 2, 3].map(Directory::new);
    start_all(&mut nodes, random);
    nodes
}

fn start_all(nodes: &mut [Directory; 3], random: &mut Prng) {
    for node in nodes.iter_mut() {
        node.start(random);
    }
    let [a, b, c] = nodes;
    assert_eq!((link(a, b), link(a, c), link(b, c)), (Ok(()), Ok(()), Ok(())));
}

#[test]
fn a_node_that_starts_again_is_welcome_once_its_last_process_is_gone() {
    let mut random = Prng::new(1);
    let [mut a, mut b, mut c] = cluster(&mut random);
    b.start(&mut random);
    let still = [TurnedAway::ThemTwice { node: 2, at: 1 }, TurnedAway::UsTwice { at: 1 }];
    assert_eq!(link(&mut a, &mut b), Err(still));
    a.starts.on_down(2);
    assert_eq!(link(&mut a, &mut b), Ok(()));
    // The third one was away during several starts of the others, and of itself.
    for _ in 0..3 {
        a.start(&mut random);
        b.start(&mut random);
        assert_eq!(link(&mut a, &mut b), Ok(()));
    }
    c.start(&mut random);
    assert_eq!((link(&mut a, &mut c), link(&mut b, &mut c)), (Ok(()), Ok(())));
    // A process reconnects while its old link still looks open.
    assert_eq!(link(&mut a, &mut c), Ok(()));
}

#[test]
fn copies_stay_out_of_the_cluster_that_they_were_taken_from() {
    let mut random = Prng::new(2);
    let mut live = cluster(&mut random);
    let mut copies = live.clone();
    start_all(&mut live, &mut random);
    start_all(&mut copies, &mut random);
    for copy in &mut copies {
        for original in live.iter_mut() {
            if original.node == copy.node {
                continue;
            }
            original.starts.on_down(copy.node);
            copy.starts.on_down(original.node);
            let apart = [TurnedAway::Apart(copy.node), TurnedAway::Apart(original.node)];
            assert_eq!(link(original, copy), Err(apart));
        }
    }
}

#[test]
fn a_directory_that_went_back_to_an_older_copy_is_told() {
    let mut random = Prng::new(3);
    let [mut a, mut b, c] = cluster(&mut random);
    let mut backup = c.clone();
    let mut c = c;
    a.starts.on_down(3);
    assert_eq!(link(&mut a, c.start(&mut random)), Ok(()));
    a.starts.on_down(3);
    backup.start(&mut random);
    let told = [TurnedAway::Them(3), TurnedAway::Us(1)];
    assert_eq!(link(&mut a, &mut backup), Err(told));
    // A node keeps to the clone that it met first.
    b.starts.on_down(3);
    assert_eq!(link(&mut b, backup.start(&mut random)), Ok(()));
    assert_eq!(link(&mut b, &mut c), Err([TurnedAway::Them(3), TurnedAway::Us(2)]));
    // The replacement of a lost directory has a new identity.
    a.starts.met.insert(3, Process { directory: 7, start: 7 });
    assert_eq!(link(&mut a, c.start(&mut random)), Ok(()));
}

#[test]
fn a_copy_of_a_running_node_stays_out_while_anybody_hears_the_original() {
    let mut random = Prng::new(4);
    let [mut a, mut b, c] = cluster(&mut random);
    let mut copy = c.clone();
    copy.start(&mut random);
    send_company(&b, &mut a);
    // Only this one is cut off from the original.
    a.starts.on_down(3);
    let twice = [TurnedAway::ThemTwice { node: 3, at: 2 }, TurnedAway::UsTwice { at: 2 }];
    assert_eq!(link(&mut a, &mut copy), Err(twice));
    b.starts.on_down(3);
    send_company(&b, &mut a);
    assert_eq!(link(&mut a, &mut copy), Ok(()));
}

#[test]
fn a_peer_must_greet_first() {
    let mut random = Prng::new(5);
    let [mut a, b, _] = cluster(&mut random);
    let ping = crate::peer::ping(1);
    let greet = |a: &Directory| {
        let (mut greeting, _) = Greeting::begin(&a.starts, 1, 2, b.identity());
        greeting.take(&mut a.starts.clone(), &ping)
    };
    assert_eq!(greet(&a), Err(TurnedAway::Unannounced(2)));
    assert!(!a.starts.take_company(2, &ping));
}

#[test]
fn what_a_directory_remembers_is_bounded() {
    let earlier: Vec<u64> = (0..2 * STARTS_MAX as u64).collect();
    let starts = Starts::begin(7, earlier, BTreeMap::new());
    assert_eq!(starts.own.len(), STARTS_MAX);
    assert_eq!(starts.own.last_chunk(), Some(&[2 * STARTS_MAX as u64 - 1, 7]));
}

#[test]
fn a_rolled_back_directory_is_welcome_once_it_has_made_up_for_it() {
    let mut random = Prng::new(1);
    let mut nodes = cluster(&mut random);
    let mut old = nodes[2].clone();
    start_all(&mut nodes, &mut random);
    let [mut a, mut b, mut original] = nodes;
    old.start(&mut random);
    assert!(link(&mut a, &mut old).is_err() && link(&mut b, &mut old).is_err());
    assert!(!old.starts.seems_rolled_back(3), "the original is running");

    // The peers know different starts of the original.
    a.starts.on_down(3);
    b.starts.on_down(3);
    assert_eq!(link(&mut a, original.start(&mut random)), Ok(()));
    a.starts.on_down(3);
    assert!(link(&mut a, &mut old).is_err());
    assert!(old.starts.seems_rolled_back(3));

    old.make_up(0);
    assert_eq!(link(&mut a, old.start(&mut random)), Ok(()));
    // Node 2 fails before it has recorded the meeting.
    assert_eq!(link(&mut b.clone(), &mut old), Ok(()));
    assert_eq!(link(&mut b, &mut old), Ok(()));
    assert!(old.starts.made_up().unmet.is_empty());
    a.starts.on_down(3);
    let verdicts = [TurnedAway::Them(3), TurnedAway::Us(1)];
    assert_eq!(link(&mut a, original.start(&mut random)), Err(verdicts));
}

#[test]
fn a_directory_that_makes_up_for_a_rollback_claims_no_later_start() {
    let [mut a, mut b, mut original] = cluster(&mut Prng::new(1));
    let mut old = original.clone();
    [&mut a, &mut b].into_iter().for_each(|it| it.starts.on_down(3));
    // The clock has gone back since this start.
    assert_eq!(link(&mut a, original.start_at(5_000)), Ok(()));
    a.starts.on_down(3);
    assert!(link(&mut a, old.start_at(1_000)).is_err());
    old.make_up(1_000);
    assert_eq!(link(&mut a, old.start_at(2_000)), Ok(()));

    let mut copy = old.clone();
    assert_eq!(link(&mut b, old.start_at(6_000)), Ok(()));
    b.starts.on_down(3);
    assert_eq!(link(&mut b, copy.start_at(7_000)), Err([TurnedAway::Them(3), TurnedAway::Us(2)]));
}

#[test]
fn an_older_copy_of_a_peer_may_name_a_start_from_before_the_rollback() {
    let [mut peer, _, mut original] = cluster(&mut Prng::new(1));
    let mut old = original.clone();
    let [mut peer_copy, _] = [1_000, 2_000].map(|now| {
        peer.starts.on_down(3);
        assert_eq!(link(&mut peer, original.start_at(now)), Ok(()));
        peer.clone()
    });
    [&mut peer, &mut peer_copy].into_iter().for_each(|it| it.starts.on_down(3));
    old.make_up(3_000);
    assert_eq!(link(&mut peer, old.start_at(4_000)), Ok(()));
    assert_eq!(link(&mut peer_copy, &mut old), Ok(()));
}

#[test]
fn a_clock_that_is_behind_hides_no_second_rollback() {
    let [mut peer, _, mut node] = cluster(&mut Prng::new(1));
    node.make_up(5_000);
    for now in [6_000, 1_000, 1_000] {
        let mut copy = node.clone();
        peer.starts.on_down(3);
        assert_eq!(link(&mut peer, node.start_at(now)), Ok(()));
        peer.starts.on_down(3);
        assert!(link(&mut peer, copy.start_at(7_000)).is_err());
    }
}

#[test]
fn one_witness_stops_a_directory_unless_it_has_worked_in_a_majority() {
    let mut random = Prng::new(1);
    let [mut witness, mut absent, mut original] = cluster(&mut random);
    let mut old = original.clone();
    [&mut witness, &mut absent].into_iter().for_each(|it| it.starts.on_down(3));
    assert_eq!(link(&mut witness, original.start(&mut random)), Ok(()));
    witness.starts.on_down(3);

    let mut noticed = old.clone();
    assert!(link(&mut witness, noticed.start(&mut random)).is_err());
    assert_eq!(link(&mut absent, &mut noticed), Err([TurnedAway::Them(3), TurnedAway::Us(1)]));

    assert_eq!(link(&mut absent, old.start(&mut random)), Ok(()));
    assert!(old.starts.settle([1, 2].into_iter()));
    for _ in 0..2 {
        assert!(link(&mut witness, &mut old).is_err());
        assert!(!old.starts.seems_rolled_back(3));
        absent.starts.on_down(3);
        assert_eq!(link(&mut absent, old.start(&mut random)), Ok(()));
    }
}

#[test]
fn a_peer_that_was_away_when_the_copy_was_made_is_a_witness_of_later_starts() {
    let mut random = Prng::new(1);
    let [mut witness, _, mut original] = cluster(&mut random);
    original.start_at(1_000);
    assert!(original.starts.settle([1].into_iter()));
    let mut old = original.clone();
    original.start_at(2_000);
    witness.starts.on_down(3);
    assert_eq!(link(&mut witness, &mut original), Ok(()));
    witness.starts.on_down(3);
    old.start_at(3_000);
    assert!(link(&mut witness, &mut old).is_err() && old.starts.seems_rolled_back(3));
}

#[test]
fn a_node_without_which_a_majority_was_restored_accepts_no_new_node() {
    let mut random = Prng::new(1);
    let mut nodes = cluster(&mut random);
    let [mut a, mut b, _] = nodes.clone();
    start_all(&mut nodes, &mut random);
    let (left, mut new) = (nodes[2].start(&mut random), Directory::new(4));
    new.start(&mut random);
    assert!(link(a.start(&mut random), left).is_err());
    assert_eq!(link(&mut left.clone(), &mut new.clone()), Ok(()));
    assert!(link(b.start(&mut random), left).is_err());
    assert!(link(left.start(&mut random), &mut new).is_err());
}
