//! Runs every command of the tutorial in order, and checks the results that its text promises.

use super::machine::Machine;
use super::pages::{blocks, commands};
use crate::support::network::Network;

pub(super) const PAGE: &str = "docs/tutorial.md";

#[test]
#[ignore = "needs root"]
fn the_tutorial_works_as_printed() {
    let shell_blocks = blocks(PAGE).into_iter().filter(|block| block.language == "sh");
    let mut headings: Vec<_> = shell_blocks.map(|block| block.heading).collect();
    headings.dedup();
    let [start, write, fail, back_up] = exactly(headings);
    let network = Network::of(1).with_default_routes();
    let mut machine = Machine::apart(&network).remove(0);

    machine.run_all(&steps::<1>(&start));
    let [export, wait, set, get] = steps(&write);
    machine.run(&export);
    assert!(machine.run(&wait).contains("healthy: 3 nodes"));
    assert_eq!([set, get].map(|it| machine.run(&it)), ["OK", "hello"]);

    let [kill, increment, degraded, wait, get_missed] = steps(&fail);
    machine.run(&kill);
    assert_eq!(machine.repeat(&increment, |_| true), "1");
    // `quorate status` exits with 1 unless the cluster is healthy.
    machine.repeat(&format!("! {degraded}"), |output| output.contains("degraded"));
    assert!(machine.run(&wait).contains("healthy: 3 nodes"));
    assert_eq!(machine.run(&get_missed), "1");

    let [create, delete, restore, get] = steps(&back_up);
    machine.run(&create);
    assert_eq!(machine.run(&delete), "1");
    machine.run(&restore);
    assert_eq!(machine.run(&get), "hello");

    machine.terminate(7001);
    assert!(machine.attempt("quorate cli --at 7001,7002,7003 ping").is_err());
    machine.run_all(&steps::<1>(&start));
    machine.repeat(&get, |output| output == "hello");
    machine.terminate(7001);
}

#[test]
#[ignore = "needs root and redis-py"]
fn the_examples_work() {
    let network = Network::of(1);
    let mut machine = Machine::apart(&network).remove(0);
    machine.run_all(&commands("README.md", "Three nodes on one machine"));
    machine.run_all(&[
        "quorate status --wait",
        "quorate space create carts --prefix cart: --consistency eventual",
    ]);
    machine.repeat("quorate space show carts", |output| output.contains("settled"));
    for (name, expected) in
        [("idempotency_key", "1\n1"), ("session_token", "milk"), ("sentinel", "hello")]
    {
        machine.write("example.py", &super::text(&format!("examples/{name}.py")));
        assert_eq!(machine.run("python3 example.py"), expected);
    }
    machine.run("kill -9 $(cat quorate-dev/n1.pid)");
    machine.repeat("python3 example.py", |output| output == "hello");
    machine.terminate(6379);
}

fn steps<const N: usize>(heading: &str) -> [String; N] {
    exactly(commands(PAGE, heading))
}

fn exactly<const N: usize>(items: Vec<String>) -> [String; N] {
    items.try_into().unwrap_or_else(|items| panic!("expected {N} items in {PAGE}: {items:#?}"))
}
