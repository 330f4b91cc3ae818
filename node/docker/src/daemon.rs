//! The state that all handlers share.

use std::os::unix::fs::DirBuilderExt;
use std::sync::Arc;

use corten_base::Timestamp;
use tokio_util::sync::CancellationToken;

use crate::Config;
use crate::build::Builds;
use crate::containers::{self, Containers};
use crate::error::{Error, Result};
use crate::events::Events;
use crate::networks::Networks;
use crate::volumes::Volumes;

/// Containers, volumes, networks and builds of this node.
pub(crate) struct Daemon {
    pub(crate) config: Arc<Config>,
    /// Fires when the process stops.
    pub(crate) cancel: CancellationToken,
    pub(crate) events: Arc<Events>,
    pub(crate) containers: Containers,
    pub(crate) networks: Arc<Networks>,
    pub(crate) volumes: Volumes,
    pub(crate) builds: Builds,
}

impl Daemon {
    /// Loads the state on disk, and adopts the running containers.
    pub(crate) async fn open(config: Arc<Config>, cancel: CancellationToken) -> Result<Arc<Self>> {
        // Only root may enter: writable layers and volumes may contain set-user-ID programs.
        let created = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&config.data_dir);
        created.map_err(Error::io(format_args!("create {}", config.data_dir.display())))?;
        let events = Arc::new(Events::new(config.clock.clone()));
        let daemon = Arc::new(Self {
            containers: Containers::open(&config).await?,
            networks: Networks::open(Arc::clone(&config), Arc::clone(&events), cancel.clone()).await?,
            volumes: Volumes::open(Arc::clone(&config), Arc::clone(&events))?,
            builds: Builds::default(),
            config,
            cancel,
            events,
        });
        containers::recover(&daemon).await?;
        crate::build::recover(&daemon).await;
        Ok(daemon)
    }

    pub(crate) fn now(&self) -> Timestamp {
        self.config.clock.now()
    }
}
