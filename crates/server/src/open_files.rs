//! Divides the process's file descriptors between its clients and everything else.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The descriptors for storage, peers and HTTP, or half of a lower limit.
const RESERVE: u64 = 1_024;

/// What is asked of the system beyond that, for large compactions and clusters.
const MARGIN: u64 = 8_192;

/// The part of the reserve that the open tables leave to the journal, compactions, threads, peers and HTTP.
const OTHERS: u64 = 384;

/// The open tables under the lowest limit.
pub(crate) const TABLES_MIN: usize = 16;

/// How many descriptors each use may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Shares {
    pub(crate) clients: usize,
    pub(crate) tables: usize,
}

/// Raises the limit on open files for `maxclients`, and lowers that to what the system allows.
pub(crate) fn share(maxclients: usize) -> Shares {
    let wanted = maxclients as u64 + RESERVE + MARGIN;
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let raised = wanted.min(maximum.unwrap_or(u64::MAX));
    let mut limit = current.unwrap_or(u64::MAX);
    if limit < raised
        && setrlimit(Resource::Nofile, Rlimit { current: Some(raised), maximum }).is_ok()
    {
        limit = raised;
    }
    let shares = divide(limit, maxclients);
    if shares.clients < maxclients {
        tracing::warn!(
            "maxclients is lowered from {maxclients} to {}, because the process may open only \
             {limit} files; raise `ulimit -n` to {wanted}",
            shares.clients
        );
    }
    shares
}

fn divide(limit: u64, maxclients: usize) -> Shares {
    let clients = (limit - RESERVE.min(limit / 2)).min(maxclients as u64);
    let tables = (limit - clients).saturating_sub(OTHERS).min(RESERVE / 2);
    Shares { clients: clients as usize, tables: TABLES_MIN.max(tables as usize) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_leave_a_reserve() {
        for (limit, maxclients, clients, tables) in [
            (u64::MAX, 15_000, 15_000, 512),
            (4_096, 10_000, 3_072, 512),
            (1_024, 10_000, 512, 128),
            (1_024, 100, 100, 512),
            (256, 10_000, 128, 16),
        ] {
            assert_eq!(divide(limit, maxclients), Shares { clients, tables });
        }
    }
}
