//! Connects `RUN` steps to Docker networks.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use corten_build::BuildNetwork;
use serde_json::{Value, json};

use crate::error::{Error, Result};
use crate::networks::{Member, Mode, Networks, Requested};

pub(super) struct StepNetwork {
    pub(super) networks: Arc<Networks>,
    /// Directory for temporary files, which is emptied when the builder opens.
    pub(super) run_dir: PathBuf,
}

#[async_trait]
impl BuildNetwork for StepNetwork {
    async fn connect(&self, sandbox: &str, netns: &Path, network: Option<&str>) -> Result<String, String> {
        let Some(network) = network else {
            return self.networks.connect_temporary(sandbox, netns).await.map_err(|error| error.message);
        };
        let dir = self.run_dir.join(sandbox);
        let member =
            Member { id: sandbox, name: sandbox, hostname: "", domain_name: "", dir: &dir, netns: Some(netns) };
        let resolv_conf = self.join(member, network).await;
        let _ = tokio::fs::remove_dir_all(&dir).await;
        resolv_conf.map_err(|error| error.message)
    }

    async fn disconnect(&self, sandbox: &str) {
        self.networks.disconnect_temporary(sandbox).await;
    }
}

impl StepNetwork {
    /// Connects a sandbox like a container, and returns the content of its resolv.conf.
    async fn join(&self, member: Member<'_>, network: &str) -> Result<String> {
        let mut attachments = self.networks.prepare(Requested {
            host_config: &json!({"NetworkMode": network}),
            networking_config: Value::Null,
            exposed_ports: Vec::new(),
            mac_address: "",
            network_disabled: false,
        })?;
        if !matches!(attachments.mode(), Mode::Private) {
            return Err(Error::bad_request(format!("network {network} is the host's: use the name host")));
        }
        tokio::fs::create_dir(member.dir).await.map_err(Error::io("create a directory for a build step"))?;
        self.networks.start(member, &mut attachments).await?;
        tokio::fs::read_to_string(member.dir.join("resolv.conf")).await.map_err(Error::io("read resolv.conf"))
    }
}
