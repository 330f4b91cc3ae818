//! Events of one pod. Their messages are not logged, because they may quote a command line with Secret data.

use std::sync::Arc;

use corten_api::api::core::v1::{ObjectReference, Pod};
use corten_base::Clock;
use corten_client::{EventCode, Recorder, reference};

use crate::api_pod::{ContainerKind, container_named};

/// Records events about a pod or one of its containers. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Events {
    recorder: Arc<Recorder>,
    clock: Clock,
    pod: Arc<Pod>,
}

impl Events {
    pub(crate) fn new(recorder: Arc<Recorder>, clock: Clock, pod: Arc<Pod>) -> Self {
        Self { recorder, clock, pod }
    }

    pub(crate) fn normal(&self, container: Option<&str>, reason: &str, message: impl Into<String>) {
        tracing::debug!(container, reason, "recorded event");
        self.recorder.normal(&self.clock, self.object(container), reason, message);
    }

    pub(crate) fn warning(&self, container: Option<&str>, reason: &str, message: impl Into<String>) {
        tracing::debug!(container, reason, "recorded warning event");
        self.recorder.warning(&self.clock, self.object(container), reason, message);
    }

    /// Records a warning about the whole pod, which may have a code.
    pub(crate) fn coded_warning(&self, reason: &str, message: String, code: Option<EventCode>) {
        tracing::debug!(reason, "recorded warning event");
        self.recorder.coded_warning(&self.clock, self.object(None), reason, message, code);
    }

    fn object(&self, container: Option<&str>) -> ObjectReference {
        let field_path = container.and_then(|name| {
            let list = match container_named(&self.pod, name)?.0 {
                ContainerKind::Main => "containers",
                ContainerKind::Init | ContainerKind::Sidecar => "initContainers",
                ContainerKind::Ephemeral => "ephemeralContainers",
            };
            Some(format!("spec.{list}{{{name}}}"))
        });
        ObjectReference { field_path, ..reference(&*self.pod) }
    }
}
