//! The sandboxes of `RUN` steps. A build reuses them, because a network namespace costs more than a short step.

use std::sync::Arc;

use corten_runtime::PodSpec;
use futures::future::join_all;

use super::Build;
use crate::{Error, NetworkMode, Result};

const DEFAULT_HOSTNAME: &str = "buildkitsandbox";

#[derive(Default)]
pub(super) struct Sandboxes {
    /// Every sandbox that may exist.
    created: Vec<(String, NetworkMode)>,
    idle: Vec<Sandbox>,
}

pub(super) struct Sandbox {
    pub(super) id: String,
    network: NetworkMode,
    pub(super) resolv_conf: String,
}

impl Build {
    /// Returns a sandbox that no other step is using.
    pub(super) async fn take_sandbox(self: &Arc<Self>, network: NetworkMode) -> Result<Sandbox> {
        if let Some(pod) = self.pod_for(network) {
            return Ok(Sandbox { id: pod.container.pod_uid.clone(), network, resolv_conf: pod.resolv_conf.clone() });
        }
        let id = format!("build-{:.24}", self.unique_id());
        {
            let mut sandboxes = self.sandboxes.lock();
            if let Some(index) = sandboxes.idle.iter().position(|sandbox| sandbox.network == network) {
                return Ok(sandboxes.idle.swap_remove(index));
            }
            sandboxes.created.push((id.clone(), network));
        }
        let spec = PodSpec {
            uid: id.clone(),
            namespace: "build".to_owned(),
            name: self.id.clone(),
            hostname: self.hostname().to_owned(),
            host_network: network == NetworkMode::Host,
            qos: "Burstable".to_owned(),
            ..PodSpec::default()
        };
        let config = &self.shared.config;
        let resolv_conf = match (network, config.engine.create_pod(spec).await?.netns) {
            (NetworkMode::Default, Some(netns)) => config
                .network
                .connect(&id, &netns, self.request.network_name.as_deref())
                .await
                .map_err(Error::context("cannot connect the step to the network"))?,
            (NetworkMode::Host, _) => tokio::fs::read_to_string("/etc/resolv.conf").await.unwrap_or_default(),
            _ => String::new(),
        };
        Ok(Sandbox { id, network, resolv_conf })
    }

    pub(super) fn return_sandbox(&self, sandbox: Sandbox) {
        if self.pod_for(sandbox.network).is_none() {
            self.sandboxes.lock().idle.push(sandbox);
        }
    }

    pub(super) async fn remove_sandboxes(&self) {
        let (created, config) = (std::mem::take(&mut *self.sandboxes.lock()).created, &self.shared.config);
        let remove = |(id, network): (String, NetworkMode)| async move {
            if network == NetworkMode::Default {
                config.network.disconnect(&id).await;
            }
            if let Err(error) = config.engine.remove_pod(&id).await {
                tracing::warn!(sandbox = id, %error, "cannot remove the sandbox of a build");
            }
        };
        join_all(created.into_iter().map(remove)).await;
    }

    pub(super) fn hostname(&self) -> &str {
        self.request.build_args.get("BUILDKIT_SANDBOX_HOSTNAME").map_or(DEFAULT_HOSTNAME, String::as_str)
    }

    /// The content of /etc/hosts.
    pub(super) fn hosts(&self) -> String {
        let local = format!("127.0.0.1\tlocalhost {}\n::1\tlocalhost ip6-localhost ip6-loopback\n", self.hostname());
        self.request.extra_hosts.iter().fold(local, |hosts, (name, address)| format!("{hosts}{address}\t{name}\n"))
    }
}
