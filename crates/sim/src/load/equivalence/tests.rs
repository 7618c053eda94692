use super::compare::Comparer;
use super::differences::DIFFERENCES;
use super::generator::{Call, Context, Generator};
use super::reference::Reference;
use super::table::{EXCLUDED, members};
use crate::load::wire::command;
use quorate_base::Prng;
use quorate_resp::Value;
use std::collections::BTreeSet;

/// These fail on every node of the load: there is no file, running script or debugger.
const ALWAYS_FAIL: [&str; 6] =
    ["acl|load", "acl|save", "config|rewrite", "function|kill", "script|debug", "script|kill"];

/// A command whose placeholders get no fitting values would only ever test its error message.
#[test]
#[ignore = "long"]
fn every_drawn_command_succeeds_sometimes() {
    let (mut reference, mut prng) = (Reference::new(), Prng::new(1));
    let mut generator = Generator::new(&mut reference);
    let mut failing: BTreeSet<String> = generator.names().map(String::from).collect();
    assert!(failing.len() > 250, "{failing:?}");
    let mut conn = reference.connect();
    for step in 1..=100_000 {
        let mut context = Context { prng: &mut prng, reference: &mut reference, client_id: 1 };
        let call = generator.draw(&mut context);
        let replies = reference.execute(conn, &call.args);
        let is_error =
            |reply: &Value| matches!(reply, Value::Error(_)) || reply.is_simple("QUEUED");
        if !replies.first().is_none_or(is_error) {
            failing.remove(&call.name);
        }
        if reference.is_closed(conn) || step % 20 == 0 {
            reference.disconnect(conn);
            conn = reference.connect();
            // A connection of this test is too short to reach `CLIENT CACHING` by chance.
            if step % 40 == 0 {
                reference.execute(conn, &command!["CLIENT", "TRACKING", "ON", "OPTIN"]);
            }
            reference.advance_to(step * 100);
        }
    }
    assert_eq!(failing, ALWAYS_FAIL.map(String::from).into());
}

#[test]
fn every_excluded_command_exists() {
    let mut reference = Reference::new();
    let listed = reference.inspect(0, &command!["COMMAND", "LIST"]);
    for name in EXCLUDED.iter().flat_map(|(names, _)| names.split(' ')) {
        assert!(members(Some(&listed)).contains(&Value::bulk(name)), "{name}");
    }
}

#[test]
fn the_manual_lists_the_allowed_differences() {
    let page = include_str!("../../../../../docs/compatibility.md");
    let (_, rest) = page.split_once("<!-- differences:begin -->\n").unwrap();
    let (listed, _) = rest.split_once("<!-- differences:end -->").unwrap();
    let allowed: String = DIFFERENCES.iter().map(|it| format!("- {}\n", it.text)).collect();
    assert_eq!(listed, allowed);
}

#[test]
fn invariants_allow_only_what_they_name() {
    let matches = |name: &str, actual: &str, expected: &str| {
        let [actual, expected] =
            [actual, expected].map(|it| Value::parse(it.replace('|', "\r\n").as_bytes()).unwrap());
        let call = Call::of(command![name]);
        Comparer { tolerance_ms: 5_000 }.matches(&call, &[], &actual, &expected)
    };
    assert!(!matches("GET", "$1|a|", "$1|b|"));
    assert!(matches("TTL", ":100|", ":104|"));
    assert!(!matches("TTL", ":100|", ":106|") && !matches("TTL", ":-1|", ":1|"));
    assert!(matches("KEYS", "*2|$1|a|$1|b|", "*2|$1|b|$1|a|"));
    assert!(!matches("KEYS", "*1|$1|a|", "*1|$1|b|"));
    assert!(matches("SPOP", "*1|$1|a|", "*1|$1|b|") && !matches("SPOP", "*0|", "*1|$1|b|"));
    assert!(matches("INFO", "$1|a|", "$1|b|") && !matches("INFO", "-ERR|", "$1|b|"));
}
