//! The EVAL, FCALL, SCRIPT and FUNCTION commands.

use crate::commands::ask::ask;
use crate::commands::{ServerSpec, command, container, run_sub};
use crate::layers::WorkerState;
use quorate_cluster::libraries::{Change, Policy};
use quorate_data::Spec;
use quorate_data::command::{Trait, flag};
use quorate_data::parse::{glob, is_word};
use quorate_node_executor::script::learn_script;
use quorate_node_session::conn::Conn;
use quorate_node_session::definitions::{change_functions, load_library, restore_libraries};
use quorate_protocol::message::Question;

/// The management commands.
pub(crate) const SERVER_COMMANDS: &[ServerSpec] = &[FUNCTION, SCRIPT];

pub(crate) const FUNCTION: ServerSpec =
    container("function", FUNCTION_SUBS, |worker, conn, args| {
        run_sub(worker, conn, &FUNCTION, args);
    })
    .doc("", "Manages function libraries.");

pub(crate) const SCRIPT: ServerSpec =
    container("script", SUBS, |worker, conn, args| run_sub(worker, conn, &SCRIPT, args))
        .doc("", "Manages the script cache.");

const CHANGES: u32 = flag::WRITE | flag::NOSCRIPT;

/// The subcommands of FUNCTION.
const FUNCTION_SUBS: &[ServerSpec] = &[
    FUNCTION_DELETE,
    FUNCTION_DUMP,
    FUNCTION_FLUSH,
    Spec::help(help_functions),
    FUNCTION_KILL,
    FUNCTION_LIST,
    FUNCTION_LOAD,
    FUNCTION_RESTORE,
    FUNCTION_STATS,
];

/// The subcommands of SCRIPT.
const SUBS: &[ServerSpec] = &[DEBUG, EXISTS, FLUSH, Spec::help(help), KILL, LOAD];

const LOAD: ServerSpec = command("load", 3, flag::NOSCRIPT | flag::STALE, load)
    .marked(Trait::LoadsScript)
    .doc("script", "Caches a script without running it.");

fn load(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    match learn_script(worker, args[2]) {
        Ok(_) => ask(worker, conn, &Question::KeepScript(args[2].to_vec())),
        Err(error) => conn.error(&error.to_string()),
    }
}

const EXISTS: ServerSpec = command("exists", -3, flag::NOSCRIPT, exists)
    .doc("sha1...", "Checks whether scripts are cached.");

fn exists(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    let known: Vec<bool> = args[2..]
        .iter()
        .map(|sha| worker.executor.scripts.has(&String::from_utf8_lossy(sha).to_ascii_lowercase()))
        .collect();
    let mut reply = conn.reply();
    reply.array(known.len());
    known.into_iter().for_each(|known| reply.int(i64::from(known)));
}

const FLUSH: ServerSpec =
    command("flush", -2, flag::NOSCRIPT, flush).doc("[ASYNC|SYNC]", "Empties the script cache.");

fn flush(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    let valid = match args {
        [_, _] => true,
        [_, _, mode] => is_word(mode, "sync") || is_word(mode, "async"),
        _ => false,
    };
    if !valid {
        return conn.error("ERR SCRIPT FLUSH only support SYNC|ASYNC option");
    }
    ask(worker, conn, &Question::FlushScripts);
}

const FUNCTION_KILL: ServerSpec =
    command("kill", 2, flag::NOSCRIPT | flag::ALLOW_BUSY, kill).doc("", "Always replies NOTBUSY.");

const KILL: ServerSpec =
    command("kill", 2, flag::NOSCRIPT | flag::ALLOW_BUSY, kill).doc("", "Always replies NOTBUSY.");

/// No script is ever running while this worker executes another command.
fn kill(_: &mut WorkerState, conn: &mut Conn, _: &[&[u8]]) {
    conn.error("NOTBUSY No scripts in execution right now.");
}

const DEBUG: ServerSpec = command("debug", 3, flag::NOSCRIPT, debug)
    .doc("YES|SYNC|NO", "Not supported: there is no script debugger.");

