//! Cross-compiles the server, and the client in `bin/remote`.
//!
//! Zig is the C compiler and the linker, and has each system's C library, including the symbols of every version of
//! glibc. Rust's standard library is built from source, so that no target has to be installed. `xtask/frameworks` takes
//! the place of Apple's SDK.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::architecture::Architecture;
use crate::download::python;
use crate::run::{Cargo, output, root, step, target};
use crate::{dashboard, pgo, setup, training};

pub(crate) const PACKAGE: &str = "corten-remote";
/// Each platform of the client, and its Rust target.
pub(crate) const PLATFORMS: [(&str, &str); 4] = [
    ("linux-x86_64", "x86_64-unknown-linux-musl"),
    ("linux-aarch64", "aarch64-unknown-linux-musl"),
    ("macos-aarch64", "aarch64-apple-darwin"),
    ("windows-x86_64", "x86_64-pc-windows-gnullvm"),
];
const MAX_CLIENT_BYTES: u64 = 20_000_000;
/// The standard library's source in a toolchain.
const LIBRARY: &str = "lib/rustlib/src/rust/library";
const ABORTING_STD: [&str; 2] = ["-Zbuild-std=std,panic_abort", "-Zbuild-std-features="];
/// Zig has the startup files of musl, which the source of the standard library lacks.
const ZIG_STARTUP_FILES: &str = "-Clink-self-contained=no";

/// `cargo xtask client`. Without names, it builds for all platforms.
pub(crate) fn clients(names: &[&str]) -> Result<()> {
    let all = PLATFORMS.map(|(name, _)| name);
    for name in if names.is_empty() { &all } else { names } {
        println!("{}", client(name)?.display());
    }
    Ok(())
}

/// Builds the client for a platform, and returns its path.
pub(crate) fn client(platform: &str) -> Result<PathBuf> {
    let unknown = || format!("unknown platform {platform:?}: use {}", PLATFORMS.map(|(name, _)| name).join(", "));
    let (_, triple) = PLATFORMS.iter().find(|(name, _)| *name == platform).with_context(unknown)?;
    let cargo = cargo("rustc", PACKAGE, "client", triple)?;
    step(format!("build the client for {platform}"));
    cargo
        .args(ABORTING_STD)
        .args(hint_mostly_unused("client"))
        .args(["--", "-L", &format!("framework={}", root().join("xtask/frameworks").display())])
        .args(triple.ends_with("-musl").then_some(ZIG_STARTUP_FILES))
        .run()?;
    let extension = client_extension(platform);
    let directory = target().join("client-dist").join(platform);
    let program = directory.join(format!("corten{extension}"));
    fs::create_dir_all(directory)?;
    let size = fs::copy(target().join(triple).join(format!("client/{PACKAGE}{extension}")), &program)?;
    ensure!(size <= MAX_CLIENT_BYTES, "{} has {size} bytes, and the limit is {MAX_CLIENT_BYTES}", program.display());
    Ok(program)
}

/// Returns the end of the client's file name on a platform.
pub(crate) fn client_extension(platform: &str) -> &'static str {
    if platform.starts_with("windows-") { ".exe" } else { "" }
}

/// Builds the server for this version of glibc and later ones, and returns its path. Profile-guided optimization is
/// possible only for this machine's architecture, since a profile does not fit another target.
pub(crate) fn server(architecture: Architecture, glibc: &str, uses_pgo: bool) -> Result<PathBuf> {
    let uses_pgo = uses_pgo && architecture == Architecture::host()?;
    // It can refuse, and does so before the long build.
    let training = uses_pgo.then(training::prepare).transpose()?;
    let (triple, shim, dashboard) = (architecture.triple("gnu"), shim(architecture)?, dashboard::dist()?);
    let cargo = || {
        let cargo = cargo("rustc", "corten", "server", &format!("{triple}.{glibc}"))?;
        Ok(cargo.env("CORTEN_SHIM", &shim).env(dashboard::DIST, &dashboard).args(hint_mostly_unused("server")))
    };
    let program = target().join(&triple).join("server/corten");
    step(format!("build the server for {architecture} and glibc {glibc}"));
    match training {
        // The toolchain's own standard library has the profiling runtime.
        Some(train) => {
            let directory = &target().join("pgo/portable");
            pgo::Build { cargo: &cargo, triple: &triple, link_flags: &[], program: &program, directory }.run(train)?;
        }
        None => {
            eprintln!("warning: this server gets no profile-guided optimization, so it is slower and uses more memory");
            cargo()?.arg("-Zbuild-std=std,panic_unwind").run()?;
        }
    }
    Ok(program)
}

/// The shim is static, and Zig links only musl statically.
fn shim(architecture: Architecture) -> Result<PathBuf> {
    let triple = architecture.triple("musl");
    let cargo = cargo("rustc", "corten-shim", "shim", &triple)?;
    step(format!("build the shim for {architecture}"));
    cargo.args(ABORTING_STD).args(["--", ZIG_STARTUP_FILES, "-Crelocation-model=static"]).run()?;
    Ok(std::path::absolute(target().join(triple).join("shim/corten-shim"))?)
}

/// Returns the command that builds the program of a package.
fn cargo(verb: &str, package: &str, profile: &str, triple: &str) -> Result<Cargo> {
    setup::compiler()?;
    require_standard_library()?;
    Ok(zigbuild(verb)?
        .args(["--locked", "--profile", profile, "--package", package, "--bin", package, "--target", triple])
        // A stable toolchain accepts the -Z options only with this.
        .env("RUSTC_BOOTSTRAP", "1"))
}

/// Returns a cargo command that compiles C and links with Zig.
pub(crate) fn zigbuild(verb: &str) -> Result<Cargo> {
    let python = python::environment("zig")?;
    Ok(Cargo::through(python.with_file_name("cargo-zigbuild"), verb).env("CARGO_ZIGBUILD_PYTHON_PATH", &python))
}

fn hint_mostly_unused(profile: &str) -> [String; 2] {
    let setting = format!("--config=profile.{profile}.package.k8s-openapi.hint-mostly-unused=true");
    ["-Zprofile-hint-mostly-unused".to_owned(), setting]
}

fn require_standard_library() -> Result<()> {
    let sysroot = output(Command::new("rustc").arg("--print=sysroot").current_dir(root()))?;
    let source = Path::new(sysroot.trim()).join(LIBRARY);
    ensure!(
        source.exists(),
        "cross-compiling needs the source of the standard library: run `rustup component add rust-src`"
    );
    Ok(())
}
