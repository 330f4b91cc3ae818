//! The containers of services on this node, which can be signalled and can run commands.
//!
//! The client gains no access by that, because the socket already makes it root on this node. That is not true of other
//! nodes, so their containers are refused.

use std::sync::Arc;

use corten_runtime::{Engine, ExecOptions, ExecSpec, Session};
use http::StatusCode;

use super::super::Containers;
use super::super::record::Record;
use crate::error::{Error, Result};
use crate::events::Events;
use crate::filters::Labels;

/// A running container of a service.
pub(in crate::containers) struct LocalContainer {
    /// Its ID in this API.
    pub(in crate::containers) id: String,
    /// The attributes of its events.
    pub(in crate::containers) attributes: Labels,
    /// The UID of the client's pod, which alone gets those events.
    audience: String,
    engine: Arc<Engine>,
    pod_uid: String,
    engine_id: String,
}

impl LocalContainer {
    pub(super) fn new(containers: &Containers, record: &Record, audience: String) -> Result<Self> {
        let (config, name) = (&containers.config, &record.name);
        let pod = record.pod.as_ref().filter(|_| record.state.status.run().is_some());
        let pod = pod.ok_or_else(|| Error::conflict(format!("container {} is not running", record.id)))?;
        let Some(engine) = config.pod_engine.clone().filter(|_| pod.node == config.node_name) else {
            let message = format!(
                "{name} runs on node {}, and `exec` and `kill` reach only the containers on {}: place both services there \
                 with deploy.placement.constraints",
                pod.node, config.node_name
            );
            return Err(Error::new(StatusCode::NOT_IMPLEMENTED, message));
        };
        let (pod_uid, engine_id) = (pod.uid.clone(), pod.container_id.clone());
        Ok(Self {
            id: record.id.clone(),
            attributes: record.event_attributes(&[]),
            audience,
            engine,
            pod_uid,
            engine_id,
        })
    }

    /// Sends a signal. If the container exits, its pod's restart policy applies.
    pub(super) async fn kill(&self, events: &Events, signal: i32) -> Result<()> {
        self.engine.signal(&self.pod_uid, &self.engine_id, signal).await?;
        self.emit(events, "kill", &[("signal", &signal.to_string())]);
        Ok(())
    }

    pub(in crate::containers) async fn exec(
        &self,
        spec: ExecSpec,
        options: ExecOptions,
    ) -> corten_runtime::Result<Session> {
        self.engine.exec_with(&self.pod_uid, &self.engine_id, spec, options).await
    }

    pub(in crate::containers) fn emit(&self, events: &Events, action: &str, extra: &[(&str, &str)]) {
        let mut attributes = self.attributes.clone();
        attributes.extend(extra.iter().map(|&(key, value)| (key.to_owned(), value.to_owned())));
        events.emit_to(Some(&self.audience), "container", action, &self.id, attributes);
    }
}