fn debug(_: &mut WorkerState, conn: &mut Conn, _: &[&[u8]]) {
    conn.error("ERR Scripts cannot be debugged on this server: try them on a Redis server");
}

fn help(_: &mut WorkerState, conn: &mut Conn, _: &[&[u8]]) {
    crate::commands::help(
        &mut conn.reply(),
        "SCRIPT",
        &[
            ("DEBUG (YES|SYNC|NO)", "Not supported: there is no script debugger."),
            ("EXISTS <sha1> [<sha1> ...]", "Check whether scripts are cached."),
            ("FLUSH [ASYNC|SYNC]", "Empty this node's script cache."),
            ("KILL", "Always reply NOTBUSY: long scripts are aborted automatically."),
            ("LOAD <script>", "Cache a script without running it."),
        ],
    );
}

// --- functions -------------------------------------------------------------------------------

const FUNCTION_LOAD: ServerSpec = command("load", -3, CHANGES | flag::DENYOOM, load_functions)
    .marked(Trait::ChangesDefinitions)
    .doc("[REPLACE] code", "Loads a library.");

/// `FUNCTION LOAD [REPLACE] code`.
fn load_functions(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    let (code, options) = args[2..].split_last().expect("the arity asks for it");
    match options.iter().find(|option| !is_word(option, "replace")) {
        Some(option) => {
            let option = String::from_utf8_lossy(option).into_owned();
            conn.error(&format!("ERR Unknown option given: {option}"));
        }
        None => load_library(worker, conn, code, !options.is_empty()),
    }
}

const FUNCTION_DELETE: ServerSpec = command("delete", 3, CHANGES, delete)
    .marked(Trait::ChangesDefinitions)
    .doc("library", "Deletes a library.");

/// `FUNCTION DELETE library`.
fn delete(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    change_functions(worker, conn, Change::Delete(args[2].to_vec()));
}

const FUNCTION_FLUSH: ServerSpec = command("flush", -2, CHANGES, flush_functions)
    .marked(Trait::ChangesDefinitions)
    .doc("[ASYNC|SYNC]", "Deletes all libraries.");

/// `FUNCTION FLUSH [ASYNC|SYNC]`.
fn flush_functions(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    match &args[2..] {
        [] => change_functions(worker, conn, Change::Flush),
        [mode] if is_word(mode, "sync") || is_word(mode, "async") => {
            change_functions(worker, conn, Change::Flush);
        }
        [_, _, ..] => conn.error(&crate::commands::wrong_subcommand("FUNCTION", args[1])),
        _ => conn.error("ERR FUNCTION FLUSH only supports SYNC|ASYNC option"),
    }
}

const FUNCTION_LIST: ServerSpec = command("list", -2, flag::NOSCRIPT, list)
    .doc("[LIBRARYNAME pattern] [WITHCODE]", "Shows libraries and their functions.");

/// `FUNCTION LIST [LIBRARYNAME pattern] [WITHCODE]`.
fn list(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    let (mut pattern, mut with_code) = (None, false);
    let mut rest = &args[2..];
    while let [option, more @ ..] = rest {
        rest = more;
        if is_word(option, "withcode") && !with_code {
            with_code = true;
        } else if is_word(option, "libraryname") && pattern.is_none() {
            let [given, more @ ..] = more else {
                return conn.error("ERR library name argument was not given");
            };
            (pattern, rest) = (Some(given.to_ascii_lowercase()), more);
        } else {
            let option = String::from_utf8_lossy(option).into_owned();
            return conn.error(&format!("ERR Unknown argument {option}"));
        }
    }
    let libraries = worker.cx.functions.known.definitions.libraries.0.iter();
    let fits = |name: &[u8]| {
        pattern.as_ref().is_none_or(|pattern| glob(pattern, &name.to_ascii_lowercase()))
    };
    let libraries: Vec<_> = libraries.filter(|(name, _)| fits(name)).collect();
    let mut reply = conn.reply();
    reply.array(libraries.len());
    for (name, library) in libraries {
        reply.map(3 + usize::from(with_code));
        reply.bulk(b"library_name");
        reply.bulk(name);
        reply.bulk(b"engine");
        reply.bulk(b"LUA");
        reply.bulk(b"functions");
        reply.array(library.functions.len());
        for function in &library.functions {
            reply.map(3);
            reply.bulk(b"name");
            reply.bulk(&function.name);
            reply.bulk(b"description");
            match &function.description {
                Some(text) => reply.bulk(text),
                None => reply.null(),
            }
            reply.bulk(b"flags");
            reply.set(function.flags.names().count());
            function.flags.names().for_each(|flag| reply.simple(flag));
        }
        if with_code {
            reply.bulk(b"library_code");
            reply.bulk(&library.code);
        }
    }
}

