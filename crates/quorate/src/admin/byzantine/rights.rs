//! The rights in a drafted charter. Unless its author names writers, no member can erase what
//! another has stored outside that member's own prefix.

use quorate_byzantine::{Access, Member};
use quorate_server::byzantine::charter_file::quoted;

/// What the command line makes of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// It gets no further rights.
    Other,
    /// It reads and appends everywhere, and changes keys under its own prefix.
    Gateway,
    /// It changes all keys.
    Writer,
}

impl Role {
    /// Returns the rights of a member with this role and `name`, in a space with this `prefix`.
    pub(super) fn rights(self, prefix: &[u8], name: &str) -> Vec<(Access, Vec<u8>)> {
        match self {
            Self::Other => Vec::new(),
            Self::Gateway => {
                vec![(Access::Append, prefix.into()), (Access::Write, own_prefix(prefix, name))]
            }
            Self::Writer => vec![(Access::Write, prefix.into())],
        }
    }
}

/// Refuses an entry from `quorate space key` to which its sender has added a right to change the
/// keys of others.
pub(super) fn check_claimed(prefix: &[u8], member: &Member) -> Result<(), String> {
    let own = own_prefix(prefix, &member.name);
    match member.rights.iter().find(|it| it.0 == Access::Write && !it.1.starts_with(&own)) {
        Some((_, claimed)) => Err(format!(
            "member '{}' grants itself `write` on {}, outside its own prefix {}. Remove that right; \
             to grant it, name the member in --writers or edit the draft",
            member.name,
            quoted(claimed),
            quoted(&own)
        )),
        None => Ok(()),
    }
}

/// Refuses names such as `a` and `a:b`, where one member could write under the other's prefix.
pub(super) fn check_apart(prefix: &[u8], members: &[Member]) -> Result<(), String> {
    for outer in members {
        let own = (Access::Write, own_prefix(prefix, &outer.name));
        let is_inside = |it: &&Member| {
            it.name != outer.name
                && !it.rights.is_empty()
                && own_prefix(prefix, &it.name).starts_with(&own.1)
        };
        if let Some(inner) = members.iter().find(is_inside).filter(|_| outer.rights.contains(&own))
        {
            return Err(format!(
                "member '{}' could erase the keys of '{}', whose prefix lies inside its own; rename one",
                outer.name, inner.name
            ));
        }
    }
    Ok(())
}

fn own_prefix(prefix: &[u8], name: &str) -> Vec<u8> {
    [prefix, name.as_bytes(), b":"].concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_byzantine::PublicKey;

    fn member(name: &str, role: Role) -> Member {
        let rights = role.rights(b"l:", name);
        Member { name: name.into(), key: PublicKey([0; 32]), address: None, rights }
    }

    #[test]
    fn a_gateway_changes_only_its_own_keys() {
        let gateway = member("a", Role::Gateway);
        assert!(gateway.may(Access::Write, b"l:a:balance"));
        for key in ["l:log", "l:a", "l:ab:balance"].map(str::as_bytes) {
            assert!(gateway.may(Access::Read, key) && gateway.may(Access::Append, key));
            assert!(!gateway.may(Access::Write, key));
        }
    }

    #[test]
    fn neither_a_name_nor_an_entry_reaches_the_keys_of_others() {
        let gateways = |names: [&str; 2]| names.map(|name| member(name, Role::Gateway));
        assert!(check_apart(b"l:", &gateways(["a:b", "a"])).is_err());
        assert_eq!(check_apart(b"l:", &gateways(["host:700", "host:7001"])), Ok(()));
        assert!(check_claimed(b"l:", &member("a", Role::Writer)).is_err());
        assert_eq!(check_claimed(b"l:", &member("a", Role::Gateway)), Ok(()));
    }
}
