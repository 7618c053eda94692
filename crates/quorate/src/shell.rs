//! `quorate cli`: runs Redis commands from the command line, from standard input, or at a prompt.

mod client;
mod prompt;
mod replies;

use clap::{ArgAction, Args};
use client::{Client, name_of};
use quorate_client::address::{self, Address, CLIENT_PORT, LOOPBACK};
use quorate_client::args::At;
use quorate_client::login::Login;
use quorate_client::{environment, output};
use quorate_resp::split_words;
use replies::Format;
use std::ffi::OsString;
use std::io::{BufRead as _, IsTerminal as _, Read as _, stdin, stdout};
use std::os::unix::ffi::OsStringExt as _;
use std::process::ExitCode;

const HELP: &str = "\
Examples:
  quorate cli set greeting hello
  quorate cli -p 7000 --json hgetall user:1
  quorate cli -u redis://host:6379/2        # a shell in database 2
  quorate cli < commands.txt                # one command per line

Options go before the command. In the shell, Tab completes commands, and `help COMMAND` explains one. \
The history is in ~/.quorate_history, without commands that set or send passwords.

Exit code: 0 success, 1 an error reply, an aborted transaction or no connection, 2 invalid options.";

/// The options of `quorate cli`. The short ones are those of `redis-cli`.
#[derive(Debug, Args)]
#[command(after_help = HELP, disable_help_flag = true)]
pub(crate) struct ShellArgs {
    /// Host, in place of that of --at
    #[arg(short = 'h', long, value_name = "HOST")]
    host: Option<String>,
    /// Port, in place of that of --at
    #[arg(short, long, value_name = "PORT")]
    port: Option<u16>,
    /// Node as redis://USER:PASSWORD@HOST:PORT/DATABASE
    #[arg(short, long, value_name = "URL")]
    url: Option<String>,
    /// Unix socket of the node
    #[arg(short, long, value_name = "PATH", conflicts_with_all = ["host", "port", "url"])]
    socket: Option<String>,
    /// Database number
    #[arg(short = 'n', long, value_name = "N")]
    db: Option<u32>,
    /// User to log in as
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Password. Other users of the machine can see flags: prefer QUORATE_PASSWORD
    #[arg(short = 'a', long, value_name = "PASSWORD", allow_hyphen_values = true)]
    pass: Option<String>,
    /// Read the last argument from standard input
    #[arg(short = 'x', long, requires = "command")]
    stdin: bool,
    /// Print bare values, one per line; the default in a pipe
    #[arg(long, group = "format")]
    raw: bool,
    /// Print quoted values with their types; the default at a terminal
    #[arg(long, group = "format")]
    no_raw: bool,
    /// Print each reply as a line of JSON
    #[arg(long, group = "format")]
    json: bool,
    /// Follow the redirects of the cluster port
    #[arg(short = 'c', long)]
    follow: bool,
    /// Options of redis-cli that change nothing here
    #[arg(short = 'e', long = "no-auth-warning", hide = true, overrides_with = "_unnecessary")]
    _unnecessary: bool,
    /// Print help
    #[arg(long, action = ArgAction::Help)]
    help: Option<bool>,
    /// The command and its arguments
    #[arg(value_name = "COMMAND", trailing_var_arg = true)]
    command: Vec<OsString>,
    #[command(flatten)]
    at: At,
}

