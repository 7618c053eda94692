//! The timeouts of blocking commands, and whether a resend is safe.

use crate::command::{Spec, Timeout, Wait};
use crate::commands::stream::stream_ids;
use crate::commands::stream::{block_option, waits_from_end};
use crate::parse;
use quorate_base::Millis;

/// The position and unit of a timeout argument.
enum Place {
    /// In seconds.
    Seconds(usize),
    /// In milliseconds.
    Ms(usize),
}

fn find(spec: &Spec, args: &[&[u8]]) -> Option<Place> {
    match spec.wait? {
        Wait::ToTake(_, Timeout::First) => Some(Place::Seconds(1)),
        Wait::ToTake(_, Timeout::Last) | Wait::ToMove => Some(Place::Seconds(args.len() - 1)),
        Wait::ToRead => block_option(args).map(Place::Ms),
    }
}

/// Returns the timeout of a call that may block; 0 blocks indefinitely. `None` for other calls, and
/// for an invalid timeout.
pub fn of(spec: &Spec, args: &[&[u8]]) -> Option<Millis> {
    match find(spec, args)? {
        Place::Seconds(at) => parse::timeout_seconds(args[at]).ok(),
        Place::Ms(at) => u64::try_from(parse::integer(args[at])?).ok(),
    }
}

/// Returns the position of the timeout and its remainder after `waited`; `None` without a finite
/// timeout. The remainder is at least 1 ms, because 0 blocks indefinitely.
pub fn left(spec: &Spec, args: &[&[u8]], waited: Millis) -> Option<(usize, Vec<u8>)> {
    let ms = of(spec, args).filter(|ms| *ms > 0)?.saturating_sub(waited).max(1);
    Some(match find(spec, args)? {
        Place::Seconds(at) => (at, format!("{}.{:03}", ms / 1_000, ms % 1_000).into_bytes()),
        Place::Ms(at) => (at, ms.to_string().into_bytes()),
    })
}

/// Returns whether this is a stream read with the BLOCK option.
pub fn has_block_option(spec: &Spec, args: &[&[u8]]) -> bool {
    spec.wait == Some(Wait::ToRead) && block_option(args).is_some()
}

/// Returns whether a command waits for entries added after it began. A resend would miss those
/// added in between.
pub fn is_from_now(spec: &Spec, args: &[&[u8]]) -> bool {
    spec.wait == Some(Wait::ToRead) && waits_from_end(args)
}

/// Returns the ids of a blocked `XREAD`, separated by spaces. `None` for other commands.
pub fn position(spec: &Spec, args: &[&[u8]]) -> Option<Vec<u8>> {
    (spec.wait == Some(Wait::ToRead))
        .then(|| stream_ids(args).join(&b' '))
        .filter(|it| !it.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::all;
    use crate::testing::examples;

    fn shorten(line: &str) -> Option<String> {
        let mut args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let spec = all().find(|spec| parse::is_word(args[0], spec.name)).unwrap();
        let (at, timeout) = left(spec, &args, 1_500)?;
        args[at] = &timeout;
        Some(String::from_utf8(args.join(&b' ')).unwrap())
    }

    #[test]
    fn every_command_that_waits_can_wait_for_what_is_left() {
        for (line, expected) in examples::all().iter().flat_map(|entry| &entry.timeouts) {
            assert_eq!(shorten(line).as_deref(), Some(*expected));
        }
    }

    #[test]
    fn only_what_reads_from_the_end_of_a_stream_depends_on_when_it_began() {
        for (line, expected) in [
            ("xread block 0 streams a b 1 $", true),
            ("xread count 1 block 0 streams a $", true),
            ("xread streams a $", false),
            ("xread block 0 streams $ 1", false),
            ("xreadgroup group $ $ block 0 streams a >", false),
            ("blpop $ 0", false),
        ] {
            let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            let spec = all().find(|spec| spec.name.as_bytes() == args[0]).unwrap();
            assert_eq!(is_from_now(spec, &args), expected, "{line}");
        }
    }

    #[test]
    fn what_waits_for_ever_or_not_at_all_stays_as_it_is() {
        for line in ["blpop a 0", "blpop a soon", "blpop a -1", "get a", "xread streams a 1"] {
            assert_eq!(shorten(line), None, "{line}");
        }
        assert_eq!(shorten("xread block 0 streams a 1"), None);
    }
}
