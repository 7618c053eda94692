//! Runs the tests of scripts and transactions once more, with every key unloaded before each input. A request
//! then waits for the disk, and must behave as if it had not.

use crate::testing::Node;
use quorate_base::ShardId;
use quorate_protocol::event::Event;
use quorate_protocol::ids::home;
use std::process::Command;

const SWITCH: &str = "QUORATE_UNLOADED";

const MODULES: [&str; 10] = [
    "tests::aborts::",
    "tests::applications::",
    "tests::databases::",
    "tests::definition_changes::",
    "tests::distributed_txn::",
    "tests::local_commands::",
    "tests::read_sets::",
    "tests::script_commands::",
    "tests::script_keys::",
    "tests::select_and_swap::",
];

/// The tests that count on keys in memory.
const ABOUT_MEMORY: [&str; 1] = ["a_script_whose_answer_is_lost_is_no_second_execution"];

impl Node {
    pub(crate) fn before_input(&mut self) {
        if std::env::var_os(SWITCH).is_some() && !self.manual_sync && self.mail.is_empty() {
            self.unload_all();
        }
    }

    fn unload_all(&mut self) {
        for shard in 0..self.tables.len() as ShardId {
            self.turn(home(shard, self.config.workers), vec![Event::FlushWanted { shard }]);
        }
        self.settle();
        let keyspaces =
            self.workers.iter_mut().flat_map(|it| it.state.replicas.shards.db.iter_mut());
        keyspaces.for_each(quorate_data::Keyspace::unload);
    }
}

#[test]
fn a_script_in_a_transaction_that_has_waited_may_use_any_key() {
    for workers in [1, 2] {
        let mut node = Node::new(workers);
        let client = node.client();
        node.check(client, "SET id 1\r\nRPUSH wait 1", "+OK|:1|");
        node.unload_all();
        let script = "return redis.call('RPUSH', ARGV[1], redis.call('INCR', KEYS[1]))";
        let lines = format!("MULTI\r\nEVAL \"{script}\" 1 id wait\r\nLLEN wait\r\nEXEC");
        node.check(client, &lines, "+OK|+QUEUED|+QUEUED|*2|:2|:2|");
    }
}

#[test]
#[ignore = "long"]
fn scripts_and_transactions_do_the_same_with_every_key_unloaded() {
    let mut tests = Command::new(std::env::current_exe().unwrap());
    tests.env(SWITCH, "1").args(MODULES).args(ABOUT_MEMORY.iter().flat_map(|it| ["--skip", it]));
    let output = tests.output().unwrap();
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && !report.contains(" 0 passed"), "{report}");
}
