//! The README's cluster, on machines that cannot reach each other's client ports.

use super::machine::{CLIENTS, Machine};
use super::pages::commands;
use crate::support::alone;
use crate::support::network::Network;

#[test]
#[ignore = "needs root and redis-cli"]
fn the_cluster_of_the_readme_is_administered_through_one_node() {
    let (_alone, network) = (alone(), Network::of(4).with_default_routes());
    let mut machines = form(&network);
    machines[1].run("quorate plan --at 6379");
    assert!(machines[1].run("quorate recover").contains("nothing to recover"));

    // Not on node 1, so that the gateway cannot be the right one by chance.
    let steps = commands("docs/byzantine.md", "Create a space");
    machines[2].run(&steps[0]);
    let charter = machines[2].run("cat ledger.toml");
    for machine in &mut machines {
        machine.write("ledger.toml", &charter);
        machine.run(&steps[1]);
    }
    machines[2].repeat(&steps[2], |_| true);
    assert!(machines[0].attempt(&steps[2]).is_err());

    machines[1].run("quorate space create carts --prefix cart: --consistency eventual");
    machines[1].repeat("quorate space show carts", |said| !said.contains("moving"));
    machines[1].repeat("quorate status", |_| true);
    machines[3].run("redis-cli set cart:1 full");
    let said = machines[1].run("quorate backup create saved --without ledger 2>&1");
    assert!(!said.contains("does not answer"), "{said}");
}

#[test]
#[ignore = "needs root and redis-cli"]
fn a_lost_quorum_is_recovered_through_one_node() {
    let (_alone, network) = (alone(), Network::of(4).with_default_routes());
    let mut machines = form(&network);
    let keys = String::from_iter((0..64).map(|it| format!(" k{it} k{it}")));
    machines[0].run(&format!("redis-cli mset{keys}"));
    machines[0].run("redis-cli config set requirepass secret");
    machines[3].run("export QUORATE_PASSWORD=secret REDISCLI_AUTH=secret");
    machines[3].repeat("quorate status", |_| true);
    machines[..2].iter_mut().for_each(|it| it.kill(CLIENTS));
    assert!(machines[2].attempt("quorate recover --yes").is_err());
    machines[3].repeat("! quorate recover", |said| said.contains("will continue from"));
    machines[3].repeat("quorate recover --yes", |said| said.contains("served again"));
    machines[3].repeat(&format!("redis-cli exists{keys}"), |said| said == "128");
    assert!(machines[3].run("quorate recover").contains("nothing to recover"));
}

fn form(network: &Network) -> Vec<Machine> {
    let [serve, token, _, status] = &commands("README.md", "A cluster")[..] else {
        panic!("the README has other commands");
    };
    let mut machines = Machine::apart(network);
    machines[0].run("export QUORATE_SHARDS=4");
    machines[0].run(serve);
    let printed = machines[0].run(token);
    for machine in &mut machines[1..] {
        machine.run(printed.lines().last().expect("a command").trim());
    }
    for machine in &mut machines {
        machine.repeat(status, |said| said.contains("healthy: 4 nodes"));
    }
    for place in network.places() {
        assert!(std::net::TcpStream::connect(place.client).is_err(), "a client port is open");
    }
    machines
}