impl ShellArgs {
    /// Merges the options that name a node or a login into `--at`.
    pub(crate) fn merge_target(&mut self) -> Result<&mut At, String> {
        if let Some(url) =
            self.url.take().or(self.socket.take().map(|path| format!("{}{path}", address::UNIX)))
        {
            self.at.nodes = vec![url];
        }
        let secured = &mut self.at.secured;
        for node in self.at.nodes.iter_mut().filter(|it| !it.starts_with(address::UNIX)) {
            let (url, login) = Login::take_from(environment::unquoted(node))?;
            secured.login = login.or(secured.login.take());
            *node = url;
            if let Some((url, db)) = node.rsplit_once('/')
                && !url.ends_with('/')
                && let Ok(db) = db.parse()
            {
                self.db.get_or_insert(db);
                *node = url.into();
            }
        }
        if self.host.is_some() || self.port.is_some() {
            let first = self.at.nodes.iter().flat_map(|it| address::list(it)).next();
            let mut target = Address::parse(
                first.filter(|it| !it.starts_with(address::UNIX)).unwrap_or(LOOPBACK),
            )?;
            if let Some(host) = &self.host {
                let named = Address::parse(host).map_err(|why| format!("invalid -h: {why}"))?;
                secured.tls |= named.wants_tls;
                (target.host, target.port) = (named.host, named.port.or(target.port));
            }
            secured.tls |= target.wants_tls;
            target.port = self.port.or(target.port);
            self.at.nodes = vec![target.or(LOOPBACK, CLIENT_PORT)];
        }
        if secured.login.is_none() {
            self.user = self.user.take().or_else(|| environment::variable("QUORATE_USER"));
        }
        if let Some(password) = self.pass.take() {
            let user = self.user.take().or(secured.login.as_ref().map(|it| it.user().into()));
            secured.login = Some(Login::new(user, password));
        } else if self.user.is_some() {
            let login = ["QUORATE_PASSWORD", "REDISCLI_AUTH"]
                .iter()
                .find_map(|name| Login::from_variable(name, self.user.clone()));
            secured.login =
                Some(login.ok_or("--user and QUORATE_USER need -a or QUORATE_PASSWORD")?);
        }
        Ok(&mut self.at)
    }
}

/// Runs `quorate cli`.
pub(crate) fn run(args: ShellArgs) -> ExitCode {
    let format = if args.json {
        Format::Json
    } else if args.no_raw || !args.raw && stdout().is_terminal() {
        Format::Typed
    } else {
        Format::Raw
    };
    let mut client = Client::new(args.at, args.db.unwrap_or(0), format, args.follow);
    let result = if !args.command.is_empty() {
        run_one(&mut client, args.command, args.stdin)
    } else if stdin().is_terminal() {
        return prompt::run(&mut client)
            .map_or_else(|why| output::fail(&why), |()| ExitCode::SUCCESS);
    } else {
        run_lines(&mut client)
    };
    match result {
        Err(why) => output::fail(&why),
        Ok(()) if client.in_transaction() => {
            output::fail("the input ends inside MULTI, so the transaction was not executed")
        }
        Ok(()) if client.errors() > 0 => ExitCode::FAILURE,
        Ok(()) => ExitCode::SUCCESS,
    }
}

fn run_one(client: &mut Client, command: Vec<OsString>, reads_last: bool) -> Result<(), String> {
    let mut words = Vec::from_iter(command.into_iter().map(OsString::into_vec));
    if reads_last {
        let mut last = Vec::new();
        stdin()
            .read_to_end(&mut last)
            .map_err(|error| format!("cannot read the input: {error}"))?;
        words.push(last);
    }
    client.execute(&words)
}

fn run_lines(client: &mut Client) -> Result<(), String> {
    for (number, line) in (1_u64..).zip(stdin().lock().split(b'\n')) {
        let failed = |why: &str| format!("line {number}: {why}");
        let line = line.map_err(|error| failed(&error.to_string()))?;
        if number == 1 && matches!(line[..], [0xFF, 0xFE, ..] | [0xFE, 0xFF, ..]) {
            return Err("the input is UTF-16; save it as UTF-8".into());
        }
        let line = line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&line).trim_ascii();
        if line.contains(&b'\r') {
            return Err(failed("it contains a carriage return; end lines with a line feed"));
        }
        if line.starts_with(b"*") {
            return Err(failed(
                "this is RESP, not one command per line; load it with redis-cli --pipe",
            ));
        }
        if !line.is_empty() && !line.starts_with(b"#") {
            let words = split_words(line).ok_or_else(|| failed("unbalanced quotes"))?;
            if ["exit", "quit"].contains(&&*name_of(&words)) {
                break;
            }
            client.execute(&words).map_err(|why| failed(&why))?;
            if client.has_failed_switch() {
                return Err(failed(
                    "the later lines were not run, because they would use another database or user",
                ));
            }
        }
    }
    Ok(())
}
