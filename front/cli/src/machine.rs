//! The cluster on this machine, which commands use unless a kubeconfig names another.

use std::path::PathBuf;

use clap::Args;

// Selects the cluster that a command works on.
#[derive(Clone, Default, Args)]
#[expect(missing_docs, reason = "a comment would replace the help text of the command")]
pub struct DataDir {
    /// Directory for persistent state [default: from the configuration file, or /var/lib/corten]
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Configuration file [default: /etc/corten/config.yaml, if it exists]
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
}

#[derive(Clone, Default, Args)]
#[expect(missing_docs, reason = "a comment would replace the help text of the command")]
pub struct ClusterDirs {
    #[command(flatten)]
    pub data: DataDir,
    /// Directory for runtime state [default: the one that the cluster was started with]
    #[arg(long, value_name = "DIR")]
    pub run_dir: Option<PathBuf>,
}

/// A server that runs on this machine.
pub struct LocalServer {
    /// The URL of its API.
    pub url: String,
    /// The same at its external address, if it has one.
    pub external_url: Option<String>,
    /// Its run directory.
    pub run_dir: PathBuf,
}

/// Finds the cluster on this machine. The host code implements it.
pub trait Machine {
    /// Whether this program has no server, so that all commands default to kubectl's kubeconfig.
    fn is_client(&self) -> bool {
        false
    }

    /// Whether `dirs` names a cluster, or this user has access to the default one. It need not be running.
    fn has_cluster(&self, dirs: &ClusterDirs) -> bool;

    /// Returns the run directory, which has the control socket.
    fn run_dir(&self, dirs: &ClusterDirs) -> anyhow::Result<PathBuf>;

    /// Returns the socket of the Docker API.
    fn docker_socket(&self, dirs: &ClusterDirs) -> anyhow::Result<PathBuf>;

    /// Fails unless this machine is a server, and it is running.
    fn running_server(&self, dirs: &ClusterDirs) -> anyhow::Result<LocalServer>;

    /// Returns why this binary has no dashboard, if it has none.
    fn missing_dashboard(&self) -> Option<String>;
}
