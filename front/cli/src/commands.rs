//! The list of the commands of this crate.

use std::process::ExitCode;

use crate::{
    Machine, alert, block_on, build, certificate, config, dashboard, explain_scheduling, history, registry,
    search_logs, token, why,
};

#[derive(clap::Subcommand)]
#[expect(missing_docs, reason = "a comment would replace the help text of the program")]
#[expect(private_interfaces, reason = "only clap constructs the arguments")]
pub enum Command {
    /// Show and change the options of the cluster
    Config(config::Arguments),
    /// Replace the cluster's CA and service account key
    #[command(subcommand)]
    Certificate(certificate::Certificate),
    /// Search the logs of pods on all nodes, including deleted pods
    SearchLogs(Box<search_logs::Arguments>),
    /// Follow the logs of all pods of a Deployment or another object, including later ones
    Tail(Box<search_logs::TailArguments>),
    /// Manage the tokens with which machines join the cluster
    #[command(subcommand)]
    Token(token::Token),
    /// Add users and print their kubeconfigs, or revoke their access
    #[command(subcommand)]
    User(crate::user::Command),
    /// Upgrade all nodes to a release without restarting containers, or roll that back
    Upgrade(Box<crate::upgrade::Arguments>),
    /// Add a machine over SSH, reboot nodes one at a time, or remove a worker
    #[command(subcommand)]
    Node(crate::node::Command),
    /// Sign in through the cluster's identity provider or as a CI job, and write a kubeconfig entry
    Login(Box<crate::login::Arguments>),
    /// Print a one-time link that signs in to the web dashboard
    Dashboard(dashboard::Arguments),
    /// Explain why an object is unhealthy, or list everything that is, with causes and next steps
    Why(why::Arguments),
    /// Test the targets of alerts, list the alerts, or silence some
    Alert(alert::Arguments),
    /// Show why a pod was scheduled to its node, or why it is unschedulable
    ExplainScheduling(explain_scheduling::Arguments),
    /// Show who changed which objects and when, with field diffs
    History(history::Arguments),
    /// Revert a change from `corten history`, or restore a deleted object
    Undo(history::undo::Arguments),
    /// Show or free the disk space of the cluster's image registry
    Registry(registry::Arguments),
    /// Turn the export of another cluster into manifests for this one, and report what needs a decision
    Migrate(crate::migrate::Arguments),
    /// Build an image from a Dockerfile, on this node or with a kubeconfig; pods can use it at once
    Build(Box<build::Arguments>),
}

impl Command {
    /// Runs the command. Without a kubeconfig, it uses the cluster of `machine`.
    pub fn run(self, machine: &dyn Machine) -> anyhow::Result<ExitCode> {
        match self {
            Self::Config(arguments) => config::run(&arguments, machine),
            Self::Certificate(command) => certificate::run(&command, machine),
            Self::SearchLogs(arguments) => search_logs::run(&arguments, machine).map(|()| ExitCode::SUCCESS),
            Self::Tail(arguments) => search_logs::tail(*arguments, machine).map(|()| ExitCode::SUCCESS),
            Self::Token(token) => token::run(&token, machine),
            Self::User(command) => crate::user::run(&command, machine),
            Self::Upgrade(arguments) => block_on(Box::pin(crate::upgrade::run(&arguments, machine))),
            Self::Node(command) => crate::node::run(command, machine),
            Self::Login(arguments) => crate::login::run(&arguments),
            Self::Dashboard(arguments) => dashboard::run(&arguments, machine),
            Self::Why(arguments) => why::run(&arguments, machine),
            Self::Alert(arguments) => alert::run(&arguments, machine),
            Self::ExplainScheduling(arguments) => explain_scheduling::run(&arguments, machine),
            Self::History(arguments) => history::run(&arguments, machine),
            Self::Undo(arguments) => history::undo::run(&arguments, machine),
            Self::Registry(arguments) => registry::run(&arguments, machine),
            Self::Migrate(arguments) => crate::migrate::run(&arguments).map(|()| ExitCode::SUCCESS),
            Self::Build(arguments) => block_on(Box::pin(arguments.run(machine))),
        }
    }
}
