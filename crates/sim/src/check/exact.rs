//! Linear-time checks of the final state, which always reach a verdict.
//!
//! They are weaker than linearizability (they miss stale reads), but independent of its search.

use super::history::{Fate, Operation};
use std::collections::{HashMap, HashSet};
use std::fmt::Debug;
use std::hash::Hash;

/// Checks a counter's final value `last`: answered increments count once, unknown ones at most
/// once, and refused ones never. If all are positive, no two may return the same sum.
pub fn counter<R>(
    operations: &[Operation<i64, R>],
    sum: impl Fn(&R) -> i64,
    last: i64,
) -> Result<(), String> {
    let (mut least, mut most) = (0i64, 0i64);
    let mut sums = HashSet::new();
    for operation in operations {
        match operation.fate {
            Fate::Answered => {
                least += operation.op;
                most += operation.op;
            }
            Fate::Unknown => {
                least += operation.op.min(0);
                most += operation.op.max(0);
            }
            Fate::Refused => {}
        }
        if let Some(result) = &operation.result {
            let sum = sum(result);
            if !sums.insert(sum) && operations.iter().all(|other| other.op > 0) {
                return Err(format!("two increments both returned {sum}"));
            }
        }
    }
    if (least..=most).contains(&last) {
        return Ok(());
    }
    let answered = operations.iter().filter(|o| o.fate == Fate::Answered).count();
    let unknown = operations.iter().filter(|o| o.fate == Fate::Unknown).count();
    let wrong = if last < least { "an acknowledged one is lost" } else { "one was executed twice" };
    Err(format!(
        "the counter ends at {last}, but {answered} acknowledged and {unknown} unknown \
         increments allow {least} to {most}: {wrong}"
    ))
}

/// Checks a list of unique appended elements: acknowledged ones appear once, unknown ones at most
/// once, and no others appear. Their order must respect real time and pipeline order.
pub fn appends<E: Eq + Hash + Debug, R>(
    operations: &[Operation<E, R>],
    last: &[E],
) -> Result<(), String> {
    let mut places: HashMap<&E, usize> = HashMap::new();
    for (place, element) in last.iter().enumerate() {
        if let Some(first) = places.insert(element, place) {
            return Err(format!("{element:?} is in the list twice, at {first} and {place}"));
        }
    }
    let mut by_place = vec![None; last.len()];
    for operation in operations {
        let place = places.remove(&operation.op);
        match (operation.fate, place) {
            (Fate::Answered, None) => {
                return Err(format!("{:?} was acknowledged but is not in the list", operation.op));
            }
            (Fate::Refused, Some(_)) => {
                return Err(format!("{:?} was refused but is in the list", operation.op));
            }
            (_, Some(place)) => by_place[place] = Some(operation),
            (_, None) => {}
        }
    }
    if let Some(element) = last.iter().find(|element| places.contains_key(element)) {
        return Err(format!("{element:?} is in the list but was never appended"));
    }
    let mut earliest: Option<&Operation<E, R>> = None;
    let mut sent_first: HashMap<usize, &Operation<E, R>> = HashMap::new();
    for operation in by_place.into_iter().rev().flatten() {
        let first = sent_first.entry(operation.client).or_insert(operation);
        if first.is_ahead_of(operation) {
            return Err(format!(
                "{:?} precedes {:?}, which the same client sent first",
                operation.op, first.op
            ));
        }
        if operation.called < first.called {
            *first = operation;
        }
        if let Some(later) = earliest.filter(|later| later.precedes(operation)) {
            return Err(format!(
                "{:?} precedes {:?}, but was sent after that was acknowledged",
                operation.op, later.op
            ));
        }
        if earliest.is_none_or(|earliest| operation.returned < earliest.returned) {
            earliest = Some(operation);
        }
    }
    Ok(())
}

