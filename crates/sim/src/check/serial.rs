//! Checks that operations on several append-only keys could have come from one sequential server.
//!
//! A key's final value names its writers in order, and each read reports how many of them it has seen.
//! That fixes the order of any two operations on a common key. The history is strictly serializable,
//! with each connection in the order sent, exactly if these dependencies, real time and the order of
//! the connections form no cycle (Adya 1999; Kingsbury and Alvaro 2020).

use std::collections::BTreeMap;

/// An operation that has taken effect.
#[derive(Clone, Debug, Default)]
pub(crate) struct Operation {
    /// For reports.
    pub(crate) text: String,
    pub(crate) sent_us: u64,
    /// `None` if it was not acknowledged.
    pub(crate) answered_us: Option<u64>,
    /// The last acknowledged operation before it in its pipeline.
    pub(crate) follows: Option<usize>,
    /// Keys, each with the number of appends that the operation saw there, its own included.
    pub(crate) reads: Vec<(usize, usize)>,
}

/// Returns a cycle, if there is one. `writers` has the appending operations of each key, in order.
pub(crate) fn check(
    operations: &BTreeMap<usize, Operation>,
    writers: &[Vec<usize>],
) -> Result<(), String> {
    // The nodes are the operations, and after them one instant for each acknowledgement.
    let first_instant = operations.keys().next_back().map_or(0, |last| last + 1);
    let mut instants =
        Vec::from_iter(operations.iter().filter_map(|(id, it)| Some((it.answered_us?, *id))));
    instants.sort_unstable();
    let mut edges = vec![Vec::new(); first_instant + instants.len()];
    let mut before = |first: usize, second: usize, why: &'static str| {
        edges[first].extend((first != second).then_some((second, why)));
    };
    for pair in writers.iter().flat_map(|key| key.windows(2)) {
        before(pair[0], pair[1], "wrote before");
    }
    for (at, (_, id)) in (first_instant..).zip(&instants) {
        before(*id, at, "was answered before the start of");
        before((at.max(first_instant + 1)) - 1, at, "");
    }
    for (&id, operation) in operations {
        let answered = instants.partition_point(|(at, _)| *at < operation.sent_us);
        (answered > 0).then(|| before(first_instant + answered - 1, id, ""));
        operation
            .follows
            .into_iter()
            .for_each(|earlier| before(earlier, id, "was pipelined before"));
        for &(key, seen) in &operation.reads {
            if seen > writers[key].len() {
                return Err(format!(
                    "{} saw {seen} appends, but only {} remain",
                    operation.text,
                    writers[key].len()
                ));
            }
            writers[key][..seen]
                .last()
                .into_iter()
                .for_each(|writer| before(*writer, id, "was seen by"));
            writers[key]
                .get(seen)
                .into_iter()
                .for_each(|writer| before(id, *writer, "did not see"));
        }
    }
    let Some(cycle) = find_cycle(&edges) else { return Ok(()) };
    let steps = cycle
        .into_iter()
        .filter_map(|(node, why)| Some(format!("[{}] {why}", operations.get(&node)?.text)));
    Err(format!("no sequential order: {} the first", Vec::from_iter(steps).join(" ")))
}

/// Returns the nodes of a cycle, each with the label of its outgoing edge.
fn find_cycle(edges: &[Vec<(usize, &'static str)>]) -> Option<Vec<(usize, &'static str)>> {
    let (mut visited, mut on_path) = (vec![false; edges.len()], vec![false; edges.len()]);
    for root in 0..edges.len() {
        // Each node with the number of its edges that were followed.
        let mut path = Vec::from_iter((!visited[root]).then_some((root, 0)));
        while let Some((node, followed)) = path.last_mut() {
            (visited[*node], on_path[*node]) = (true, true);
            let Some(&(next, _)) = edges[*node].get(*followed) else {
                on_path[*node] = false;
                path.pop();
                continue;
            };
            *followed += 1;
            if on_path[next] {
                let cycle = path.iter().skip_while(|(node, _)| *node != next);
                return Some(
                    cycle.map(|&(node, followed)| (node, edges[node][followed - 1].1)).collect(),
                );
            } else if !visited[next] {
                path.push((next, 0));
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn operation(times: (u64, u64), follows: Option<usize>, reads: &[(usize, usize)]) -> Operation {
        Operation {
            text: String::new(),
            sent_us: times.0,
            answered_us: Some(times.1),
            follows,
            reads: reads.into(),
        }
    }

    fn is_sound(operations: &[Operation], writers: &[Vec<usize>]) -> bool {
        check(&operations.iter().cloned().enumerate().collect(), writers).is_ok()
    }

    #[test]
    fn a_read_may_miss_only_a_concurrent_write() {
        for (read_at, is_allowed) in [(5, true), (11, false)] {
            let history =
                [operation((0, 10), None, &[]), operation((read_at, 20), None, &[(0, 0)])];
            assert_eq!(is_sound(&history, &[vec![0]]), is_allowed);
        }
    }

    #[test]
    fn a_read_sees_pipelined_writes_in_their_order() {
        for (follows, is_allowed) in [(None, true), (Some(0), false)] {
            let writes = [operation((0, 10), None, &[]), operation((0, 10), follows, &[])];
            let history = [&writes[..], &[operation((0, 10), None, &[(0, 0), (1, 1)])]].concat();
            assert_eq!(is_sound(&history, &[vec![0], vec![1]]), is_allowed);
        }
    }

    #[test]
    fn write_skew_and_lost_writes_are_found() {
        let skew = [operation((0, 10), None, &[(1, 0)]), operation((0, 10), None, &[(0, 0)])];
        assert!(!is_sound(&skew, &[vec![0], vec![1]]));
        assert!(!is_sound(&[operation((0, 10), None, &[(0, 1)])], &[vec![]]));
    }
}
