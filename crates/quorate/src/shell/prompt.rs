//! The interactive shell: line editing, history, completion and help.

use super::client::{Client, name_of};
use quorate_base::text::printable;
use quorate_client::output;
use quorate_resp::split_words;
use rustyline::error::ReadlineError;
use rustyline::history::FileHistory;
use rustyline::{CompletionType, Config, Context, Editor};
use serde_json::Value;

const HISTORY_LINES: usize = 1_000;

const HELP: &str = "Type a Redis command, `help COMMAND`, `clear` or `quit`. Tab completes, and Ctrl-R searches the history.";

pub(super) fn run(client: &mut Client) -> Result<(), String> {
    let failed = |error: ReadlineError| format!("cannot use the terminal: {error}");
    let config = Config::builder()
        .completion_type(CompletionType::List)
        .max_history_size(HISTORY_LINES)
        .map_err(failed)?;
    let mut editor =
        Editor::<Commands, FileHistory>::with_config(config.build()).map_err(failed)?;
    // The shell works without a history file, as in a read-only container.
    let history = std::env::home_dir().map(|home| home.join(".quorate_history"));
    history.iter().for_each(|path| drop(editor.load_history(path)));
    client.catch_interrupts().map_err(|error| failed(error.into()))?;
    if let Err(why) = client.connect() {
        output::fail(&why);
    }
    loop {
        if editor.helper().is_none() && client.is_connected() {
            let names = client.ask(&["COMMAND", "LIST"]).unwrap_or_default();
            editor.set_helper(Some(Commands(serde_json::from_value(names).unwrap_or_default())));
        }
        let input = match editor.readline(&client.prompt()) {
            Err(ReadlineError::Interrupted) => continue,
            Err(ReadlineError::Eof) => return Ok(()),
            input => input.map_err(failed)?,
        };
        // Pasted text has several lines.
        for line in input.split(['\r', '\n']) {
            let Some(words) = split_words(line.as_bytes()) else {
                output::fail("unbalanced quotes");
                break;
            };
            if !has_secret(&words) && editor.add_history_entry(line).map_err(failed)? {
                history.iter().for_each(|path| drop(editor.append_history(path)));
            }
            let result = match &*name_of(&words) {
                "quit" | "exit" => return Ok(()),
                "clear" => editor.clear_screen().map_err(failed),
                "help" | "?" => help(client, &words[1..]),
                _ => client.execute(&words),
            };
            if let Err(why) = result {
                output::fail(&why);
                break;
            }
        }
    }
}

fn has_secret(words: &[Vec<u8>]) -> bool {
    let words = Vec::from_iter(words.iter().map(|it| String::from_utf8_lossy(it).to_lowercase()));
    let words = Vec::from_iter(words.iter().map(String::as_str));
    // A pasted command line has it in an option, a variable or a URL.
    let is_pasted = |word: &&str| {
        *word == "-a"
            || word.starts_with('-') && word.contains("pass")
            || word.contains("password=")
            || word.contains("auth=")
            || word.contains("://") && word.contains('@')
    };
    // A pasted prompt, or redis-cli's repeat count, can precede the command.
    let is_prefix = |word: &str| word.ends_with('>') || word.parse::<u64>().is_ok();
    let mut starts = (0..words.len().min(4)).filter(|at| *at == 0 || is_prefix(words[at - 1]));
    words.iter().any(is_pasted)
        || starts.any(|at| {
            matches!(
                words[at..],
                ["auth" | "hello" | "migrate" | "replicaof" | "slaveof", _, ..]
                    | ["acl", "setuser", ..]
                    | ["config" | "sentinel", "set", ..]
            )
        })
}

fn help(client: &Client, topic: &[Vec<u8>]) -> Result<(), String> {
    let name = name_of(&[topic.join(&b'|')]);
    if name.is_empty() {
        println!("{HELP}");
        return Ok(());
    }
    let docs = &client.ask(&["COMMAND", "DOCS", &name])?[&name];
    if docs.is_null() {
        return Err(format!("there is no command '{}'", name.replace('|', " ")));
    }
    for (name, docs) in
        [(&name, docs)].into_iter().chain(docs["subcommands"].as_object().into_iter().flatten())
    {
        let usage = format!("{} {}", name.replace('|', " ").to_uppercase(), syntax(docs, " "));
        println!(
            "{}\n    {}",
            printable(&usage),
            printable(docs["summary"].as_str().unwrap_or_default())
        );
    }
    Ok(())
}

/// Formats the arguments of a command, or of a group of arguments.
fn syntax(docs: &Value, separator: &str) -> String {
    let one = |argument: &Value| {
        let has =
            |flag| argument["flags"].as_array().is_some_and(|it| it.iter().any(|it| it == flag));
        let value = match argument["type"].as_str() {
            Some("pure-token") => String::new(),
            Some("oneof") => syntax(argument, "|"),
            Some("block") => syntax(argument, " "),
            _ => argument["name"].as_str().unwrap_or_default().into(),
        };
        let text = format!("{} {value}", argument["token"].as_str().unwrap_or_default());
        let text = text.trim().to_owned() + if has("multiple") { " ..." } else { "" };
        if has("optional") { format!("[{text}]") } else { text }
    };
    Vec::from_iter(docs["arguments"].as_array().into_iter().flatten().map(one)).join(separator)
}

/// The node's commands, with subcommands as `config|get`.
struct Commands(Vec<String>);

impl rustyline::completion::Completer for Commands {
    type Candidate = String;

    fn complete(
        &self,
        line: &str,
        at: usize,
        _: &Context<'_>,
    ) -> rustyline::Result<(usize, Vec<String>)> {
        let start = line[..at].rfind(' ').map_or(0, |space| space + 1);
        let parents =
            String::from_iter(line[..start].split_whitespace().map(|it| it.to_lowercase() + "|"));
        let (parents, typed) =
            (parents.trim_start_matches("help|"), line[start..at].to_lowercase());
        let names = self.0.iter().filter_map(|name| name.strip_prefix(parents));
        let is_upper = line.starts_with(char::is_uppercase);
        let mut names = Vec::from_iter(
            names
                .filter(|it| it.starts_with(&typed) && !it.contains('|'))
                .map(|it| if is_upper { it.to_uppercase() } else { it.into() })
                .map(|it| printable(&it) + " "),
        );
        names.sort_unstable();
        Ok((start, names))
    }
}

impl rustyline::hint::Hinter for Commands {
    type Hint = String;
}
impl rustyline::highlight::Highlighter for Commands {}
impl rustyline::validate::Validator for Commands {}
impl rustyline::Helper for Commands {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lines_with_passwords_stay_out_of_the_history() {
        let is_omitted = |line: &str| has_secret(&split_words(line.as_bytes()).unwrap());
        for line in [
            "AUTH s",
            "127.0.0.1:6379> auth s",
            "not connected> auth s>",
            "2 acl setuser u >s",
            "sudo /usr/bin/redis-cli -a s ping",
            "quorate serve --requirepass s",
            "QUORATE_PASSWORD=s quorate cli",
            "REDISCLI_AUTH=s redis-cli",
            "connect redis://u:s@host",
        ] {
            assert!(is_omitted(line), "{line}");
        }
        for line in ["", "QUORATE STATUS", "hget auth x", "lrange l 0 -1", "set u https://host"] {
            assert!(!is_omitted(line), "{line}");
        }
    }
}
