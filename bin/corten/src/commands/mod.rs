//! The commands, one file each.

mod api;
mod build;
mod completion;
mod compose;
mod containers;
mod dashboard;
mod doctor;
mod down;
mod explain_scheduling;
mod history;
mod hollow;
mod image;
mod install;
mod join;
mod join_server;
mod member;
pub(crate) mod oci;
mod registry;
mod reset;
mod search_logs;
mod shutdown;
mod snapshot;
mod status;
mod store;
mod token;
mod uninstall;
mod up;
mod version;
mod why;

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context;
use clap::{Args, Parser, Subcommand, ValueEnum};

use crate::options::file;
use crate::settings::{DATA_DIR, RUN_DIR, Settings};

/// A complete Kubernetes distribution in one binary.
#[derive(Parser)]
#[command(name = "corten", version, max_term_width = 100)]
pub(crate) struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Start a cluster on this machine: API server, controllers, scheduler and node; or restart a worker
    Up(up::Arguments),
    /// Add this machine to a cluster, as a worker or as a server
    Join(join::Arguments),
    /// Search the logs of pods on all nodes, including deleted pods
    SearchLogs(Box<search_logs::Arguments>),
    /// Follow the logs of all pods of a Deployment or another object, including later ones
    Tail(Box<search_logs::TailArguments>),
    /// Manage the tokens with which machines join the cluster
    #[command(subcommand)]
    Token(token::Token),
    /// Manage the servers that replicate the store
    #[command(subcommand)]
    Member(member::Member),
    /// Back up and restore the control plane
    #[command(subcommand)]
    Snapshot(Box<snapshot::Snapshot>),
    /// Verify or repair this server's store, or rotate its encryption key
    #[command(subcommand)]
    Store(store::Store),
    /// Show the status of the cluster, its node and its pods
    Status(status::Arguments),
    /// Print a one-time link that signs in to the web dashboard
    Dashboard(dashboard::Arguments),
    /// Explain why an object is unhealthy, or list everything that is, with causes and next steps
    Why(why::Arguments),
    /// Check whether this machine can run pods and suggest fixes; accepts the options of `up`
    Doctor(doctor::Arguments),
    /// Run the cluster as a systemd service; accepts the options of `up` and adds them to the configuration file
    Install(install::Arguments),
    /// Stop the cluster and remove its systemd service; data is preserved
    Uninstall,
    /// Stop the pods gracefully, then the cluster; data is preserved
    Down(down::Arguments),
    /// Perform a graceful node shutdown: terminate pods in priority order, then exit
    Shutdown(shutdown::Arguments),
    /// Stop the cluster and delete all of its data
    Reset(reset::Arguments),
    /// Show why a pod was scheduled to its node, or why it is unschedulable
    ExplainScheduling(explain_scheduling::Arguments),
    /// Show who changed which objects and when, with field diffs
    History(history::Arguments),
    /// Revert a change from `corten history`, or restore a deleted object
    Undo(history::undo::Arguments),
    /// Run hollow nodes (simulated, without containers) for scale testing
    Hollow(hollow::Arguments),
    /// Build an image from a Dockerfile; pods can use it without a push
    Build(Box<build::Arguments>),
    #[command(flatten)]
    Containers(containers::Containers),
    /// Manage container images on this machine
    #[command(subcommand)]
    Image(image::Image),
    /// Show or free the disk space of the cluster's image registry
    Registry(registry::Arguments),
    /// Run a Compose file as cluster workloads
    Compose(Box<compose::Arguments>),
    /// Run OCI bundles; a runc-compatible runtime for containerd, Podman and Docker
    Oci(Box<oci::Arguments>),
    /// Print a shell completion script
    Completion(completion::Arguments),
    /// Print version information
    Version(version::Arguments),
}

