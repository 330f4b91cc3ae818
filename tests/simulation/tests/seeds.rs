//! A short range of seeds. `cargo xtask sim` runs more.

use std::collections::BTreeMap;
use std::process::Command;

/// Runs the simulation and returns each seed's hash of all writes.
fn simulate(args: &[&str]) -> BTreeMap<String, String> {
    let mut command = Command::new(env!("CARGO_BIN_EXE_corten-simulation"));
    let output = command.arg("--hashes").args(args).output().expect("the simulation runs");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success(), "{text}");
    let is_hash = |hash: &str| hash.len() == 16 && hash.bytes().all(|byte| byte.is_ascii_hexdigit());
    let lines = text.lines().filter_map(|line| line.split_once(' ').filter(|(_, hash)| is_hash(hash)));
    lines.map(|(seed, hash)| (seed.to_owned(), hash.to_owned())).collect()
}

#[test]
fn invariants_hold() {
    assert_eq!(simulate(&["--seeds", "12"]).len(), 12);
}

#[test]
fn seeds_are_deterministic() {
    let several = simulate(&["--first", "5", "--seeds", "2"]);
    for (seed, hash) in &several {
        assert_eq!(simulate(&["--seed", seed])[seed], *hash, "seed {seed}, alone and with others");
    }
    assert_ne!(several["5"], several["6"], "seeds differ");
}
