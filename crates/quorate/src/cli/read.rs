//! Reads the command line, with the rules that hold for all options alike: an empty variable is
//! unset, paths may begin with `~`, keywords have any case, and addresses of nodes become `HOST:PORT`.

use super::{Cli, ClusterVerb, Command, NodeVerb, SpaceVerb, help};
use clap::builder::{PathBufValueParser, TypedValueParser as _};
use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, CommandFactory as _, FromArgMatches as _};
use quorate_client::address::{self, Address, CLIENT_PORT, LOOPBACK};
use quorate_client::args::{At, Secured};
use quorate_client::environment;
use quorate_client::login::Login;
use std::any::TypeId;
use std::ffi::OsString;
use std::path::PathBuf;

impl Cli {
    /// Parses a command line, whose first word is the program.
    pub(crate) fn read(
        words: impl IntoIterator<Item = impl Into<OsString> + Clone>,
    ) -> Result<Self, clap::Error> {
        let command = help::with_layout(Self::command(), help::width());
        let mut words = Vec::from_iter(words.into_iter().map(Into::<OsString>::into));
        let mut redis_flags = Vec::new();
        match words.get(1).and_then(|word| word.to_str()) {
            Some("version") => words[1] = "--version".into(),
            Some("serve") => redis_flags = quorate_server::take_redis_flags(&mut words),
            _ => {}
        }
        let matches = with_common_rules(command).try_get_matches_from(words)?;
        let mut cli = Self::from_arg_matches(&matches)?;
        if let Command::Serve(args) = &mut cli.command {
            args.redis_flags = redis_flags;
        }
        cli.wants_json = !cli.command.has_own_json()
            && matches
                .subcommand()
                .is_some_and(|(_, given)| matches!(given.try_get_one("json"), Ok(Some(true))));
        if let (Command::Import(args), Some((_, given))) = (&mut cli.command, matches.subcommand())
        {
            args.is_address_named = given.value_source("nodes") == Some(ValueSource::CommandLine);
        }
        // Not a value parser: the message of one would repeat a URL's password.
        cli.command
            .normalize_addresses()
            .map_err(|why| clap::Error::raw(ErrorKind::InvalidValue, why + "\n"))?;
        Ok(cli)
    }
}

fn with_common_rules(command: clap::Command) -> clap::Command {
    let with_rules = |mut arg: Arg| {
        if arg.get_env().is_some_and(|name| environment::variable(name).is_none()) {
            arg = arg.env(None);
        }
        if arg.get_value_parser().type_id() == TypeId::of::<PathBuf>() {
            arg = arg.value_parser(PathBufValueParser::new().try_map(environment::path));
        }
        if arg.get_action().takes_values() && !arg.get_possible_values().is_empty() {
            arg = arg.ignore_case(true);
        }
        arg
    };
    command.mut_args(with_rules).mut_subcommands(with_common_rules)
}

impl Command {
    /// Returns the nodes of a subcommand that reconfigures their cluster.
    pub(crate) fn reconfigured_nodes(&self) -> Option<&At> {
        use super::ByzantineVerb::{Accept, Forget};
        use SpaceVerb::{Alter, Byzantine, Create, Drop, Undrop};
        match self {
            Self::Cluster(args) => {
                let reads =
                    matches!(args.verb, ClusterVerb::Status { .. } | ClusterVerb::Explain { .. });
                (!reads).then_some(&args.at)
            }
            Self::Node(args) if !matches!(args.verb, NodeVerb::List) => Some(&args.at),
            Self::Recover(args) => Some(&args.at),
            Self::Space(args) => match args.verb {
                Create { .. } | Alter { .. } | Drop { .. } | Undrop { .. } => Some(&args.at),
                Byzantine(Accept { .. } | Forget { .. }) => Some(&args.at),
                _ => None,
            },
            _ => None,
        }
    }

    fn has_own_json(&self) -> bool {
        match self {
            Self::Status(_) | Self::Plan(_) | Self::Check(_) | Self::Cli(_) => true,
            Self::Cluster(args) => matches!(args.verb, ClusterVerb::Status { .. }),
            Self::Residency(args) => args.has_own_json(),
            _ => false,
        }
    }

    fn normalize_addresses(&mut self) -> Result<(), String> {
        let at = match self {
            Self::Status(args) => &mut args.at,
            Self::Top(args) => &mut args.at,
            Self::Cli(args) => args.merge_target()?,
            Self::Cluster(args) => &mut args.at,
            Self::Node(args) => &mut args.at,
            Self::Recover(args) => &mut args.at,
            Self::Space(args) => &mut args.at,
            Self::Residency(args) => &mut args.at,
            Self::Import(args) => &mut args.at,
            Self::Backup(args) => &mut args.at,
            Self::Restore(args) => {
                if let Some(into) = &mut args.into {
                    *into = node_addresses(into, &mut args.secured)
                        .map_err(|why| format!("invalid --into: {why}"))?
                        .join(",");
                }
                return Ok(());
            }
            Self::Plan(args) if !args.at.is_empty() => {
                args.at = node_addresses(&args.at.join(","), &mut args.secured)
                    .map_err(|why| format!("invalid --at: {why}"))?;
                return Ok(());
            }
            Self::Serve(_)
            | Self::Plan(_)
            | Self::Demo(_)
            | Self::Dev(_)
            | Self::Check(_)
            | Self::Drill(_)
            | Self::Sim(_)
            | Self::Lab(_)
            | Self::Completions(_) => {
                return Ok(());
            }
        };
        at.nodes = node_addresses(&at.nodes.join(","), &mut at.secured)
            .map_err(|why| format!("invalid --at or QUORATE_AT: {why}"))?;
        Ok(())
    }
}

/// `HOST:PORT` of each node in a list. A URL may have a login, and `rediss://` switches TLS on.
fn node_addresses(text: &str, secured: &mut Secured) -> Result<Vec<String>, &'static str> {
    if text.starts_with(address::UNIX) {
        return Ok(vec![text.into()]);
    }
    let mut nodes = Vec::new();
    for item in address::list(text) {
        let (item, login) = Login::take_from(item)?;
        if login.is_some_and(|login| *secured.login.get_or_insert(login.clone()) != login) {
            return Err("the addresses have different logins");
        }
        let address = Address::parse(&item)?;
        secured.tls |= address.wants_tls;
        nodes.push(address.or(LOOPBACK, CLIENT_PORT));
    }
    if nodes.is_empty() { Err("expected at least one HOST:PORT") } else { Ok(nodes) }
}
