//! Cross-compiles the client, `bin/remote`.
//!
//! Zig is the C compiler and the linker, and has each system's C library. Rust's standard library is built from source,
//! so that no target has to be installed. `xtask/frameworks` takes the place of Apple's SDK.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::download::{conda, python};
use crate::run::{Cargo, output, root, step, target};
use crate::setup;

pub(crate) const PACKAGE: &str = "corten-remote";
pub(crate) const LINUX: &str = "linux-x86_64";
pub(crate) const WINDOWS: &str = "windows-x86_64";
/// Each platform, and its Rust target.
const PLATFORMS: [(&str, &str); 3] = [
    (LINUX, "x86_64-unknown-linux-musl"),
    ("macos-aarch64", "aarch64-apple-darwin"),
    (WINDOWS, "x86_64-pc-windows-gnullvm"),
];
const MAX_BYTES: u64 = 20_000_000;
/// The standard library's source in a toolchain.
const LIBRARY: &str = "lib/rustlib/src/rust/library";

/// `cargo xtask client`. Without names, it builds for all platforms.
pub(crate) fn build_all(names: &[&str]) -> Result<()> {
    let all = PLATFORMS.map(|(name, _)| name);
    for name in if names.is_empty() { &all } else { names } {
        println!("{}", build(name)?.display());
    }
    Ok(())
}

/// Builds the client for a platform, and returns its path.
pub(crate) fn build(platform: &str) -> Result<PathBuf> {
    let unknown = || format!("unknown platform {platform:?}: use {}", PLATFORMS.map(|(name, _)| name).join(", "));
    let (_, triple) = PLATFORMS.iter().find(|(name, _)| *name == platform).with_context(unknown)?;
    setup::compiler()?;
    let library = standard_library()?;
    let python = python::environment("zig")?;
    step(format!("build the client for {platform}"));
    Cargo::through(python.with_file_name("cargo-zigbuild"), "rustc")
        .args(["--locked", "--profile", "client", "--package", PACKAGE, "--bin", PACKAGE, "--target", triple])
        .env("CARGO_ZIGBUILD_PYTHON_PATH", &python)
        // A stable toolchain accepts the -Z options only with this.
        .env("RUSTC_BOOTSTRAP", "1")
        // Cargo has no other setting for a source outside the toolchain.
        .env("__CARGO_TESTS_ONLY_SRC_ROOT", library)
        .args(["-Zbuild-std=std,panic_abort", "-Zbuild-std-features=", "-Zprofile-hint-mostly-unused"])
        .args(["--config", "profile.client.package.k8s-openapi.hint-mostly-unused=true"])
        .args(["--", "-L", &format!("framework={}", root().join("xtask/frameworks").display())])
        // Zig has the startup files of musl, which the source of the standard library lacks.
        .args((platform == LINUX).then_some("-Clink-self-contained=no"))
        .run()?;
    let extension = if platform == WINDOWS { "exe" } else { "" };
    let directory = target().join("client-dist").join(platform);
    let program = directory.join("corten").with_extension(extension);
    fs::create_dir_all(directory)?;
    let size = fs::copy(target().join(triple).join("client").join(PACKAGE).with_extension(extension), &program)?;
    ensure!(size <= MAX_BYTES, "{} has {size} bytes, and the limit is {MAX_BYTES}", program.display());
    Ok(program)
}

/// Returns the source of the standard library: the toolchain's own, or conda-forge's if it is of the same version.
pub(crate) fn standard_library() -> Result<PathBuf> {
    let rustc = |option: &str| output(Command::new("rustc").arg(option).current_dir(root()));
    let installed = Path::new(rustc("--print=sysroot")?.trim()).join(LIBRARY);
    if installed.exists() {
        return Ok(installed);
    }
    let version = rustc("--version")?;
    let version = version.split(' ').nth(1).context("rustc printed no version")?;
    ensure!(
        conda::is_available() && conda::lock("rust-src")?.contains(&format!("rust-src-{version}-")),
        "the client needs the source of the standard library of Rust {version}: run `rustup component add rust-src`"
    );
    Ok(conda::prefix("rust-src")?.join(LIBRARY))
}
