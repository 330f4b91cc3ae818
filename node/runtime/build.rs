//! Builds the shim as a small static binary for `include_bytes!` to embed.
//!
//! `CORTEN_SHIM` names a shim that is already built, for a toolchain that cannot link glibc statically.

#[path = "build/settings.rs"]
mod settings;

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::{env, fs};

fn main() -> ExitCode {
    let shared = "../../core/base/src/mountinfo.rs";
    for path in ["../shim/src", "../shim/Cargo.toml", "../spec/src", "../spec/Cargo.toml", shared] {
        println!("cargo::rerun-if-changed={path}");
    }
    println!("cargo::rerun-if-env-changed=CORTEN_SHIM");
    let out = PathBuf::from(variable("OUT_DIR"));
    let program = match env::var_os("CORTEN_SHIM") {
        Some(given) => {
            println!("cargo::rerun-if-changed={}", given.display());
            Ok(PathBuf::from(given))
        }
        None => build(&out.join("shim")),
    };
    match program.and_then(|program| copy(&program, &out)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(message) => {
            println!("cargo::error={message}");
            ExitCode::FAILURE
        }
    }
}

fn build(target_dir: &Path) -> Result<PathBuf, String> {
    let target = variable("TARGET");
    let output = cargo(&target, target_dir).output().map_err(|error| format!("cannot run cargo: {error}"))?;
    if !output.status.success() {
        let errors = String::from_utf8_lossy(&output.stderr);
        eprintln!("{errors}");
        return Err(settings::explain(&errors, &target));
    }
    Ok(target_dir.join(&target).join("shim/corten-shim"))
}

fn copy(program: &Path, out: &Path) -> Result<(), String> {
    let copied = fs::copy(program, out.join("corten-shim"));
    copied.map(drop).map_err(|error| format!("cannot copy {}: {error}", program.display()))
}

fn cargo(target: &str, target_dir: &Path) -> Command {
    let mut cargo = Command::new(variable("CARGO"));
    cargo.args(["build", "--profile=shim", "--quiet", "--locked", "--bin", "corten-shim", "--target", target]);
    cargo.arg("--manifest-path").arg(Path::new(&variable("CARGO_MANIFEST_DIR")).with_file_name("shim/Cargo.toml"));
    follow_parent(&mut cargo);
    // The outer cargo holds the locks of the configured directories.
    cargo.arg("--target-dir").arg(target_dir).arg("--config").arg(format!("build.build-dir={target_dir:?}"));
    cargo.env_clear().envs(env::vars_os().filter(|(name, _)| settings::keeps_variable(&name.to_string_lossy())));
    let flags = settings::rustflags(&variable("CARGO_ENCODED_RUSTFLAGS"), &variable("RUSTC_LINKER"));
    cargo.env("CARGO_ENCODED_RUSTFLAGS", flags);
    cargo
}

/// Cargo passes a build script neither its options nor its working directory, which selects the configuration files, so
/// they are read from /proc.
fn follow_parent(cargo: &mut Command) {
    let parent = PathBuf::from(format!("/proc/{}", std::os::unix::process::parent_id()));
    let (Ok(line), Ok(cwd)) = (fs::read_to_string(parent.join("cmdline")), fs::read_link(parent.join("cwd"))) else {
        return;
    };
    let arguments: Vec<&str> = line.split('\0').collect();
    let options = settings::options(&arguments);
    // `cargo install` ignores configuration files in its working directory, but paths in `--config` are relative to it.
    if !arguments.contains(&"install") || options.iter().any(|option| option.starts_with("--config")) {
        cargo.current_dir(cwd);
    }
    cargo.args(options);
}

fn variable(name: &str) -> String {
    env::var_os(name).unwrap_or_default().to_string_lossy().into_owned()
}
