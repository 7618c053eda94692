//! The parts of `quorate space` for byzantine spaces.

use clap::{Args, Subcommand, ValueEnum};
use quorate_server::byzantine::charter_file::parse_address;
use std::path::PathBuf;

/// The kinds that `quorate space create` offers. Configuration files cannot declare byzantine spaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum NewConsistency {
    /// Linearizable; only the majority side of a partition serves
    Strong,
    /// Every replica serves, even when partitioned; concurrent writes are merged
    Eventual,
    /// Linearizable even if one replica of four lies; prints a charter for `quorate space accept`
    Byzantine,
}

#[derive(Debug, Args)]
pub(crate) struct MemberOptions {
    /// Byzantine: the nodes whose clients may read, append, and change keys under PREFIX + NODE + ':', or `all` [default: the first of --at]
    #[arg(long, value_name = "NODE,...", value_delimiter = ',')]
    pub(crate) gateways: Vec<String>,
    /// Byzantine: the nodes whose clients may overwrite and delete every key, also those of other members, or `all`
    #[arg(long, value_name = "NODE,...", value_delimiter = ',')]
    pub(crate) writers: Vec<String>,
    /// Byzantine: take the members from files of `quorate space key`, and contact no node
    #[arg(long, value_name = "FILE", num_args = 1.., value_delimiter = ',', conflicts_with_all = ["replicas", "regions"])]
    pub(crate) members: Vec<PathBuf>,
    /// Byzantine: the charter's rules, which must be 2
    #[arg(long, value_name = "N")]
    pub(crate) rules: Option<u64>,
    /// Byzantine: begin with this export of a stopped space
    #[arg(long, value_name = "EXPORT", requires = "old_charter")]
    pub(crate) resume: Option<PathBuf>,
    /// Byzantine: the charter of that space, whose limits and rights carry over
    #[arg(long, value_name = "FILE", requires = "resume")]
    pub(crate) old_charter: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ByzantineVerb {
    /// Print this node's entry for the charter of a byzantine space, creating its key if needed
    Key {
        /// Space name
        name: String,
        /// The node's name in the charter [default: its name in the cluster, or its address]
        #[arg(long, value_name = "NAME")]
        member: Option<String>,
        /// Where the other members reach this replica [default: a free port on the node's host]
        #[arg(long, value_name = "HOST:PORT", value_parser = parse_address)]
        address: Option<String>,
        /// Take part only as a gateway, without a vote or data
        #[arg(long, conflicts_with = "address")]
        gateway: bool,
    },
    /// Make a charter binding for the running node on this machine, or for each one in --at
    Accept {
        /// The charter
        file: PathBuf,
        /// Only print its rights and what it changes
        #[arg(long)]
        dry_run: bool,
        /// The export that the charter resumes, which its first replicas need
        #[arg(long, value_name = "FILE")]
        export: Option<PathBuf>,
        /// Confirm that a * in a new prefix or right is part of the key names
        #[arg(long)]
        literal_prefix: bool,
    },
    /// Print the charter that a member of a byzantine space uses
    Charter {
        /// Space name
        name: String,
        /// Print the signed chain of all versions instead, for `quorate space verify`
        #[arg(long)]
        history: bool,
    },
    /// Check a receipt from QUORATE RECEIPT, an export, a history or evidence against a charter, without any node
    #[command(override_usage = "quorate space verify [OPTIONS] <CHARTER> [RECEIPT]")]
    Verify {
        /// The charter
        charter: PathBuf,
        /// The receipt, a file whose last line is one, or an export [default: standard input]
        receipt: Option<PathBuf>,
        /// Also trust the other charters of this chain, from `quorate space charter --history`
        #[arg(long, value_name = "FILE")]
        history: Option<PathBuf>,
    },
    /// Write a snapshot of the byzantine replica on this machine to an RDB file
    Export {
        /// Space name
        name: String,
        /// The file to write
        file: PathBuf,
        /// Read the data directory of a stopped node, and print the file's SHA-256
        #[arg(long, value_name = "DIR")]
        data: Option<PathBuf>,
        /// With --data: export the state after this block [default: the last one]
        #[arg(long, value_name = "N", requires = "data")]
        block: Option<u64>,
    },
    /// Delete the key and data of a byzantine space from the node on this machine, or each in --at
    Forget {
        /// Space name
        name: String,
        /// Confirm; the node can return only as a new member
        #[arg(long)]
        yes: bool,
    },
}
