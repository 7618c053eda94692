//! Runs every command of the tutorial in order, and checks the results that its text promises.

use super::machine::Machine;
use super::pages::{blocks, commands};
use crate::support::network::Network;

pub(super) const PAGE: &str = "docs/tutorial.md";

#[test]
#[ignore = "needs root and redis-cli"]
fn the_tutorial_works_as_printed() {
    let shell_blocks = blocks(PAGE).into_iter().filter(|block| block.language == "sh");
    let mut headings: Vec<_> = shell_blocks.map(|block| block.heading).collect();
    headings.dedup();
    let [start, form, fail, back_up, clean_up] = exactly(headings);
    let network = Network::of(1).with_default_routes();
    let mut machine = Machine::apart(&network).remove(0);

    let [serve, save_pid, set] = steps(&start);
    machine.run(&serve);
    // The node is a child of the test, not a job of the shell. Its pid goes through a file because
    // `run` rewrites numbers that look like ports.
    let pid = machine.process(7001).to_string();
    std::fs::write(machine.path("n1.pid"), pid).expect("a writable temporary directory");
    machine.run(&save_pid.replace("$!", "$(cat n1.pid)"));
    assert_eq!(machine.run(&set), "OK");

    let [export, token, second, third, status] = steps(&form);
    machine.run_all(&[export, token, second, third]);
    machine.repeat(&status, |output| output.contains("healthy: 3 nodes"));

    let [kill, get, increment, degraded, restart, healthy, get_missed] = steps(&fail);
    machine.run(&kill);
    assert!(!machine.wait_for_end(7001), "a killed node does not exit cleanly");
    machine.repeat(&get, |output| output == "hello");
    assert_eq!(machine.repeat(&increment, |_| true), "1");
    // `quorate status` exits with 1 unless the cluster is healthy.
    machine.repeat(&format!("! {degraded}"), |output| output.contains("degraded"));
    machine.run(&restart);
    machine.repeat(&healthy, |output| output.contains("healthy: 3 nodes"));
    assert_eq!(machine.run(&get_missed), "1");

    let [create, delete, restore, get] = steps(&back_up);
    machine.run(&create);
    assert_eq!(machine.run(&delete), "1");
    machine.run(&restore);
    assert_eq!(machine.run(&get), "hello");

    machine.run_all(&commands(PAGE, &clean_up));
    for port in [7001, 7002, 7003] {
        assert!(machine.wait_for_end(port), "{}", machine.output(port));
    }
}

/// Returns the commands below a heading without their redirections, so that a failed test prints
/// the nodes' logs.
fn steps<const N: usize>(heading: &str) -> [String; N] {
    exactly(commands(PAGE, heading)).map(|mut line| {
        line.truncate(line.find(" >").unwrap_or(line.len()));
        line
    })
}

fn exactly<const N: usize>(items: Vec<String>) -> [String; N] {
    items.try_into().unwrap_or_else(|items| panic!("expected {N} items in {PAGE}: {items:#?}"))
}
