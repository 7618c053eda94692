//! Scripts in files, each under a line `--- name | keys | arguments`.

use std::path::Path;

pub(crate) struct Case {
    pub(crate) name: String,
    keys: Vec<String>,
    args: Vec<String>,
    pub(crate) code: String,
}

impl Case {
    /// The words of its `EVAL`.
    pub(crate) fn eval(&self) -> Vec<String> {
        let start = ["EVAL".to_owned(), self.code.clone(), self.keys.len().to_string()];
        [&start, &self.keys[..], &self.args].concat()
    }
}

/// Reads a file in `scripts/cases`.
pub(crate) fn read(file: &str) -> Vec<Case> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/e2e/scripts").join(file);
    let text = std::fs::read_to_string(path).expect("the file is there");
    let parts = text.strip_prefix("--- ").expect("it begins with a name").split("\n--- ");
    parts.map(parse).collect()
}

fn parse(part: &str) -> Case {
    let (head, code) = part.split_once('\n').expect("a script follows its name");
    let mut fields = head.split('|');
    let name = fields.next().unwrap_or_default().trim().to_owned();
    let mut words =
        || fields.next().unwrap_or_default().split_whitespace().map(str::to_owned).collect();
    Case { name, keys: words(), args: words(), code: code.to_owned() }
}
