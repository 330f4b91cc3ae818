//! Opens the services and connects them. Each handler receives only the service of its resource.

use std::os::unix::fs::DirBuilderExt;
use std::sync::Arc;

use corten_runtime::Engine;
use tokio_util::sync::CancellationToken;

use crate::api_socket::ApiSocket;
use crate::build::{self, Builds};
use crate::config::Config;
use crate::containers::{self, Containers};
use crate::error::{Error, Result};
use crate::events::Events;
use crate::images::Images;
use crate::networks::Networks;
use crate::volumes::Volumes;

/// Containers, images, volumes, networks and builds of this node.
pub(crate) struct Daemon {
    pub(crate) config: Arc<Config>,
    pub(crate) events: Arc<Events>,
    pub(crate) containers: Arc<Containers>,
    pub(crate) images: Arc<Images>,
    pub(crate) networks: Arc<Networks>,
    pub(crate) volumes: Arc<Volumes>,
    pub(crate) builds: Arc<Builds>,
}

impl Daemon {
    /// Loads the state on disk, and adopts the running containers.
    pub(crate) async fn open(
        config: Arc<Config>,
        api_socket: Arc<ApiSocket>,
        cancel: CancellationToken,
    ) -> Result<Self> {
        // Only root may enter: writable layers and volumes may contain set-user-ID programs.
        let created = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&config.data_dir);
        created.map_err(Error::io(format_args!("create {}", config.data_dir.display())))?;
        let events = Arc::new(Events::new(config.clock.clone()));
        let engine = Engine::open(config.engine.clone()).await?;
        let images = Arc::new(Images::new(Arc::clone(&config), Arc::clone(&events)));
        let networks = Networks::open(Arc::clone(&config), Arc::clone(&events), cancel.clone()).await?;
        let volumes = Arc::new(Volumes::open(Arc::clone(&config), Arc::clone(&events))?);
        api_socket.recover().await;
        let services = containers::Services {
            events: Arc::clone(&events),
            images: Arc::clone(&images),
            networks: Arc::clone(&networks),
            volumes: Arc::clone(&volumes),
            api_socket,
            engine,
        };
        let containers = Arc::new(Containers::open(Arc::clone(&config), cancel.clone(), services)?);
        let builds = Arc::new(Builds::new(
            Arc::clone(&config),
            cancel,
            Arc::clone(&events),
            Arc::clone(&images),
            Arc::clone(&networks),
        ));
        containers::recover(&containers).await?;
        build::recover(&builds).await;
        Ok(Self { config, events, containers, images, networks, volumes, builds })
    }
}
