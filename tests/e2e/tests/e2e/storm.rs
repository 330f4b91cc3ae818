//! Chaos test: random kills neither lose pods nor leak resources.

use corten_base::Random;
use corten_e2e::storm::run_storm;
use corten_testkit::Sandbox;

/// `cargo xtask storm` kills more.
const KILLS: usize = 20;

#[test]
fn cluster_recovers_from_random_kills_without_leaks() {
    let Some(sandbox) = Sandbox::new() else { return };
    let seed = Random::system().below(1 << 32) as u64;
    println!("seed {seed}");
    println!("{}", run_storm(&sandbox, KILLS, seed).unwrap());
}
