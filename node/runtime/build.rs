//! Builds the shim as a small static binary for `include_bytes!` to embed.

#[path = "build/settings.rs"]
mod settings;

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::{env, fs};

fn main() -> ExitCode {
    for path in ["../shim/src", "../shim/Cargo.toml", "../spec/src", "../spec/Cargo.toml"] {
        println!("cargo::rerun-if-changed={path}");
    }
    match build() {
        Ok(()) => ExitCode::SUCCESS,
        Err(message) => {
            println!("cargo::error={message}");
            ExitCode::FAILURE
        }
    }
}

fn build() -> Result<(), String> {
    let (target, out) = (variable("TARGET"), PathBuf::from(variable("OUT_DIR")));
    let output = cargo(&target, &out.join("shim")).output().map_err(|error| format!("cannot run cargo: {error}"))?;
    if !output.status.success() {
        let errors = String::from_utf8_lossy(&output.stderr);
        eprintln!("{errors}");
        return Err(settings::explain(&errors, &target));
    }
    let program = out.join("shim").join(&target).join("release/corten-shim");
    let copied = fs::copy(&program, out.join("corten-shim"));
    copied.map(drop).map_err(|error| format!("cannot copy {}: {error}", program.display()))
}

fn cargo(target: &str, target_dir: &Path) -> Command {
    let mut cargo = Command::new(variable("CARGO"));
    cargo.args(["build", "--release", "--quiet", "--locked", "--bin", "corten-shim", "--target", target]);
    cargo.arg("--manifest-path").arg(Path::new(&variable("CARGO_MANIFEST_DIR")).with_file_name("shim/Cargo.toml"));
    follow_parent(&mut cargo);
    // Every page that the shim touches is paid for once per pod.
    for setting in ["lto=\"fat\"", "codegen-units=1", "panic=\"abort\""] {
        cargo.arg("--config").arg(format!("profile.release.{setting}"));
    }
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
