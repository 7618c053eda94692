//! Recognises published messages that a Sentinel client would take for an event.
//!
//! Applications and Sentinel clients share a port, and the latter send their passwords to any
//! address that an event names. So only the node itself may send one
//! (`node-admin/src/commands/sentinel.rs`). Some clients reconnect on any message of `+switch-master`, so that
//! channel is reserved. On the others, a message without the form of an event is ordinary.
//!
//! ```text
//! +switch-master   master │ old host │ old port │ new host │ new port
//! the others       role │ name │ host │ port [ @ master │ host │ port ]
//! ```

/// The channel that announces a new master.
pub const SWITCH_MASTER: &[u8] = b"+switch-master";

/// The events of Redis Sentinel and Valkey Sentinel that name a server, without their sign.
const EVENTS: &str = "config-update-from convert-to-replica convert-to-slave dup-sentinel \
    elected-leader failover-detected failover-end failover-end-for-timeout fix-slave-config monitor \
    odown promoted-slave reboot replica replica-reconf-done reset-master role-change sdown \
    selected-slave sentinel sentinel-address-switch slave slave-reconf-done slave-reconf-inprog \
    slave-reconf-sent switch-master try-failover";

/// Whether a client could take a message for an event about `master` or another server.
pub(crate) fn is_event(channel: &[u8], payload: &[u8], master: &str) -> bool {
    let [b'+' | b'-', name @ ..] = channel else { return false };
    let words = || payload.split(|byte| *byte == b' ');
    let is_port = |word| str::from_utf8(word).is_ok_and(|it| it.trim().parse::<u16>().is_ok());
    let has_role = matches!(words().next(), Some(b"master" | b"slave" | b"replica" | b"sentinel"));
    let has_form = has_role && words().skip(3).take(2).any(is_port);
    channel == SWITCH_MASTER
        || EVENTS.split(' ').any(|event| event.as_bytes() == name)
            && (has_form || words().any(|word| word == master.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_told_from_ordinary_messages() {
        for (channel, payload, expected) in [
            ("+switch-master", "mymaster a 1 b 2", true),
            ("+switch-master", "mymaster a b host redis", true),
            ("+switch-master", "mymaster", true),
            ("+switch-master", "former-name a b host +06379", true),
            ("+sentinel", "sentinel id host 26379", true),
            ("-sdown", "slave id host port @ mymaster host port", true),
            ("+switch-master", "hello", true),
            ("+monitor", "cpu load is 95 percent", false),
            ("+news", "mymaster a 1 b 2", false),
            ("switch-master", "mymaster a 1 b 2", false),
        ] {
            let found = is_event(channel.as_bytes(), payload.as_bytes(), "mymaster");
            assert_eq!(found, expected, "{channel} {payload}");
        }
    }
}
