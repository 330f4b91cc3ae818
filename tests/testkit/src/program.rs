//! Runs subprocesses with a timeout and includes their output in errors.

use std::ffi::{OsStr, OsString};
use std::io::{Read, Write};
use std::process::{Child, Command, Stdio};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, pidfd_open};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Output and exit code of a program.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Output {
    /// Exit code, or 128 + signal if a signal killed it.
    pub code: i32,
    /// Standard output.
    pub stdout: String,
    /// Standard error.
    pub stderr: String,
}

impl Output {
    /// Returns stdout followed by stderr.
    #[must_use]
    pub fn all(&self) -> String {
        format!("{}{}", self.stdout, self.stderr)
    }
}

/// A program to run.
pub struct Program {
    argv: Vec<OsString>,
    environment: Vec<(String, OsString)>,
    input: Option<String>,
    timeout: Duration,
}

impl Program {
    /// Creates a program from its name and arguments.
    pub fn new<W: AsRef<OsStr>>(argv: impl IntoIterator<Item = W>) -> Self {
        let argv = argv.into_iter().map(|word| word.as_ref().to_owned()).collect();
        Self { argv, environment: Vec::new(), input: None, timeout: TIMEOUT }
    }

    /// Appends arguments.
    #[must_use]
    pub fn args<W: AsRef<OsStr>>(mut self, args: impl IntoIterator<Item = W>) -> Self {
        self.argv.extend(args.into_iter().map(|word| word.as_ref().to_owned()));
        self
    }

    /// Prefixes the command line with a wrapper command.
    #[must_use]
    pub fn under<W: AsRef<OsStr>>(self, argv: impl IntoIterator<Item = W>) -> Self {
        Self { argv: Self::new(argv).args(&self.argv).argv, ..self }
    }

    /// Sets an environment variable.
    #[must_use]
    pub fn env(mut self, name: &str, value: impl AsRef<OsStr>) -> Self {
        self.environment.push((name.to_owned(), value.as_ref().to_owned()));
        self
    }

    /// Sets the standard input.
    #[must_use]
    pub fn input(mut self, text: impl Into<String>) -> Self {
        self.input = Some(text.into());
        self
    }

    /// Sets the timeout. The default is one minute.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Runs the program in a pseudo-terminal, using `script` from util-linux.
    #[must_use]
    pub fn in_terminal(mut self) -> Self {
        let quoted: Vec<String> =
            self.argv.iter().map(|word| format!("'{}'", word.to_string_lossy().replace('\'', "'\\''"))).collect();
        self.argv = ["script", "-qec", &quoted.join(" "), "/dev/null"].map(OsString::from).into();
        self
    }

    /// Returns the command line for messages.
    pub(crate) fn command_line(&self) -> String {
        self.argv.iter().map(|word| word.to_string_lossy()).collect::<Vec<_>>().join(" ")
    }

    /// Spawns the program, with its streams configured by `prepare`.
    pub fn spawn(&self, prepare: impl FnOnce(&mut Command)) -> Result<Child> {
        let (program, args) = self.argv.split_first().context("there is no program to run")?;
        let mut command = Command::new(program);
        command.args(args).envs(self.environment.iter().map(|(name, value)| (name, value)));
        prepare(&mut command);
        command.spawn().with_context(|| format!("cannot run {}", self.command_line()))
    }

    /// Runs the program and returns its output, whatever the exit code. On timeout, kills it and fails.
    pub fn output(&self) -> Result<Output> {
        let mut child = self.spawn(|command| {
            let stdin = if self.input.is_some() { Stdio::piped() } else { Stdio::null() };
            command.stdin(stdin).stdout(Stdio::piped()).stderr(Stdio::piped());
        })?;
        if let (Some(mut stdin), Some(input)) = (child.stdin.take(), self.input.clone()) {
            thread::spawn(move || stdin.write_all(input.as_bytes()));
        }
        let (stdout, stderr) = (child.stdout.take().map(collect), child.stderr.take().map(collect));
        let ended = exits_within(&child, self.timeout)?;
        if !ended {
            let _ = child.kill();
        }
        let status = child.wait().with_context(|| format!("cannot wait for {}", self.command_line()))?;
        if !ended {
            // Do not wait for the streams: its children may still hold them open.
            bail!("{} timed out after {:?}", self.command_line(), self.timeout);
        }
        let join = |stream: Option<JoinHandle<String>>| stream.and_then(|all| all.join().ok()).unwrap_or_default();
        use std::os::unix::process::ExitStatusExt;
        let code = status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0));
        Ok(Output { code, stdout: join(stdout), stderr: join(stderr) })
    }

    /// Runs the program and returns its stdout. On a non-zero exit code, fails with all its output.
    pub fn run(&self) -> Result<String> {
        let output = self.output()?;
        if output.code != 0 {
            bail!("{} exited with {}:\n{}", self.command_line(), output.code, output.all().trim_end());
        }
        Ok(output.stdout)
    }

    /// Runs a program that is expected to fail, and returns its stdout and stderr.
    pub fn fail(&self) -> Result<String> {
        let output = self.output()?;
        if output.code == 0 {
            bail!(
                "{} should have failed, but succeeded with output:\n{}",
                self.command_line(),
                output.all().trim_end()
            );
        }
        Ok(output.all())
    }
}

fn collect(mut stream: impl Read + Send + 'static) -> JoinHandle<String> {
    thread::spawn(move || {
        let mut bytes = Vec::new();
        let _ = stream.read_to_end(&mut bytes);
        String::from_utf8_lossy(&bytes).into_owned()
    })
}

/// Returns whether the process exits within the timeout.
pub(crate) fn exits_within(child: &Child, timeout: Duration) -> Result<bool> {
    let pidfd = pidfd_open(Pid::from_child(child), PidfdFlags::empty()).context("cannot open a pidfd")?;
    let mut fds = [PollFd::new(&pidfd, PollFlags::IN)];
    let timeout = Timespec::try_from(timeout).context("timeout is too large")?;
    Ok(poll(&mut fds, Some(&timeout)).context("cannot wait for a process")? > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_include_output_and_timeout() {
        let stdout = Program::new(["cat"]).input("hello").run().expect("it runs");
        assert_eq!(stdout, "hello");
        let error = Program::new(["sh", "-c", "echo out; echo err >&2; exit 3"]).run().expect_err("it fails");
        assert!(error.to_string().ends_with("exited with 3:\nout\nerr"), "{error}");
        let error = Program::new(["sleep", "60"]).timeout(Duration::from_millis(50)).run().expect_err("too slow");
        assert!(error.to_string().contains("timed out after 50ms"), "{error}");
    }
}
