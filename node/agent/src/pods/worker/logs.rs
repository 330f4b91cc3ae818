//! Keeps a pod's logs where collectors find them. A failure here never keeps a container from running.

use std::io;
use std::path::PathBuf;

use kube::ResourceExt;

use super::Worker;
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
