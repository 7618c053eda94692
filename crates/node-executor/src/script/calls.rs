//! A forwarded call of a script or function, which carries its caller's user and version of the definitions.

use crate::host::HasExecutor;
use crate::script::learn_script;
use crate::script::specs::name_since;
use quorate_cluster::definitions::{Numbers, Version};
use quorate_cluster::libraries::Function;
use quorate_data::command::{Trait, flag};
use quorate_data::{Error, Spec, database};
use quorate_node_context::command::{Command, SINCE};
use quorate_node_context::context::Context;
use quorate_node_context::rights::Rights;
use quorate_node_context::stack::Stack;
use quorate_protocol::peer::message::Body;
use quorate_protocol::request::Args;
use quorate_script::{Limits, Registered};
use std::sync::Arc;

pub(crate) fn show_version(version: Version) -> String {
    format!("{}-{}", version.0, version.1)
}

/// The first argument of an internal call: `source-number[:databases][ user]`.
pub(crate) struct Since<'a> {
    /// The sender's version of functions and users.
    version: Version,
    /// The sender's database numbering.
    numbers: Option<Numbers>,
    /// The calling user, if restricted.
    user: Option<&'a [u8]>,
}

impl<'a> Since<'a> {
    fn parse(text: &'a [u8]) -> Option<Self> {
        let end = text.iter().position(|byte| *byte == b' ');
        let (known, user) = text.split_at(end.unwrap_or(text.len()));
        let known = std::str::from_utf8(known).ok()?;
        let (version, numbers) = known.split_once(':').unwrap_or((known, ""));
        let (source, number) = version.split_once('-')?;
        let version = (source.parse().ok()?, number.parse().ok()?);
        Some(Self { version, numbers: Numbers::parse(numbers), user: user.get(1..) })
    }
}

/// The restricted user that a call names, if it has left its client's worker.
pub fn user_of_call(args: &Args) -> Option<Vec<u8>> {
    let has_since = args.first().ends_with(SINCE.as_bytes());
    let since = has_since.then(|| Since::parse(args.slices()[1])).flatten()?;
    since.user.map(<[u8]>::to_vec)
}

/// Whether a request needs newer definitions than this worker has.
pub fn lags_behind(cx: &Context, body: &Body) -> bool {
    body.commands().iter().any(|args| lacks_functions(cx, args))
}

/// Whether a command needs newer definitions than this worker has.
pub fn lacks_functions(cx: &Context, args: &Args) -> bool {
    args.first().ends_with(SINCE.as_bytes())
        && Since::parse(args.slices()[1])
            .is_some_and(|since| since.version > cx.functions.known.version)
}

/// Formats the [`Since`] argument of a forwarded call.
pub fn since(cx: &Context, version: Version) -> String {
    let mut since = show_version(version);
    if cx.topology.is_dynamic() {
        since = since + ":" + &cx.databases.numbers.show();
    }
    since
}

/// Returns the caller's database numbering, which may differ from this node's.
pub(crate) fn numbers_of_caller(cx: &Context, spec: &Spec, args: &[&[u8]]) -> Numbers {
    let since = spec.is(flag::INTERNAL).then(|| Since::parse(args[1])).flatten();
    since.and_then(|since| since.numbers).unwrap_or(cx.databases.numbers)
}

/// Returns the calling user's permissions; `None` if unrestricted.
pub(crate) fn rights_of_caller(
    cx: &mut Context,
    spec: &Spec,
    args: &[&[u8]],
) -> Result<Option<Arc<Rights>>, Error> {
    let since = spec.is(flag::INTERNAL).then(|| Since::parse(args[1])).flatten();
    let Some(name) = since.and_then(|since| since.user) else { return Ok(None) };
    let user = cx.functions.known.definitions.users.get(name).cloned();
    let user = user.ok_or(Error::text("ERR The user who called the script has been deleted"))?;
    Ok(Some(cx.functions.rights_of(&cx.commands, &user)))
}

/// Caches the script of a restricted user's queued `EVAL` or `SCRIPT LOAD`, because a later `EVALSHA`
/// of the transaction is rewritten when it is queued.
pub fn learn_queued_script(worker: &mut Stack<impl HasExecutor>, command: Command, args: &[&[u8]]) {
    let is_eval =
        command.is(flag::SCRIPT) && !command.is(flag::FUNCTION) && !command.is(flag::BY_SHA);
    let is_load = command.with_args(args).has(Trait::LoadsScript);
    if let Some(body) = args.get(if is_load { 2 } else { 1 }).filter(|_| is_eval || is_load) {
        // `EXEC` reports compile errors.
        let _ = learn_script(worker, body);
    }
}

/// Rewrites a script call to carry its restricted user. Returns `None` for an unknown SHA-1.
pub fn script_of_user(
    worker: &mut Stack<impl HasExecutor>,
    user: &[u8],
    command: Command,
    args: &[&[u8]],
) -> Option<Args> {
    let by_sha = command.is(flag::BY_SHA);
    let body = if by_sha { worker.executor.scripts.body(args[1])? } else { args[1].into() };
    let name = name_since(command.flags());
    let since =
        [since(&worker.cx, worker.cx.functions.known.version).as_bytes(), b" ", user].concat();
    let first: [&[u8]; 3] = [name.as_bytes(), &since, &body];
    Some(Args::new(&[&first, &args[2..]].concat()))
}

/// Rewrites an FCALL for forwarding to another node.
pub(crate) fn travelling_call(cx: &Context, spec: &Spec, args: &[&[u8]]) -> Option<Args> {
    if !cx.topology.in_cluster() || spec.is(flag::INTERNAL) {
        return None;
    }
    let name = database::key(database::of_command(args), name_since(spec.flags).as_bytes());
    let since = since(cx, cx.functions.known.version);
    let all: Vec<&[u8]> =
        [&*name, since.as_bytes()].into_iter().chain(args[1..].iter().copied()).collect();
    Some(Args::new(&all))
}

/// Looks up a function and its library's name.
pub(crate) fn find_function(cx: &Context, name: &[u8]) -> Option<(Vec<u8>, Function)> {
    let found = cx.functions.known.definitions.libraries.function(name);
    found.map(|(library, function)| (library.to_vec(), function.clone()))
}

/// Returns a function's callback, loading its library into the engine if needed.
pub(crate) fn callback(
    worker: &mut Stack<impl HasExecutor>,
    library: &[u8],
    function: &[u8],
    limits: Limits,
) -> Result<Registered, Error> {
    let execution = worker.executor.read_set.as_ref().map(|it| it.execution);
    let mut engine = worker.executor.scripts.take_engine();
    let found =
        worker.cx.functions.instantiate(&mut engine, (library, function), limits, execution);
    worker.executor.scripts.put_engine(engine);
    let found = found?;
    found.ok_or(Error::text("ERR The library does not register this function any more"))
}
