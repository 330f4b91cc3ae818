//! Container lifecycle hooks: `postStart` and `preStop`.
//!
//! Behaviour: pkg/kubelet/lifecycle/handlers.go of Kubernetes v1.36.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use corten_api::api::core::v1::{Container, LifecycleHandler, Pod};

use super::result::ProbeResult;
use super::{exec, http, prober};
use crate::ports::Runtime;

/// User-Agent of HTTP hooks.
const AGENT: &str = "kube-lifecycle/1.36";
/// Exec hooks have no timeout: the caller drops the future when its deadline passes.
const FOREVER: Duration = Duration::from_secs(u32::MAX as u64);

/// A hook of a running container.
pub(crate) struct Hook {
    pub(crate) runtime: Arc<dyn Runtime>,
    pub(crate) pod: Arc<Pod>,
    pub(crate) container: Container,
    /// Runtime container ID.
    pub(crate) id: String,
    pub(crate) pod_ip: Option<IpAddr>,
    pub(crate) handler: LifecycleHandler,
}

impl Hook {
    /// Runs the hook to completion. The error message names the hook and the cause.
    pub(crate) async fn run(self) -> Result<(), String> {
        let name = &self.container.name;
        if let Some(action) = &self.handler.exec {
            let command = action.command.clone().unwrap_or_default();
            let uid = self.pod.metadata.uid.as_deref().unwrap_or_default();
            let failed =
                |why: String| format!("Exec lifecycle hook ({command:?}) for Container {name:?} failed - {why}");
            return match exec::run(&self.runtime, uid, &self.id, &command, FOREVER).await {
                ProbeResult::Healthy | ProbeResult::Warning(_) => Ok(()),
                ProbeResult::Unhealthy(output) => Err(failed(format!("message: {output:?}"))),
                ProbeResult::Unknown(error) => Err(failed(format!("error: {error}"))),
            };
        }
        if let Some(action) = &self.handler.http_get {
            let path = action.path.as_deref().unwrap_or_default();
            let failed = |why| format!("HTTP lifecycle hook ({path}) for Container {name:?} failed - error: {why}");
            let host = action.host.clone().filter(|host| !host.is_empty());
            let host = host.or_else(|| self.pod_ip.map(|ip| ip.to_string()));
            let host = host.ok_or_else(|| failed("failed to find networking container".to_owned()))?;
            let mut target = prober::target(action, &self.container, host).map_err(failed)?;
            if !target.headers.iter().any(|(name, _)| name.eq_ignore_ascii_case("user-agent")) {
                target.headers.push(("User-Agent".to_owned(), AGENT.to_owned()));
            }
            return http::notify(&target).await.map_err(failed);
        }
        if let Some(action) = &self.handler.sleep {
            tokio::time::sleep(Duration::from_secs(u64::try_from(action.seconds).unwrap_or(0))).await;
            return Ok(());
        }
        // As upstream: the API accepts tcpSocket, but it is not implemented.
        Err(format!("Cannot run handler of Container {name:?}: it is neither exec nor httpGet nor sleep"))
    }
}