/// Checks that no acknowledged write is lost: `last` must come from a write (or be `initial`) after
/// which no acknowledged write of another value began. `write` returns the value that an operation
/// writes, if any. Refused operations are ignored.
pub fn last_write<O, R, V: PartialEq + Debug>(
    operations: &[Operation<O, R>],
    write: impl Fn(&Operation<O, R>) -> Option<V>,
    initial: &V,
    last: &V,
) -> Result<(), String> {
    let mut source_returned = if initial == last { Some(0) } else { None };
    let mut overwritten: Option<(u64, V)> = None;
    for operation in operations.iter().filter(|o| o.fate != Fate::Refused) {
        let Some(value) = write(operation) else { continue };
        if value == *last {
            source_returned = source_returned.max(Some(operation.returned));
        } else if operation.fate == Fate::Answered
            && overwritten.as_ref().is_none_or(|(called, _)| *called < operation.called)
        {
            overwritten = Some((operation.called, value));
        }
    }
    match (source_returned, overwritten) {
        (None, _) => Err(format!("the final value {last:?} was never written")),
        (Some(returned), Some((called, value))) if returned < called => Err(format!(
            "the final value is {last:?}, but a later write of {value:?} was acknowledged"
        )),
        _ => Ok(()),
    }
}

/// The history and final content of a queue.
#[derive(Debug)]
pub struct Queue<'a, E, P, R> {
    /// Pushes at the tail; each element is unique.
    pub pushes: &'a [Operation<E, P>],
    /// Pops at the head that returned an element.
    pub pops: &'a [Operation<E, R>],
    /// The number of pops with an unknown outcome.
    pub unknown_pops: usize,
    /// The remaining elements, head first.
    pub left: &'a [E],
}

impl<E: Eq + Hash + Debug, P, R> Queue<'_, E, P, R> {
    /// Checks that every acknowledged element was popped or remains, allowing one missing element
    /// per unknown pop; that no element is duplicated or comes from a refused push; and that
    /// non-overlapping operations are in FIFO order.
    pub fn check(&self) -> Result<(), String> {
        let mut seen = HashSet::new();
        let popped = self.pops.iter().map(|pop| &pop.op);
        for element in popped.chain(self.left) {
            if !seen.insert(element) {
                return Err(format!(
                    "{element:?} was popped twice, or is still queued after its pop"
                ));
            }
        }
        let mut missing = Vec::new();
        for push in self.pushes {
            let found = seen.remove(&push.op);
            match push.fate {
                Fate::Answered if !found => missing.push(&push.op),
                Fate::Refused if found => {
                    return Err(format!("{:?} was refused but appeared in the queue", push.op));
                }
                _ => {}
            }
        }
        let mut out = self.pops.iter().map(|pop| &pop.op).chain(self.left);
        if let Some(element) = out.find(|element| seen.contains(element)) {
            return Err(format!("{element:?} appeared in the queue but was never pushed"));
        }
        if missing.len() > self.unknown_pops {
            return Err(format!(
                "{} acknowledged elements are missing, but only {} pops have an unknown \
                 outcome: {missing:?}",
                missing.len(),
                self.unknown_pops
            ));
        }
        self.check_order()
    }

    fn check_order(&self) -> Result<(), String> {
        let by_element: HashMap<&E, &Operation<E, P>> =
            self.pushes.iter().map(|push| (&push.op, push)).collect();
        let mut pops: Vec<_> =
            self.pops.iter().filter_map(|pop| Some((pop, *by_element.get(&pop.op)?))).collect();
        pops.sort_by_key(|(pop, _)| pop.called);
        let mut ended = pops.clone();
        ended.sort_by_key(|(pop, _)| pop.returned);
        // Among the pops that ended before this one began: the element whose push began last.
        let mut ended = ended.into_iter().peekable();
        let mut latest: Option<&Operation<E, P>> = None;
        for (pop, push) in pops {
            while let Some((_, other)) = ended.next_if(|(other, _)| other.returned < pop.called) {
                if latest.is_none_or(|latest| latest.called < other.called) {
                    latest = Some(other);
                }
            }
            if let Some(latest) = latest.filter(|latest| push.precedes(latest)) {
                return Err(format!(
                    "{:?} was popped before {:?}, but pushed after it",
                    latest.op, push.op
                ));
            }
        }
        Ok(())
    }
}
