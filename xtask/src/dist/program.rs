//! Checks a server's binary, and asks it what the packages need to know.

use std::fmt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::str::FromStr;

use anyhow::{Context, Result, bail, ensure};

use super::options::Glibc;
use crate::architecture::Architecture;
use crate::download::debian;
use crate::run::output;
use crate::setup;

/// A server's binary.
pub(super) struct Program {
    pub(super) path: PathBuf,
    pub(super) architecture: Architecture,
    /// The oldest glibc that the release states for it.
    pub(super) glibc: GlibcVersion,
    pub(super) version: String,
    pub(super) commit: String,
}

impl Program {
    /// Fails unless the file is a program for this architecture and glibc, which starts.
    pub(super) fn inspect(path: &Path, architecture: Architecture, glibc: Glibc) -> Result<Self> {
        let mut readelf = Command::new("readelf");
        readelf.env("LC_ALL", "C").args(["--file-header", "--version-info", "--wide"]).arg(path);
        let glibc = output(&mut readelf)
            .and_then(|headers| check(&headers, architecture, glibc))
            .with_context(|| format!("cannot package {}", path.display()))?;
        let printed = output(command(path, architecture)?.arg("version"))?;
        let (version, commit) =
            parse_version(&printed).with_context(|| format!("`{} version` printed {printed:?}", path.display()))?;
        Ok(Self { path: path.to_owned(), architecture, glibc, version: version.to_owned(), commit: commit.to_owned() })
    }

    /// Returns the completion script for a shell.
    pub(super) fn completion(&self, shell: &str) -> Result<String> {
        output(command(&self.path, self.architecture)?.args(["completion", shell]))
    }
}

/// Returns the command that runs a program, under emulation if it is for another architecture.
fn command(program: &Path, architecture: Architecture) -> Result<Command> {
    if architecture == Architecture::host()? {
        return Ok(Command::new(program));
    }
    let qemu = format!("qemu-{architecture}-static");
    setup::programs(&[(&qemu, "qemu-user-static")])?;
    let libc = format!("libc6-{}-cross", architecture.debian());
    let libraries = debian::file(&libc, "bookworm", &format!("usr/{architecture}-linux-gnu"))?;
    let mut command = Command::new(qemu);
    command.arg("-L").arg(libraries).arg(program);
    Ok(command)
}

/// Checks the output of readelf, and returns the version of glibc to state.
fn check(headers: &str, architecture: Architecture, glibc: Glibc) -> Result<GlibcVersion> {
    let machine = headers.lines().find_map(|line| line.trim().strip_prefix("Machine:")).unwrap_or_default().trim();
    let expected = match architecture {
        Architecture::X86_64 => "Advanced Micro Devices X86-64",
        Architecture::Aarch64 => "AArch64",
    };
    ensure!(machine == expected, "it is a program for {machine}, not for {architecture}");
    let versions = headers.lines().filter_map(|line| line.split_once("Name: GLIBC_")?.1.split_whitespace().next());
    // Programs with packed relocations need a version that has a name instead of a number.
    let versions = versions.map(|name| if name == "ABI_DT_RELR" { "2.36" } else { name }.parse::<GlibcVersion>());
    let needed = versions.collect::<Result<Vec<_>>>()?.into_iter().max().context("it does not use glibc")?;
    let Glibc::Floor(floor) = glibc else { return Ok(needed) };
    ensure!(needed <= floor, "it needs glibc {needed}, and must run with {floor}; --glibc {needed} raises that floor");
    Ok(floor)
}

/// Parses `corten VERSION, ... (commit COMMIT)`.
fn parse_version(printed: &str) -> Option<(&str, &str)> {
    let (version, rest) = printed.strip_prefix("corten ")?.split_once(',')?;
    Some((version, rest.split_once("(commit ")?.1.split_once(')')?.0))
}

/// A major and a minor version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct GlibcVersion(pub(super) u32, pub(super) u32);

impl FromStr for GlibcVersion {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        match text.split('.').map(str::parse).collect::<Result<Vec<u32>, _>>().as_deref() {
            Ok(&[major, minor] | &[major, minor, _]) => Ok(Self(major, minor)),
            _ => bail!("{text:?} is not a version of glibc, such as 2.28"),
        }
    }
}

impl fmt::Display for GlibcVersion {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}.{}", self.0, self.1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_symbol_version_must_not_exceed_the_floor() {
        let check = |machine: &str, versions: &str, glibc| {
            let needs = versions.split(' ').map(|name| format!("  0x0010:   Name: {name}  Flags: none  Version: 2\n"));
            let headers = format!("  Machine:   {machine}\n{}", String::from_iter(needs));
            check(&headers, Architecture::Aarch64, glibc).map_or_else(|error| error.to_string(), |it| it.to_string())
        };
        let floor = Glibc::Floor(GlibcVersion(2, 28));
        assert_eq!(check("AArch64", "GLIBC_2.3.4 GLIBC_2.9 GCC_4.2.0", floor), "2.28");
        assert_eq!(check("AArch64", "GLIBC_2.34 GLIBC_2.9", Glibc::OfProgram), "2.34");
        assert!(check("AArch64", "GLIBC_2.29 GLIBC_2.9", floor).starts_with("it needs glibc 2.29, and must run"));
        assert!(check("AArch64", "GLIBC_ABI_DT_RELR GLIBC_2.17", floor).starts_with("it needs glibc 2.36"));
        assert!(check("AArch64", "GLIBC_PRIVATE", floor).contains("not a version of glibc"));
        assert_eq!(check("AArch64", "", floor), "it does not use glibc");
        assert_eq!(check("RISC-V", "GLIBC_2.27", floor), "it is a program for RISC-V, not for aarch64");
    }
}
