//! Helpers for running external commands.

use std::ffi::{OsStr, OsString};
use std::fmt::Display;
use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

const INCREMENTAL: &str = "CARGO_INCREMENTAL";

/// Returns the repository root.
pub(crate) fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().map(Path::to_owned).unwrap_or_default()
}

/// Returns cargo's target directory.
pub(crate) fn target() -> PathBuf {
    std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| root().join("target"), PathBuf::from)
}

/// Announces a step of a task.
pub(crate) fn step(name: impl Display) {
    eprintln!("==> {name}");
}

/// Runs a command in the repository root. If it fails, the error has its command line.
pub(crate) fn run(command: &mut Command) -> Result<()> {
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    // A filter of nextest can be as long as a page.
    let text = Vec::from_iter(words.map(|word| format!("{:.200}", word.display().to_string()))).join(" ");
    let status = command.current_dir(root()).status().with_context(|| format!("cannot run {text}"))?;
    if !status.success() {
        bail!("{text} failed: {status}");
    }
    Ok(())
}

/// Runs a command and returns its standard output; an error with all its output if it fails.
pub(crate) fn output(command: &mut Command) -> Result<String> {
    let program = command.get_program().display().to_string();
    let output = command.output().with_context(|| format!("cannot run {program}"))?;
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    if !output.status.success() {
        bail!("{program} failed ({}):\n{stdout}{}", output.status, String::from_utf8_lossy(&output.stderr));
    }
    Ok(stdout)
}

/// Polls until `check` succeeds; after the timeout, returns its last error.
pub(crate) fn wait_for<T>(what: &str, timeout: Duration, mut check: impl FnMut() -> Result<T>) -> Result<T> {
    let start = Instant::now();
    loop {
        match check() {
            Err(_) if start.elapsed() < timeout => std::thread::sleep(Duration::from_secs(1)),
            result => return result.with_context(|| format!("timed out waiting for {what}")),
        }
    }
}

/// A child process that is killed when this is dropped.
pub(crate) struct Background(Child);

impl Background {
    pub(crate) fn start(command: &mut Command, log: &Path) -> Result<Self> {
        let log = File::create(log)?;
        let child = command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn();
        child.map(Self).with_context(|| format!("cannot run {}", command.get_program().display()))
    }

    #[cfg(test)]
    pub(crate) fn pid(&self) -> u32 {
        self.0.id()
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Whether a program is on the PATH.
pub(crate) fn is_on_path(program: &str) -> bool {
    find(program).is_some()
}

/// Searches the PATH for a program.
pub(crate) fn find(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).map(|dir| dir.join(program)).find(|file| file.is_file())
}

/// Creates or replaces a symlink, with its parent directories.
pub(crate) fn replace_link(original: &Path, link: &Path) -> Result<()> {
    fs::create_dir_all(link.parent().unwrap_or(link))?;
    let _ = fs::remove_file(link);
    symlink(original, link).with_context(|| format!("cannot create {}", link.display()))
}

/// Creates or replaces a file, with its parent directories.
pub(crate) fn write(path: &Path, content: impl AsRef<[u8]>, mode: u32) -> Result<()> {
    fs::create_dir_all(path.parent().unwrap_or(path))
        .and_then(|()| fs::write(path, content))
        .and_then(|()| fs::set_permissions(path, fs::Permissions::from_mode(mode)))
        .with_context(|| format!("cannot write {}", path.display()))
}

/// A cargo command. It builds incrementally only if the environment asks for that.
pub(crate) struct Cargo(Command);

impl Cargo {
    pub(crate) fn new(verb: &str) -> Self {
        Self::through("cargo", verb)
    }

    /// Uses a wrapper that takes cargo's arguments.
    pub(crate) fn through(program: impl AsRef<OsStr>, verb: &str) -> Self {
        let mut command = Command::new(program);
        command.arg(verb);
        // Remove the variables that `cargo run` set for xtask itself. ring's build script tracks them, so otherwise
        // cargo would rebuild ring and its dependents each time they appear or disappear.
        let prefixes = ["CARGO_MANIFEST_", "CARGO_PKG_", "CARGO_CRATE_", "CARGO_BIN_"];
        for (name, _) in std::env::vars_os() {
            if prefixes.iter().any(|prefix| name.as_encoded_bytes().starts_with(prefix.as_bytes())) {
                command.env_remove(name);
            }
        }
        // Incremental state is most of a build's size. All commands must agree on it, because cargo keeps separate
        // artifacts for each setting.
        if std::env::var_os(INCREMENTAL).is_none() {
            command.env(INCREMENTAL, "0");
        }
        Self(command)
    }

    pub(crate) fn arg(mut self, arg: impl AsRef<OsStr>) -> Self {
        self.0.arg(arg);
        self
    }

    pub(crate) fn args<S: AsRef<OsStr>>(mut self, args: impl IntoIterator<Item = S>) -> Self {
        self.0.args(args);
        self
    }

    pub(crate) fn env(mut self, name: &str, value: impl AsRef<OsStr>) -> Self {
        self.0.env(name, value);
        self
    }

    pub(crate) fn envs(mut self, variables: impl IntoIterator<Item = (&'static str, OsString)>) -> Self {
        self.0.envs(variables);
        self
    }

    /// Runs the command, and passes on each line of its standard output as it appears.
    pub(crate) fn for_each_line(mut self, mut handle: impl FnMut(&str)) -> Result<()> {
        let mut child = self.0.current_dir(root()).stdout(Stdio::piped()).spawn().context("cannot run cargo")?;
        let lines = BufReader::new(child.stdout.take().context("cargo has no output")?).lines();
        lines.map_while(Result::ok).for_each(|line| handle(&line));
        let status = child.wait()?;
        ensure!(status.success(), "cargo failed: {status}");
        Ok(())
    }

    pub(crate) fn run(mut self) -> Result<()> {
        run(&mut self.0)
    }

    pub(crate) fn output(mut self) -> Result<String> {
        output(self.0.current_dir(root()))
    }
}
