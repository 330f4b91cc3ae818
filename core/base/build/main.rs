//! Stops an optimized build that LLVM would miscompile: <https://github.com/llvm/llvm-project/issues/219503>.
//!
//! `.cargo/config.toml` disables the faulty pass, but `cargo install --git` and `RUSTFLAGS` bypass that file. The check
//! is in this crate because the server and the client both build it early.

use std::path::Path;
use std::process::Command;
use std::{env, fs, io};

const DISABLE_PASS: &str = "-Cllvm-args=-opt-disable=ipsccp";
/// With the first flag alone, LLVM 23 prints a line for each pass and function.
const QUIET: &str = "-Cllvm-args=-opt-bisect-verbose=false";

fn main() {
    println!("cargo::rerun-if-changed=build");
    let is_disabled = |flag: &str| flag.contains("-opt-disable=") && flag.contains("ipsccp");
    if variable("OPT_LEVEL") == "0" || variable("CARGO_ENCODED_RUSTFLAGS").split('\u{1f}').any(is_disabled) {
        return;
    }
    let problem = match compiles_probe_correctly() {
        Ok(true) => return,
        Ok(false) => "this Rust compiler miscompiles some recursive functions".to_owned(),
        Err(error) => format!("cannot check whether this Rust compiler miscompiles recursive functions ({error})"),
    };
    println!("cargo::error={problem}: build again with RUSTFLAGS='{DISABLE_PASS} {QUIET}', besides your own flags");
}

/// Builds the probe for the build machine, and runs it. The fault does not depend on the target.
fn compiles_probe_correctly() -> io::Result<bool> {
    let program = Path::new(&variable("OUT_DIR")).join("probe");
    let source = program.with_extension("rs");
    fs::write(&source, include_str!("probe.rs"))?;
    let mut rustc = Command::new(variable("RUSTC"));
    let status = rustc.args(["--edition=2024", "-Copt-level=3", "-o"]).args([&program, &source]).status()?;
    if !status.success() {
        return Err(io::Error::other(format!("rustc: {status}")));
    }
    Ok(Command::new(program).output()?.stdout == b"//a/b/")
}

fn variable(name: &str) -> String {
    env::var_os(name).unwrap_or_default().to_string_lossy().into_owned()
}
