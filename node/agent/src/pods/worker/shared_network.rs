//! Pods that use the network namespace of another pod, its owner. Such a pod has no address of its own.
//!
//! It fails when its owner is gone, so that its controller creates one beside the owner's successor.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use corten_api::pod_options::PodOptions;
use corten_base::Timestamp;
use kube::ResourceExt;
use tokio::sync::watch;

use super::Worker;
use crate::lookup::PodView;
use crate::pods::admission::Rejection;

/// How long a pod waits for its owner to start on this node.
const OWNER_TIMEOUT: Duration = Duration::from_secs(120);
const LOST: &str = "NetworkOwnerLost";

/// The state of a pod's use of another's network.
#[derive(Default)]
pub(super) enum SharedNetwork {
    #[default]
    Unused,
    Waiting {
        since: Timestamp,
    },
    /// The paths of the network namespace, through the owner and through this pod.
    Joined([PathBuf; 2]),
}

/// The network of an owner.
pub(super) struct Owner {
    pub(super) netns: PathBuf,
    pub(super) ips: Vec<IpAddr>,
}

impl Worker {
    /// Returns the owner of the pod's network; `None` if the pod has its own.
    pub(super) async fn network_owner(&mut self, options: &PodOptions) -> Result<Option<Owner>, String> {
        if options.network_of.is_empty() {
            return Ok(None);
        }
        if !matches!(self.shared_network, SharedNetwork::Waiting { .. }) {
            self.shared_network = SharedNetwork::Waiting { since: self.now() };
        }
        let views = self.shared.lookup.pods();
        let view = views.iter().find(|view| view.uid != self.uid && self.is_owner(view, &options.network_of));
        let missing = || format!("no running pod on this node has the labels {:?}", options.network_of);
        let view = view.ok_or_else(missing)?;
        let sandboxes = self.shared.config.runtime.list().await.map_err(|error| error.message)?;
        let netns = sandboxes.into_iter().find(|sandbox| sandbox.uid == view.uid).and_then(|sandbox| sandbox.netns);
        let netns = netns.ok_or_else(|| format!("pod {} has no network of its own", view.pod.name_any()))?;
        Ok(Some(Owner { netns, ips: view.ips.clone() }))
    }

    fn is_owner(&self, view: &PodView, labels: &BTreeMap<String, String>) -> bool {
        view.pod.metadata.namespace == self.pod.metadata.namespace
            && view.pod.metadata.deletion_timestamp.is_none()
            && labels.iter().all(|(key, value)| view.pod.labels().get(key) == Some(value))
            && !view.ips.is_empty()
            && view.is_running()
    }

    /// Fails the pod if its network is no longer its owner's, or if no owner has come.
    pub(super) fn check_network_owner(&mut self) {
        let is_lost = match &self.shared_network {
            SharedNetwork::Waiting { since } => *since + OWNER_TIMEOUT <= self.now(),
            state => state.is_lost(),
        };
        if !is_lost {
            return;
        }
        self.shared_network = SharedNetwork::Unused;
        if !self.is_ending() {
            let message = "the pod whose network it uses is gone".to_owned();
            self.events.warning(None, LOST, message.clone());
            self.observed.rejection = Some(Rejection { reason: LOST.to_owned(), message });
        }
    }
}

impl SharedNetwork {
    /// Returns when the owner is gone. `views` changes with the node's pods.
    pub(super) async fn lost(&self, views: &mut watch::Receiver<u64>) {
        while matches!(self, Self::Joined(_)) && views.changed().await.is_ok() {
            if self.is_lost() {
                return;
            }
        }
        std::future::pending::<()>().await;
    }

    fn is_lost(&self) -> bool {
        let inode = |path: &Path| path.metadata().ok().map(|metadata| metadata.ino());
        matches!(self, Self::Joined([owner, pod]) if inode(pod).is_some_and(|id| inode(owner) != Some(id)))
    }
}
