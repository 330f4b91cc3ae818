//! Chaos test: random kills neither lose pods nor leak resources.

use corten_base::Random;
use corten_e2e::storm::rage;
use corten_testkit::Sandbox;

/// `cargo xtask storm` kills more.
const KILLS: usize = 20;

#[test]
fn nothing_is_lost_or_left_in_a_storm_of_kills() {
    let Some(sandbox) = Sandbox::new() else { return };
    let seed = Random::system().below(1 << 32) as u64;
    match rage(&sandbox, KILLS, seed) {
        Ok(said) => println!("seed {seed}: {said}"),
        Err(error) => panic!("seed {seed}: {error:?}"),
    }
}
