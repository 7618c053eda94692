//! Rewrites a client's command to the internal key names of its database (`place/database.rs`), and back.

use super::generic::{MOVE, MOVE_TO, named_database};
use crate::command::{KeyPositions, Spec, flag};
use crate::place::database::{name, prefix};
use smallvec::SmallVec;

/// A command and its arguments.
pub type Call<'a> = (&'static Spec, SmallVec<[&'a [u8]; 8]>);

/// The database that `COPY … DB db` or `MOVE key db` names, if it is valid.
pub fn named(spec: &Spec, args: &[&[u8]]) -> Option<u8> {
    if spec.names_database { named_database(spec, args) } else { None }
}

/// Rewrites the command of a client in `database` to its internal form. `inside` maps a database
/// number in the arguments to the internal one; `names` is a buffer for the key names.
pub fn within<'a>(
    spec: &'static Spec,
    args: &[&'a [u8]],
    database: u8,
    inside: impl Fn(u8) -> u8,
    names: &'a mut Vec<u8>,
) -> Call<'a> {
    let other = named(spec, args).map(inside);
    let mut positions = KeyPositions::new();
    let keys_show_database = spec.key_positions(args, &mut positions) && !spec.is(flag::SCRIPT);
    names.clear();
    let mut put = |database: u8, name: &[u8]| {
        let start = names.len();
        names.extend_from_slice(prefix(database, name));
        names.extend_from_slice(name);
        start..names.len()
    };
    let mut inside: SmallVec<[_; 8]> = SmallVec::new();
    if !keys_show_database && database > 0 {
        inside.push((0, put(database, args[0])));
    }
    for at in positions.into_iter().filter(|at| *at < args.len()) {
        let of = if at == 2 { other.unwrap_or(database) } else { database };
        inside.push((at, put(of, args[at])));
    }
    // The destination key replaces MOVE's database number.
    let moves = other.filter(|_| spec.name == MOVE.name);
    if let Some(other) = moves {
        inside.push((2, put(other, args[1])));
    }
    let names: &'a [u8] = names;
    let mut args: SmallVec<[&'a [u8]; 8]> = SmallVec::from_slice(args);
    for (at, name) in inside {
        args[at] = &names[name];
    }
    if moves.is_none() {
        return (spec, args);
    }
    args[0] = MOVE_TO.name.as_bytes();
    (&MOVE_TO, args)
}

/// Rewrites an internal command back to the client's key names.
pub fn without<'a>(spec: &'static Spec, args: &[&'a [u8]]) -> Call<'a> {
    let mut positions = KeyPositions::new();
    spec.key_positions(args, &mut positions);
    positions.push(0);
    let mut args: SmallVec<[&'a [u8]; 8]> = SmallVec::from_slice(args);
    for at in positions {
        if let Some(arg) = args.get_mut(at) {
            *arg = name(arg);
        }
    }
    (if spec.name == MOVE_TO.name { &MOVE } else { spec }, args)
}

/// If this is a rewritten `MOVE key db`, returns MOVE's spec and the source and destination keys.
pub fn moved<'a>(spec: &Spec, args: &[&'a [u8]]) -> Option<(&'static Spec, [&'a [u8]; 2])> {
    (spec.name == MOVE_TO.name).then(|| (&MOVE, [args[1], args[2]]))
}

#[cfg(test)]
mod tests {
    use crate::testing::{Harness, examples};

    /// Detects database prefixes that leak into replies, and commands that read the wrong database.
    #[test]
    fn every_command_replies_in_any_database_as_in_database_0() {
        for script in examples::all().iter().flat_map(|entry| &entry.calls) {
            let mut both = [0, 9].map(Harness::in_database);
            for line in examples::setup().chain(examples::commands(script)).chain(["DBSIZE"]) {
                // MOVE depends on the current database, and the prefix takes memory.
                let may_differ = matches!(line, "MOVE s 0" | "MOVE s 9" | "MEMORY USAGE s");
                let [want, got] = both.each_mut().map(|it| examples::run(it, line));
                assert!(may_differ || want == got, "{line}: {got} instead of {want}");
                assert!(!got.contains("\0db"), "{line}: {got}");
            }
        }
    }

    #[test]
    fn databases_are_isolated() {
        let mut h = Harness::in_database(0);
        h.check("SET k zero", "+OK|");
        h.database = 3;
        h.check("GET k", "$-1|");
        h.check("MSET k three l 3", "+OK|");
        h.check("MOVE k 0", ":0|");
        h.check("MOVE l 0", ":1|");
        h.check("DBSIZE", ":1|");
        h.check("COPY k k DB 0", ":0|");
        h.check("COPY k k DB 0 REPLACE", ":1|");
        h.check("COPY k k DB 3", "-ERR source and destination objects are the same|");
        h.check("FLUSHDB", "+OK|");
        h.database = 0;
        h.check("MGET k l", "*2|$5|three|$1|3|");
        h.check("DBSIZE", ":2|");
        h.check("MOVE k 15", ":1|");
        h.check("FLUSHALL", "+OK|");
        h.database = 15;
        h.check("DBSIZE", ":0|");
    }
}