impl Cli {
    pub(crate) fn run(self) -> anyhow::Result<ExitCode> {
        // A stricter inherited umask would make volumes and /etc/hosts unreadable in non-root containers.
        rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
        match self.command {
            Command::Up(arguments) => up::run(&arguments),
            Command::Join(arguments) => join::run(&arguments),
            Command::SearchLogs(arguments) => search_logs::run(&arguments).map(|()| ExitCode::SUCCESS),
            Command::Tail(arguments) => search_logs::tail(*arguments).map(|()| ExitCode::SUCCESS),
            Command::Token(token) => token::run(&token),
            Command::Member(member) => member::run(&member),
            Command::Snapshot(snapshot) => snapshot::run(&snapshot),
            Command::Store(store) => store::run(&store),
            Command::Doctor(arguments) => doctor::run(&arguments),
            Command::Install(arguments) => install::run(&arguments),
            Command::Uninstall => uninstall::run(),
            Command::Completion(arguments) => Ok(completion::run(&arguments)),
            Command::Status(arguments) => status::run(&arguments),
            Command::Dashboard(arguments) => dashboard::run(&arguments),
            Command::Why(arguments) => why::run(&arguments),
            Command::Down(arguments) => down::run(&arguments),
            Command::Shutdown(arguments) => shutdown::run(&arguments),
            Command::Reset(arguments) => reset::run(&arguments),
            Command::ExplainScheduling(arguments) => explain_scheduling::run(&arguments),
            Command::History(arguments) => history::run(&arguments),
            Command::Undo(arguments) => history::undo::run(&arguments),
            Command::Hollow(arguments) => hollow::run(arguments),
            Command::Build(arguments) => build::run(&arguments),
            Command::Containers(command) => containers::run(&command),
            Command::Image(image) => image::run(image),
            Command::Registry(arguments) => registry::run(&arguments),
            Command::Compose(arguments) => compose::run(&arguments),
            Command::Oci(arguments) => oci::run(*arguments),
            Command::Version(arguments) => version::run(&arguments),
        }
    }
}

// Selects the cluster that a command works on.
#[derive(Default, Args)]
struct DataDir {
    /// Directory for persistent state [default: from the configuration file, or /var/lib/corten]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Configuration file [default: /etc/corten/config.yaml, if it exists]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
}

impl DataDir {
    fn path(&self) -> anyhow::Result<PathBuf> {
        let path = match &self.data_dir {
            Some(path) => path.clone(),
            None => file::data_dir(self.config.as_deref())?.unwrap_or(DATA_DIR.into()),
        };
        std::path::absolute(path).context("cannot resolve --data-dir")
    }
}

#[derive(Default, Args)]
struct ClusterDirs {
    #[command(flatten)]
    data: DataDir,
    /// Directory for runtime state [default: the one that the cluster was started with]
    #[arg(long, value_name = "DIR")]
    run_dir: Option<PathBuf>,
}

impl ClusterDirs {
    /// Returns the absolute paths of the data directory and the run directory.
    fn absolute(&self) -> anyhow::Result<(PathBuf, PathBuf)> {
        let data_dir = self.data.path()?;
        let run_dir = match &self.run_dir {
            Some(path) => std::path::absolute(path).context("cannot resolve --run-dir")?,
            None => Settings::load(&data_dir)?.map_or(RUN_DIR.into(), |settings| settings.run_dir),
        };
        Ok((data_dir, run_dir))
    }

    /// Returns the settings of the server on this machine, and its run directory.
    fn server(&self) -> anyhow::Result<(Settings, PathBuf)> {
        let (data_dir, run_dir) = self.absolute()?;
        let settings = Settings::load(&data_dir)?.with_context(|| {
            format!("there is no cluster in {}: start one with `corten up`, or pass its --data-dir", data_dir.display())
        })?;
        settings.require_server().map(|()| (settings, run_dir))
    }

    /// Like [`Self::server`], and fails unless it is running.
    fn running_server(&self) -> anyhow::Result<(Settings, PathBuf)> {
        let (settings, run_dir) = self.server()?;
        let is_running = crate::instance::find(&run_dir)?.is_some();
        anyhow::ensure!(is_running, "the cluster is not running: start it with `corten up`");
        Ok((settings, run_dir))
    }
}

/// Output format.
#[derive(Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
enum Output {
    /// Human-readable text.
    #[default]
    Text,
    /// Machine-readable JSON.
    Json,
}
