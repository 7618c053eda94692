//! The two test tiers stay separate, and no test passes by skipping itself.

use crate::documents::{files, read, root};

/// Each links its crate and all below it, which the first tier pays for.
const TEST_BINARIES_MAX: usize = 8;

#[test]
fn there_are_few_test_binaries() {
    let crates = root().join("crates");
    let is_binary = |path: &std::path::PathBuf| {
        let parts: Vec<_> = path.strip_prefix(&crates).expect("it is below").iter().collect();
        match parts[..] {
            [_, tests, _] => tests == "tests",
            [_, tests, _, main] => tests == "tests" && main == "main.rs",
            _ => false,
        }
    };
    let binaries: Vec<_> = files(&crates, ".rs").into_iter().filter(is_binary).collect();
    assert!((1..=TEST_BINARIES_MAX).contains(&binaries.len()), "{binaries:#?}");
}

#[test]
fn an_ignored_test_says_why_and_none_reports_a_skip() {
    let sources =
        [".rs", ".py", ".js"].into_iter().flat_map(|end| files(&root().join("crates"), end));
    let mut wrong = Vec::new();
    for path in sources.filter(|path| !path.ends_with("tidy/tiers.rs")) {
        for line in read(&path).lines().map(str::trim) {
            let reason = line.strip_prefix("#[ignore");
            let is_unexplained =
                reason.is_some_and(|it| it != r#" = "long"]"# && !it.starts_with(r#" = "needs "#));
            if is_unexplained || line.to_lowercase().contains(r#""skipped"#) {
                wrong.push(format!("{}: {line}", path.display()));
            }
        }
    }
    assert!(wrong.is_empty(), "see \"Tests\" in CONTRIBUTING.md:\n{}", wrong.join("\n"));
}
