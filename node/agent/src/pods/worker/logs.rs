//! Keeps a pod's logs where collectors and searches find them. A failure here never keeps a container from running.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use corten_log_query::Origin;
use corten_log_search::PodInfo;
use kube::ResourceExt;

use super::Worker;
use crate::lookup::{ContainerView, PodView};
use crate::pod_logs::PodLogs;
use crate::pods::model::ContainerSlot;

impl Worker {
    pub(super) fn logs(&self) -> PodLogs {
        let (namespace, name) = (self.pod.namespace().unwrap_or_default(), self.pod.name_any());
        PodLogs(self.shared.config.pod_log_dir(&namespace, &name, &self.uid))
    }

    pub(super) fn log_dir(&self, container: &str) -> PathBuf {
        self.logs().0.join(container)
    }

    /// Tells log searches about the pod's labels and the attempts that have exited.
    pub(super) fn update_log_catalog(&self, view: &PodView) {
        let metadata = &self.pod.metadata;
        // A static pod has neither a creation time nor a resourceVersion.
        let created = metadata.creation_timestamp.as_ref().map_or_else(|| self.now(), |time| time.0).as_second();
        let revision = metadata.resource_version.as_deref().and_then(|version| version.parse().ok()).unwrap_or(0);
        let info = PodInfo {
            namespace: self.pod.namespace().unwrap_or_default(),
            name: self.pod.name_any(),
            uid: self.uid.clone(),
            labels: self.pod.labels().clone(),
            origin: Origin { created, revision },
        };
        let exited = |container: &ContainerView| {
            (container.name.clone(), container.attempt + u32::from(container.id.is_some() && !container.running))
        };
        self.shared.log_catalog.update(info, view.containers.iter().map(exited).collect());
    }

    /// Moves the log of an old attempt to the archive.
    pub(super) async fn archive_log(&self, container: &str, attempt: u32) {
        let (catalog, uid, container) = (Arc::clone(&self.shared.log_catalog), self.uid.clone(), container.to_owned());
        let _ = corten_base::blocking(move || catalog.archive_attempt(&uid, &container, attempt)).await;
    }

    /// Brings the pod's log directory and its containers' links up to date. Idempotent.
    pub(super) async fn reconcile_logs(&self) {
        let Some(root) = self.shared.config.pod_logs_dir.clone() else { return };
        let (namespace, name) = (self.pod.namespace().unwrap_or_default(), self.pod.name_any());
        let slots = self.observed.slots.values();
        let has_writers = slots.clone().any(ContainerSlot::is_running);
        let containers: Vec<_> = slots.flat_map(|slot| [&slot.newest, &slot.previous]).flatten().cloned().collect();
        let (logs, directory) = (self.logs(), root.clone());
        let work = corten_base::blocking(move || {
            let moved = logs.move_to(&directory, has_writers);
            moved.and(containers.iter().try_for_each(|container| logs.link(&namespace, &name, container)))
        });
        if let Err(error) = work.await.unwrap_or_else(|error| Err(io::Error::other(error))) {
            let message =
                format!("Log collectors will miss this pod: cannot use --pod-logs-dir {}: {error}", root.display());
            self.events.warning(None, "FailedPodLogsDir", message);
        }
    }
}
