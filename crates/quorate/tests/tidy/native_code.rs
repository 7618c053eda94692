//! `docs/dependencies.md` lists every package that contains C or assembly, with its version. No
//! advisory reports vulnerabilities in such code, so each new package or version needs a review.

use std::collections::BTreeSet;
use std::path::Path;

/// Build helpers that compile or locate native code.
const BUILDERS: [&str; 4] = ["bindgen", "cc", "cmake", "pkg-config"];

#[derive(serde::Deserialize)]
struct Lock {
    package: Vec<Package>,
}

#[derive(serde::Deserialize)]
struct Package {
    name: String,
    version: String,
    /// Names, with a version where there are several.
    #[serde(default)]
    dependencies: Vec<String>,
}

fn read(path: &str) -> String {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    std::fs::read_to_string(root.join(path)).expect("a file of the repository")
}

#[test]
fn the_documentation_names_all_native_code() {
    let lock: Lock = toml::from_str(&read("Cargo.lock")).expect("a lock file");
    let builds =
        |dependency: &String| BUILDERS.contains(&dependency.split(' ').next().unwrap_or_default());
    let native = lock.package.iter().filter(|package| package.dependencies.iter().any(builds));
    let locked: BTreeSet<String> =
        native.map(|package| format!("`{}` {}", package.name, package.version)).collect();

    let docs = read("docs/dependencies.md");
    let (_, section) = docs.split_once("\n## C and assembly\n").expect("a section about them");
    let rows = section.lines().skip_while(|line| !line.starts_with("|---")).skip(1);
    let named: BTreeSet<String> = rows
        .take_while(|line| line.starts_with('|'))
        .filter_map(|line| Some(line.split('|').nth(1)?.trim().to_owned()))
        .collect();
    assert_eq!(named, locked, "named in docs/dependencies.md, and in Cargo.lock");
}
