//! The command line of `cargo xtask dist`.

use std::path::{Path, PathBuf, absolute};

use anyhow::{Context, Result, bail, ensure};

use super::program::GlibcVersion;
use crate::architecture::Architecture;
use crate::{cross, run};

/// The oldest glibc with which a release runs: that of RHEL 8 and Debian 10.
const GLIBC_FLOOR: GlibcVersion = GlibcVersion(2, 28);

pub(super) const USAGE: &str = "usage: cargo xtask dist [OPTIONS]
  --target T[=FILE]  include this program, and with FILE do not build it; repeatable [default: all]
                     servers: x86_64, aarch64; clients: client-PLATFORM, with the platforms of `cargo xtask client`
  --native           include the server from this machine's own toolchain, for its architecture and its glibc
  --glibc VERSION    the oldest glibc with which the servers must run [default: 2.28]
  --no-pgo           build the server once, without profile-guided optimization, whose training needs root
  --merge DIR        include the files of this release, and build only what --target names; repeatable
  --key FILE         sign with this ECDSA P-256 private key
  --out DIR          replace the release in this directory [default: target/dist]";

/// What to put into a release. The paths are absolute.
#[derive(Debug)]
pub(super) struct Options {
    /// Each program, and its file if it is already built.
    pub(super) targets: Vec<(Target, Option<PathBuf>)>,
    pub(super) glibc: Glibc,
    pub(super) uses_pgo: bool,
    pub(super) merge: Vec<PathBuf>,
    pub(super) key: Option<PathBuf>,
    pub(super) out: PathBuf,
}

/// A program of a release.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Target {
    Server(Architecture),
    Client(&'static str),
}

/// The oldest glibc that the release states.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Glibc {
    /// A server that needs a later one is refused.
    Floor(GlibcVersion),
    /// Whatever the machine's own toolchain yields.
    OfProgram,
}

impl Options {
    pub(super) fn parse(arguments: &[&str]) -> Result<Self> {
        let mut options = Self {
            targets: Vec::new(),
            glibc: Glibc::Floor(GLIBC_FLOOR),
            uses_pgo: true,
            merge: Vec::new(),
            key: None,
            out: absolute(run::target().join("dist"))?,
        };
        let mut seen = Vec::new();
        let mut words = arguments.iter().copied();
        while let Some(word) = words.next() {
            let (name, attached) = word.split_once('=').map_or((word, None), |(name, value)| (name, Some(value)));
            let mut value = || attached.or_else(|| words.next()).with_context(|| format!("{name} needs a value"));
            match name {
                "--target" => options.add_target(value()?)?,
                "--merge" => options.merge.push(absolute(value()?)?),
                _ if seen.contains(&name) => bail!("{name} is given twice"),
                "--native" if attached.is_none() => options.glibc = Glibc::OfProgram,
                "--no-pgo" if attached.is_none() => options.uses_pgo = false,
                "--glibc" => options.glibc = Glibc::Floor(value()?.parse()?),
                "--key" => options.key = Some(absolute(value()?)?),
                "--out" => options.out = absolute(value()?)?,
                _ => bail!("unknown option {word:?}\n{USAGE}"),
            }
            seen.push(name);
        }
        check_output_directory(&options.out)?;
        if seen.contains(&"--native") {
            ensure!(!seen.contains(&"--glibc"), "--native builds for this machine's glibc: leave out --glibc");
            ensure!(!options.has_server(), "--native builds this machine's server: --target can add only clients");
            options.targets.push((Target::Server(Architecture::host()?), None));
        }
        if options.targets.is_empty() && options.merge.is_empty() {
            options.targets = Target::all().map(|target| (target, None)).collect();
        }
        ensure!(options.has_server() || !seen.contains(&"--glibc"), "--glibc needs a server as --target");
        let builds_server = options.targets.iter().any(|built| matches!(built, (Target::Server(_), None)));
        ensure!(options.uses_pgo || builds_server, "--no-pgo needs a server that is built");
        ensure!(
            options.has_server() || !options.merge.is_empty(),
            "a release needs a server: add --target x86_64 or aarch64, or build only clients with `cargo xtask client`"
        );
        Ok(options)
    }

    fn add_target(&mut self, value: &str) -> Result<()> {
        let (name, file) = value.split_once('=').map_or((value, None), |(name, file)| (name, Some(file)));
        let target = Target::all().find(|target| target.name() == name).with_context(|| {
            format!("unknown target {name:?}: use {}", Vec::from_iter(Target::all().map(Target::name)).join(", "))
        })?;
        ensure!(self.targets.iter().all(|(other, _)| *other != target), "the target {name} is given twice");
        let file = file.map(absolute).transpose().with_context(|| format!("--target {value} names no file"))?;
        if let Some(file) = &file {
            ensure!(file.is_file(), "--target {name}: {} is not a file", file.display());
        }
        self.targets.push((target, file));
        Ok(())
    }

    pub(super) fn has_server(&self) -> bool {
        self.targets.iter().any(|(target, _)| matches!(target, Target::Server(_)))
    }
}

/// Fails for the directory of a Cargo profile, which may not exist yet, but which the build would fill.
fn check_output_directory(out: &Path) -> Result<()> {
    let manifest = std::fs::read_to_string(run::root().join("Cargo.toml"))?;
    let profiles = manifest.lines().filter_map(|line| line.strip_prefix("[profile.")?.strip_suffix(']'));
    for profile in profiles.chain(["debug"]) {
        let directory = absolute(run::target().join(profile))?;
        ensure!(out != directory, "Cargo builds in {}: choose another --out", out.display());
    }
    Ok(())
}

impl Target {
    fn all() -> impl Iterator<Item = Self> {
        Architecture::ALL.map(Self::Server).into_iter().chain(cross::PLATFORMS.map(|(name, _)| Self::Client(name)))
    }

    fn name(self) -> String {
        match self {
            Self::Server(architecture) => architecture.to_string(),
            Self::Client(platform) => format!("client-{platform}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Options> {
        Options::parse(&Vec::from_iter(line.split_whitespace()))
    }

    #[test]
    fn everything_is_built_unless_something_is_named() {
        for (line, count) in [("--key k", 6), ("--target=aarch64", 1), ("--native", 1), ("--merge a --merge b", 0)] {
            assert_eq!(parse(line).unwrap().targets.len(), count, "{line}");
        }
        assert!(USAGE.contains(&format!("[default: {GLIBC_FLOOR}]")));
    }

    #[test]
    fn options_that_would_have_no_effect_are_refused() {
        for (line, refusal) in [
            ("--target arm64", "unknown target \"arm64\": use x86_64, aarch64, client-linux-x86_64"),
            ("--target x86_64 --target x86_64", "given twice"),
            ("--target x86_64=/missing", "/missing is not a file"),
            ("--target client-macos-aarch64", "a release needs a server"),
            ("--key a --key b", "--key is given twice"),
            ("--key", "--key needs a value"),
            ("--glibc new", "\"new\" is not a version of glibc"),
            ("--merge a --glibc 2.31", "--glibc needs a server"),
            ("--native --glibc 2.31", "leave out --glibc"),
            ("--native --target aarch64", "can add only clients"),
            ("--merge a --no-pgo", "--no-pgo needs a server"),
            ("--sign", "unknown option"),
            (&format!("--out {}/server", run::target().display()), "Cargo builds in"),
        ] {
            let error = parse(line).unwrap_err().to_string();
            assert!(error.contains(refusal), "{line}: {error}");
        }
    }
}
