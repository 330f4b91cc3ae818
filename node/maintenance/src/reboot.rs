//! A node's part in its reboot.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, ensure};
use corten_admin_api::reboots::Order;
use corten_admin_api::upgrades::NodeMessage;
use tokio::process::Command;

use crate::follower::{Follower, summarize};

const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
/// The command is not repeated sooner. By then, the shutdown has ended this process.
const SHUTDOWN_TIME: Duration = Duration::from_mins(10);

impl Follower {
    pub(crate) async fn reboot(&self, order: Order) -> anyhow::Result<()> {
        let boot_id = std::fs::read_to_string(BOOT_ID).context("cannot read the boot ID")?.trim().to_owned();
        let result = match order {
            Order::Check => self.reboot_command().map(|_| boot_id),
            Order::End(ended) if ended != boot_id => return Ok(()),
            Order::End(_) => match self.run_reboot_command().await {
                Ok(()) => {
                    tokio::time::sleep(SHUTDOWN_TIME).await;
                    return Ok(());
                }
                Err(error) => Err(error),
            },
        };
        self.send(&NodeMessage::Reboot(result.map_err(|error| summarize(&error)))).await
    }

    fn reboot_command(&self) -> anyhow::Result<&str> {
        if let Some(command) = &self.live.started().options.reboot_command {
            return Ok(command);
        }
        let cgroups = std::fs::read_to_string("/proc/self/cgroup")?;
        ensure!(
            cgroups.lines().any(|line| line.ends_with("/corten.service")),
            "corten is not a systemd service there, and would not return: run `corten install`, or set --reboot-command"
        );
        Ok("systemctl reboot")
    }

    async fn run_reboot_command(&self) -> anyhow::Result<()> {
        let command = self.reboot_command()?;
        tracing::info!(command, "rebooting");
        let output = Command::new("sh").args(["-c", command]).stdin(Stdio::null()).output().await;
        let output = output.context("cannot run sh")?;
        let printed = String::from_utf8_lossy(&output.stderr);
        // The shutdown may end the command itself.
        ensure!(
            output.status.code().unwrap_or(0) == 0,
            "its reboot command failed ({}): {}",
            output.status,
            printed.trim()
        );
        Ok(())
    }
}
