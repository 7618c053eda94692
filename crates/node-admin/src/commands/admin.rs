//! Registers LATENCY and SLOWLOG, and a MODULE stub that replies like a Redis without modules.

use crate::commands::latency::LATENCY;
use crate::commands::slowlog::SLOWLOG;
use crate::commands::{ServerSpec, command, container, run_sub};
use quorate_data::command::flag;

pub(crate) const COMMANDS: &[ServerSpec] = &[LATENCY, MODULE, SLOWLOG];

const MODULE: ServerSpec =
    container("module", MODULE_SUBS, |worker, conn, args| run_sub(worker, conn, &MODULE, args))
        .doc("", "Exists for compatibility: modules are not supported.");

const MODULE_SUBS: &[ServerSpec] =
    &[command("list", 2, flag::ADMIN | flag::NOSCRIPT, |_, conn, _| conn.reply().array(0))
        .doc("", "Returns an empty list.")];
