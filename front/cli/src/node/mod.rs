//! `corten node`.

mod add;
mod reboot;
mod remove;
mod rotate_key;

use std::process::ExitCode;

use crate::Machine;

#[derive(clap::Subcommand)]
pub(crate) enum Command {
    /// Install Corten on a machine over SSH, after running `doctor` there, and join it to the cluster
    Add(Box<add::Arguments>),
    /// Drain, reboot and uncordon nodes one at a time, respecting the quorum and disruption budgets
    Reboot(reboot::Arguments),
    /// Delete a worker's Node, and revoke its certificates, the tokens of its pods and the join tokens
    Remove(remove::Arguments),
    /// Make nodes replace their WireGuard key, one at a time
    RotateKey(rotate_key::Arguments),
}

pub(crate) fn run(command: Command, machine: &dyn Machine) -> anyhow::Result<ExitCode> {
    match command {
        Command::Add(arguments) => add::run(&arguments, machine).map(|()| ExitCode::SUCCESS),
        Command::Reboot(arguments) => reboot::run(&arguments, machine).map(|()| ExitCode::SUCCESS),
        Command::Remove(arguments) => remove::run(arguments, machine),
        Command::RotateKey(arguments) => rotate_key::run(&arguments, machine).map(|()| ExitCode::SUCCESS),
    }
}
