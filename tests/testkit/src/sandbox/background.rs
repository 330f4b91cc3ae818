//! Background processes of a test.

use std::process::{Child, Command};
use std::time::Duration;

use anyhow::{Context, Result, bail};

use crate::program::{Program, exits_within};

/// A program that is killed when this is dropped.
pub struct Background {
    child: Child,
    command_line: String,
}

impl Background {
    pub(super) fn start(program: &Program, prepare: impl FnOnce(&mut Command)) -> Result<Self> {
        Ok(Self { child: program.spawn(prepare)?, command_line: program.command_line() })
    }

    /// Process id.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns whether the process is still running.
    pub fn is_running(&self) -> Result<bool> {
        Ok(!exits_within(&self.child, Duration::ZERO)?)
    }

    /// Waits up to `timeout` for the process to exit and returns its exit code.
    pub fn wait(mut self, timeout: Duration) -> Result<i32> {
        if !exits_within(&self.child, timeout)? {
            bail!("{} timed out after {timeout:?}", self.command_line);
        }
        Ok(self.child.wait().context("cannot wait")?.code().unwrap_or(-1))
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_times_out() {
        let start = |seconds: &str| Background::start(&Program::new(["sleep", seconds]), |_| {}).expect("it runs");
        let slow = start("60");
        assert!(slow.is_running().expect("known"));
        let error = slow.wait(Duration::from_millis(50)).expect_err("too slow");
        assert_eq!(error.to_string(), "sleep 60 timed out after 50ms");
        assert_eq!(start("0").wait(Duration::from_secs(10)).expect("it ends"), 0);
    }
}
