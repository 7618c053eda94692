//! The lease under which a member of a cluster applies its source's writes.
//!
//! The meta group confirms that this node holds the links *after* the writes have arrived, so none that
//! the source made after a cutover is applied, whatever this node's clocks show. The lease then limits how
//! late they are applied. It starts before that confirmation, and the worker checks it at each write.

use crate::redis_sync::target::current_definitions;
use crate::redis_sync::trusted::Trusted;
use quorate_resp::Value;

/// Gets a lease for the writes that have arrived so far.
pub(super) fn renew(node: &mut Trusted) -> Result<(), String> {
    let clock = node.ask(&["REPLCONF", "CLOCK"])?;
    let (Value::Int(clock), Some(definitions)) = (clock, current_definitions(node)?) else {
        return Err("the cluster map is unreadable".into());
    };
    let authority = definitions.authority().number;
    node.ask(&["REPLCONF", "LEASE", &authority.to_string(), &clock.to_string()]).map(drop)
}
