//! Builds the server with the machine's own toolchain, for its architecture and its glibc.

use std::path::{PathBuf, absolute};
use std::process::Command;

use anyhow::{Result, ensure};

use crate::architecture::Architecture;
use crate::requirements::GIVEN_SERVER;
use crate::run::{output, step, target};
use crate::{dashboard, pgo, setup, training};

const SERVER: [&str; 5] = ["--locked", "--package", "corten", "--bin", "corten"];
/// The first glibc that reads packed relocations.
const PACKING_GLIBC: (u32, u32) = (2, 36);

/// Builds the server with the profile that takes the least time, and returns its path.
pub(crate) fn quick_server() -> Result<PathBuf> {
    setup::compiler()?;
    step("build the server");
    dashboard::cargo("rustc")?.args(["--profile", "quick"]).args(SERVER).arg("--").args(link_flags()).run()?;
    Ok(target().join("quick/corten"))
}

/// Builds the server with profile-guided optimization, and returns its path.
pub(crate) fn optimized_server() -> Result<PathBuf> {
    let (train, triple) = (training::prepare()?, &Architecture::host()?.triple("gnu"));
    // With a target, build scripts are not instrumented.
    let cargo = &|| Ok(dashboard::cargo("rustc")?.args(["--profile", "server", "--target", triple]).args(SERVER));
    let (program, directory) = (target().join(triple).join("server/corten"), &target().join("pgo/native"));
    pgo::Build { cargo, triple, link_flags: link_flags(), program: &program, directory }.run(train)?;
    Ok(program)
}

/// Unpacked relocations are megabytes, which stay resident in each process.
fn link_flags() -> &'static [&'static str] {
    let printed = output(Command::new("getconf").arg("GNU_LIBC_VERSION")).unwrap_or_default();
    if reads_packed_relocations(&printed) { &["-Clink-arg=-Wl,-z,pack-relative-relocs"] } else { &[] }
}

/// Takes `glibc 2.36`.
fn reads_packed_relocations(libc: &str) -> bool {
    let version = || {
        let mut numbers = libc.trim().strip_prefix("glibc ")?.split('.').map(str::parse);
        Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
    };
    version().is_some_and(|version| version >= PACKING_GLIBC)
}

/// Builds the release binary and returns its path.
pub(crate) fn server() -> Result<PathBuf> {
    setup::compiler()?;
    step("build the release binary");
    dashboard::cargo("build")?.arg("--release").args(SERVER).run()?;
    Ok(target().join("release/corten"))
}

/// Returns the server that the environment names.
pub(crate) fn given_server() -> Result<Option<PathBuf>> {
    let given = std::env::var_os(GIVEN_SERVER).map(absolute).transpose()?;
    if let Some(server) = &given {
        ensure!(server.is_file(), "{GIVEN_SERVER} names {}, which is not a file", server.display());
    }
    Ok(given)
}

/// Returns the server that the environment names, or else builds the release binary.
pub(crate) fn given_or_release_server() -> Result<PathBuf> {
    given_server()?.map_or_else(server, Ok)
}

#[cfg(test)]
mod tests {
    #[test]
    fn relocations_are_packed_only_for_a_glibc_that_reads_them() {
        let versions = ["glibc 2.36\n", "glibc 2.41.9000", "glibc 2.35", "glibc 2.9", "musl 3.0", ""];
        assert_eq!(versions.map(super::reads_packed_relocations), [true, true, false, false, false, false]);
    }
}
