//! Programs recognise some errors by their words (`quorate_resp::ErrorKind`).

use quorate_resp::ErrorKind;
use std::path::Path;

#[test]
fn every_kind_of_error_is_still_sent_with_its_words() {
    let mut files = Vec::new();
    for sender in [
        "base",
        "byzantine",
        "cluster",
        "data",
        "node",
        "node-admin",
        "node-context",
        "node-control",
        "node-executor",
        "node-replica",
        "node-router",
        "node-session",
        "protocol",
        "server",
    ] {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(sender).join("src");
        files.extend(super::documents::files(&dir, ".rs"));
    }
    files.retain(|path| !path.iter().any(|it| it == "testing" || it == "tests.rs"));
    let text = String::from_iter(files.iter().map(|it| std::fs::read_to_string(it).unwrap()));
    for (kind, prefix) in ErrorKind::PREFIXES {
        assert!(text.contains(prefix), "no error begins with '{prefix}', so none is {kind:?}");
    }
    for (kind, _, words) in ErrorKind::TEMPLATES {
        assert!(text.contains(words), "no error contains '{words}', so none is {kind:?}");
    }
}