const FUNCTION_STATS: ServerSpec = command("stats", 2, flag::NOSCRIPT | flag::ALLOW_BUSY, stats)
    .doc("", "Counts libraries and functions.");

/// No function is ever running when another command executes.
fn stats(worker: &mut WorkerState, conn: &mut Conn, _: &[&[u8]]) {
    let libraries = &worker.cx.functions.known.definitions.libraries.0;
    let functions: usize = libraries.values().map(|library| library.functions.len()).sum();
    let mut reply = conn.reply();
    reply.map(2);
    reply.bulk(b"running_script");
    reply.null();
    reply.bulk(b"engines");
    reply.map(1);
    reply.bulk(b"LUA");
    reply.map(2);
    reply.bulk(b"libraries_count");
    reply.int(libraries.len() as i64);
    reply.bulk(b"functions_count");
    reply.int(functions as i64);
}

const FUNCTION_DUMP: ServerSpec = command("dump", 2, flag::NOSCRIPT, dump)
    .doc("", "Serializes all libraries for FUNCTION RESTORE.");

fn dump(worker: &mut WorkerState, conn: &mut Conn, _: &[&[u8]]) {
    let codes =
        worker.cx.functions.known.definitions.libraries.0.values().map(|library| &library.code[..]);
    conn.reply().bulk(&quorate_data::commands::dump_libraries(codes));
}

const FUNCTION_RESTORE: ServerSpec = command("restore", -3, CHANGES | flag::DENYOOM, restore)
    .marked(Trait::ChangesDefinitions)
    .doc("payload [FLUSH|APPEND|REPLACE]", "Loads libraries from a FUNCTION DUMP payload.");

/// `FUNCTION RESTORE payload [FLUSH|APPEND|REPLACE]`.
fn restore(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    let policy = match &args[3..] {
        [] => Policy::Append,
        [word] if is_word(word, "append") => Policy::Append,
        [word] if is_word(word, "replace") => Policy::Replace,
        [word] if is_word(word, "flush") => Policy::Flush,
        [_] => {
            return conn.error(
                "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
            );
        }
        _ => return conn.error(&crate::commands::wrong_subcommand("FUNCTION", args[1])),
    };
    restore_libraries(worker, conn, args[2], policy);
}

fn help_functions(_: &mut WorkerState, conn: &mut Conn, _: &[&[u8]]) {
    crate::commands::help(
        &mut conn.reply(),
        "FUNCTION",
        &[
            ("DELETE <library>", "Delete a library."),
            ("DUMP", "Serialize all libraries for RESTORE."),
            ("FLUSH [ASYNC|SYNC]", "Delete all libraries."),
            ("KILL", "Always reply NOTBUSY: long functions are aborted automatically."),
            ("LIST [LIBRARYNAME <pattern>] [WITHCODE]", "Show libraries and their functions."),
            ("LOAD [REPLACE] <code>", "Load a library."),
            ("RESTORE <payload> [FLUSH|APPEND|REPLACE]", "Load libraries from a DUMP payload."),
            ("STATS", "Count libraries and functions."),
        ],
    );
}
