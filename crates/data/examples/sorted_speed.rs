//! Measures updates and lookups in a big collection, which are dominated by cache misses. `cargo
//! run --release -p quorate-data --example sorted_speed [elements]`.

use quorate_base::Prng;
use quorate_data::value::sorted::{Sorted, Sub, warm};
use std::hint::black_box;
use std::time::Instant;

fn main() {
    let elements = std::env::args().nth(1).map_or(1_000_000, |n| n.parse().expect("a number"));
    let mut prng = Prng::new(3);
    let names: Vec<String> =
        (0..4_000_000).map(|_| format!("element:{:012}", prng.below(elements))).collect();
    let mut map = Sorted::default();
    let measure = |what: &str, work: &mut dyn FnMut(&[u8])| {
        let began = Instant::now();
        names.iter().for_each(|name| work(name.as_bytes()));
        println!("{what}: {:.0} ns", began.elapsed().as_nanos() as f64 / names.len() as f64);
    };
    measure("put, first", &mut |name| drop(black_box(map.put(name, b"VXK", 1))));
    measure("put again", &mut |name| drop(black_box(map.put(name, b"VXL", 1))));
    measure("get", &mut |name| _ = black_box(map.get(name)));
    let mut pipeline = Vec::new();
    measure("get, 16 side by side", &mut |name| {
        pipeline.push((&map, Sub::from_slice(name)));
        if pipeline.len() == 16 {
            warm(&pipeline);
            pipeline.drain(..).for_each(|(map, name)| _ = black_box(map.get(&name)));
        }
    });
}
