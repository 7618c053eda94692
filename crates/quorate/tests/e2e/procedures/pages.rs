//! Code blocks of the manual.

use std::path::{Path, PathBuf};

/// A fenced code block.
#[derive(Clone, Debug)]
pub(crate) struct Block {
    pub(crate) language: String,
    /// The heading that it stands below.
    pub(crate) heading: String,
    pub(crate) text: String,
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// The pages of the manual, named as from the top of the repository.
pub(crate) fn pages() -> Vec<String> {
    let entries = std::fs::read_dir(root().join("docs")).expect("the manual is there");
    let names = entries.map(|entry| entry.expect("a readable directory").file_name());
    let names = names.map(|name| name.to_string_lossy().into_owned());
    let pages = names.filter(|name| name.ends_with(".md")).map(|name| format!("docs/{name}"));
    pages.chain(["README.md".to_owned()]).collect()
}

pub(crate) fn text(page: &str) -> String {
    std::fs::read_to_string(root().join(page)).unwrap_or_else(|e| panic!("{page}: {e}"))
}

/// The code blocks of a page.
pub(crate) fn blocks(page: &str) -> Vec<Block> {
    let text = text(page);
    let (mut blocks, mut heading) = (Vec::new(), String::new());
    let mut open: Option<(usize, Block)> = None;
    for line in text.lines() {
        let indent = line.len() - line.trim_start().len();
        match (&mut open, line.trim_start().strip_prefix("```")) {
            (Some(_), Some(_)) => blocks.extend(open.take().map(|(_, block)| block)),
            (Some((indent, block)), None) => {
                block.text.push_str(line.get(*indent..).unwrap_or_default());
                block.text.push('\n');
            }
            (None, Some(language)) => {
                let (language, heading) = (language.to_owned(), heading.clone());
                open = Some((indent, Block { language, heading, text: String::new() }));
            }
            (None, None) if line.starts_with('#') => {
                line.trim_start_matches('#').trim().clone_into(&mut heading);
            }
            (None, None) => {}
        }
    }
    blocks
}

/// The code in a language below a heading.
pub(crate) fn code(page: &str, heading: &str, language: &str) -> String {
    let blocks = blocks(page).into_iter();
    let texts = blocks.filter(|b| b.heading == heading && b.language == language).map(|b| b.text);
    let text: String = texts.collect();
    assert!(!text.is_empty(), "{page} has no {language} below '{heading}'");
    text
}

/// The commands below a heading, in their order, without their comments.
pub(crate) fn commands(page: &str, heading: &str) -> Vec<String> {
    let text = code(page, heading, "sh").replace("\\\n", " ");
    let mut commands: Vec<String> = Vec::new();
    for line in text.lines() {
        match commands.last_mut().filter(|last| last.matches('"').count() % 2 == 1) {
            // A text goes on.
            Some(last) => last.extend(["\n", line]),
            None => commands.push(line.split(" # ").next().unwrap_or_default().trim().to_owned()),
        }
    }
    commands.retain(|command| !command.is_empty());
    commands
}
