//! Seeded random scripts leave the engine intact. `fuzz/` explores more of them.

#[path = "../fuzz/fuzz_targets/grammar.rs"]
mod grammar;
#[path = "../fuzz/fuzz_targets/trial.rs"]
mod trial;

use quorate_base::Prng;

const SEEDS: u64 = 1_500;

/// Bytes that choose a script.
const CHOICES: usize = 400;

#[test]
#[ignore = "long"]
fn no_script_breaks_the_engine() {
    let mut trial = trial::Trial::default();
    for seed in 0..SEEDS {
        let mut prng = Prng::new(seed);
        let bytes: Vec<u8> = (0..CHOICES).map(|_| prng.next_u64() as u8).collect();
        println!("seed {seed}"); // identifies the seed even if the process crashes
        trial.run(&bytes);
    }
}
