//! The claims of compose projects, as volumes that can be listed and inspected.

use http::StatusCode;

use super::{Volume, Volumes};
use crate::error::{Error, Result};

/// The volumes of the services that one client sees.
pub(crate) struct ProjectVolumes(pub(super) Vec<Volume>);

impl ProjectVolumes {
    /// A volume of this API hides a project's with the same name, as its containers do. Blocks.
    pub(crate) fn new(volumes: &Volumes, mut visible: Vec<Volume>) -> Self {
        visible.retain(|volume| volumes.get(&volume.name).is_err());
        Self(visible)
    }

    pub(super) fn get(&self, name: &str) -> Option<&Volume> {
        self.0.iter().find(|volume| volume.name == name)
    }

    /// Fails for the name of such a volume. A container that mounted it would silently get a new, empty one.
    pub(crate) fn refuse(&self, name: &str) -> Result<()> {
        let message =
            |_| format!("volume {name} belongs to `corten compose`, whose volumes this API only lists and inspects");
        self.get(name).map(message).map_or(Ok(()), |message| Err(Error::new(StatusCode::NOT_IMPLEMENTED, message)))
    }
}
