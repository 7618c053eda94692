//! Parses the syntax that the command table gives for a command, and draws arguments that fit it.
//!
//! `[a]` is optional, `(a b)` is a group, `a...` repeats and `a|b` is a choice. A word in lower case is a
//! placeholder; any other word is sent as it stands.

use crate::chance::one;
use quorate_base::Prng;

/// A part of a command's syntax.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Syntax {
    Word(String),
    Sequence(Vec<Syntax>),
    Choice(Vec<Syntax>),
    Optional(Box<Syntax>),
    Repeated(Box<Syntax>),
}

impl Syntax {
    pub(super) fn parse(text: &str) -> Self {
        parse_group(&mut &*text)
    }

    /// Appends the words of one call. Every repetition has `repeats` elements, so that lists which must
    /// be equally long (keys and weights, streams and ids) are.
    pub(super) fn draw<'a>(&'a self, prng: &mut Prng, repeats: usize, words: &mut Vec<&'a str>) {
        match self {
            Self::Word(word) => words.push(word),
            Self::Sequence(parts) => parts.iter().for_each(|part| part.draw(prng, repeats, words)),
            Self::Choice(parts) => {
                parts[prng.below(parts.len() as u64) as usize].draw(prng, repeats, words);
            }
            Self::Optional(part) if one(prng, &[true, false, false]) => {
                part.draw(prng, repeats, words);
            }
            Self::Optional(_) => {}
            Self::Repeated(part) => (0..repeats).for_each(|_| part.draw(prng, repeats, words)),
        }
    }
}

/// Whether a word stands for a value.
pub(super) fn is_placeholder(word: &str) -> bool {
    word.starts_with(|first: char| first.is_ascii_lowercase())
}

/// Parses up to the closing bracket of the current group, or to the end.
fn parse_group(text: &mut &str) -> Syntax {
    let (mut choices, mut parts) = (Vec::new(), Vec::new());
    loop {
        *text = text.trim_start();
        if text.is_empty() || take(text, "]") || take(text, ")") {
            choices.push(Syntax::Sequence(parts));
            return Syntax::Choice(choices);
        } else if take(text, "|") {
            choices.push(Syntax::Sequence(std::mem::take(&mut parts)));
            continue;
        }
        let part = if take(text, "[") {
            Syntax::Optional(Box::new(parse_group(text)))
        } else if take(text, "(") {
            parse_group(text)
        } else {
            parse_words(text)
        };
        parts.push(if take(text, "...") { Syntax::Repeated(Box::new(part)) } else { part });
    }
}

/// Parses `A|B`. In `EX seconds|PX milliseconds` the bar separates whole options, so a keyword after a
/// placeholder is left to the caller.
fn parse_words(text: &mut &str) -> Syntax {
    let mut words = Vec::new();
    loop {
        let end = text.find([' ', '|', ']', ')', '.']).unwrap_or(text.len()).max(1);
        let (word, rest) = text.split_at(end);
        *text = rest;
        words.push(Syntax::Word(word.into()));
        let Some(next) = text.strip_prefix('|') else { return Syntax::Choice(words) };
        if is_placeholder(word) && next.starts_with(|first: char| first.is_ascii_uppercase()) {
            return Syntax::Choice(words);
        }
        *text = next;
    }
}

fn take(text: &mut &str, prefix: &str) -> bool {
    text.strip_prefix(prefix).map(|rest| *text = rest).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn calls(text: &str) -> Vec<String> {
        let (syntax, mut prng) = (Syntax::parse(text), Prng::new(1));
        let call = |_| {
            let mut words = Vec::new();
            syntax.draw(&mut prng, 2, &mut words);
            words.join(" ")
        };
        (0..500).map(call).collect::<BTreeSet<_>>().into_iter().collect()
    }

    #[test]
    fn every_form_of_a_syntax_is_drawn() {
        assert_eq!(calls("key [EX seconds|KEEPTTL]"), ["key", "key EX seconds", "key KEEPTTL"]);
        assert_eq!(calls("MIN|MAX *|id"), ["MAX *", "MAX id", "MIN *", "MIN id"]);
        assert_eq!(calls("[(GET pattern)]..."), ["", "GET pattern", "GET pattern GET pattern"]);
        assert_eq!(calls("(field value)..."), ["field value field value"]);
        assert_eq!(calls(""), [""]);
    }
}
