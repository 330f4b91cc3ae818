//! Runs the fuzz targets in fuzz/ with cargo-fuzz on stable Rust. No sanitizer is used, since the fuzzed code has no
//! `unsafe`.

use std::fs;

use anyhow::{Context, Result, bail};

use crate::run::{Cargo, root, step};
use crate::{download, setup};

/// Default duration per target.
const DEFAULT_SECONDS: u32 = 60;
/// Time limit per input, generous enough for a busy machine.
const INPUT_TIMEOUT_SECONDS: u32 = 10;
/// Memory limit of a fuzzer.
const MAX_RSS_MB: u32 = 2048;
/// Size limit of an input.
const MAX_INPUT_BYTES: u32 = 8192;

/// `cargo xtask fuzz [SECONDS] [TARGET...]`: all targets, or those named.
pub(crate) fn run(words: &[&str]) -> Result<()> {
    let (seconds, names) = match words.split_first() {
        Some((first, rest)) if first.parse::<u32>().is_ok() => (first.parse()?, rest),
        _ => (DEFAULT_SECONDS, words),
    };
    let all = targets()?;
    if let Some(unknown) = names.iter().find(|name| !all.iter().any(|target| target == *name)) {
        bail!("unknown fuzz target {unknown}; available targets: {}", all.join(", "));
    }
    setup::machine()?;
    // libFuzzer is C++.
    setup::programs(&[("g++", "g++")])?;
    download::cargo::install("cargo-fuzz")?;
    let mut failed = Vec::new();
    for target in all.iter().filter(|name| names.is_empty() || names.contains(&name.as_str())) {
        step(format!("fuzz {target} for {seconds} s"));
        if let Err(error) = fuzz(target, seconds) {
            eprintln!("{target}: {error:#}");
            failed.push(target.as_str());
        }
    }
    if !failed.is_empty() {
        bail!("fuzz targets failed: {}; the inputs are in fuzz/artifacts", failed.join(", "));
    }
    Ok(())
}

/// Returns the target names, which are their file names.
fn targets() -> Result<Vec<String>> {
    let dir = root().join("fuzz/targets");
    let entries = fs::read_dir(&dir).with_context(|| format!("cannot list {}", dir.display()))?;
    let names = entries.flatten().filter_map(|entry| Some(entry.path().file_stem()?.to_str()?.to_owned()));
    let mut names: Vec<String> = names.collect();
    names.sort();
    Ok(names)
}

fn fuzz(target: &str, seconds: u32) -> Result<()> {
    let dir = root().join("fuzz");
    let corpus = dir.join("corpus").join(target);
    fs::create_dir_all(&corpus)?;
    Cargo::new("fuzz")
        .args(["run", "--sanitizer", "none", "--fuzz-dir"])
        .args([dir.as_os_str()])
        .args([target])
        .args([corpus, dir.join("seeds").join(target)])
        .args([
            "--".to_owned(),
            format!("-max_total_time={seconds}"),
            format!("-timeout={INPUT_TIMEOUT_SECONDS}"),
            format!("-rss_limit_mb={MAX_RSS_MB}"),
            format!("-max_len={MAX_INPUT_BYTES}"),
            format!("-dict={}", dir.join("words.dict").display()),
            "-print_final_stats=1".to_owned(),
        ])
        // Coverage instrumentation uses unstable compiler flags.
        .env("RUSTC_BOOTSTRAP", "1")
        .run()
}
