//! A machine of an in-process cluster, running the real node agent.

use std::ops::Deref;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, Result};
use corten_base::Random;
use corten_client::Client;
use corten_hollow::{Manifests, Options};
use tempfile::TempDir;

use crate::control_plane::ControlPlane;
use crate::link::Link;

const MANIFESTS: &str = "manifests";

/// A hollow machine with its link to the API server and its disk.
pub struct Machine {
    hollow: corten_hollow::Machine,
    /// Link to the API server.
    pub link: Link,
    disk: TempDir,
}

impl Machine {
    pub(crate) fn new(name: &str, client: Client, link: Link, plane: Arc<ControlPlane>) -> Result<Self> {
        let disk = tempfile::tempdir().context("cannot create a directory for a machine")?;
        let mut options = Options::new(name, client, plane.clock().clone(), Random::seeded(2), disk.path().to_owned());
        options.second_address = plane.is_dual_stack().then_some([0x2001, 0xdb8, 0, 0, 0, 0, 0, 1].into());
        let read = Arc::new(move |text: &[u8]| corten_apiserver::decode_static_pod(text, plane.clock().now()));
        options.manifests = Some(Manifests { dir: disk.path().join(MANIFESTS), read });
        Ok(Self { hollow: corten_hollow::Machine::new(options), link, disk })
    }

    /// Returns the static pod directory, which does not exist initially.
    #[must_use]
    pub fn manifests(&self) -> PathBuf {
        self.disk.path().join(MANIFESTS)
    }
}

impl Deref for Machine {
    type Target = corten_hollow::Machine;

    fn deref(&self) -> &Self::Target {
        &self.hollow
    }
}
