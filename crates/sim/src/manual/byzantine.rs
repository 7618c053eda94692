//! A byzantine space, and nodes that lie.

use super::ManualCluster;
use crate::byzantine::charter;
use quorate_base::Millis;
use quorate_byzantine::Lie;

impl ManualCluster {
    /// Makes these nodes accept the charter of a space with this name and prefix. Call it only once.
    pub fn create_byzantine_space(
        &mut self,
        space: (&str, &str),
        timeout_ms: Millis,
        replicas: &[usize],
        gateways: &[usize],
    ) {
        let role = |node| {
            (node, self.name(node).into(), replicas.contains(&node), gateways.contains(&node))
        };
        let charter =
            charter(space, timeout_ms, replicas.iter().chain(gateways).copied().map(role));
        for id in charter.members.keys() {
            self.world.add_byzantine_member(*id as usize, charter.clone());
        }
    }

    /// Returns the name of the byzantine replica that proposes first, according to `node`.
    pub fn byzantine_leader(&self, node: usize) -> Option<String> {
        self.world.byzantine_status(node)?.leader
    }

    /// Sets whether a node's byzantine replica answers every request with -7.
    pub fn set_lying(&mut self, node: usize, lies: bool) {
        self.world.byzantine.set_lies(node, if lies { &[Lie::WrongAnswers] } else { &[] });
    }

    /// Makes a node replace a word with an equally long one in all that it sends, in any space.
    pub fn rewrite(&mut self, node: usize, words: Option<[&'static str; 2]>) {
        self.world.machines[node].rewrites = words;
        self.world.net.set_lie(node, words.map(|[_, lie]| lie));
    }
}
