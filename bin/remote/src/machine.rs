//! A machine without a cluster. Commands ask for its server or its sockets only if they have found no kubeconfig.

use std::path::PathBuf;

use anyhow::{Result, bail};
use async_trait::async_trait;
use corten_cli::connection::ClusterOptions;
use corten_cli::{ClusterDirs, LocalServer, Machine};
use corten_compose::{Connection, Host};

pub(crate) const NO_KUBECONFIG: &str = "no kubeconfig: KUBECONFIG is not set, and ~/.kube/config does not exist
hint: `corten user add NAME` on a server prints one; save it there, or name it with --kubeconfig";

pub(crate) struct Workstation;

impl Machine for Workstation {
    fn is_client(&self) -> bool {
        true
    }

    fn has_cluster(&self, _: &ClusterDirs) -> bool {
        false
    }

    fn run_dir(&self, _: &ClusterDirs) -> Result<PathBuf> {
        bail!(NO_KUBECONFIG)
    }

    fn docker_socket(&self, _: &ClusterDirs) -> Result<PathBuf> {
        bail!(NO_KUBECONFIG)
    }

    fn running_server(&self, _: &ClusterDirs) -> Result<LocalServer> {
        bail!(NO_KUBECONFIG)
    }

    fn missing_dashboard(&self) -> Option<String> {
        Some("the client has no dashboard".to_owned())
    }
}

pub(crate) struct ComposeHost<'a>(pub(crate) &'a ClusterOptions);

#[async_trait(?Send)]
impl Host for ComposeHost<'_> {
    fn node_name(&self) -> Option<String> {
        None
    }

    async fn connect(&self) -> Result<Connection> {
        corten_common::compose::connect(self.0, &Workstation).await
    }
}
