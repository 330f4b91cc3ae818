//! Lists the images that containers use by querying the shims directly, without an engine.

use std::collections::BTreeMap;
use std::io::ErrorKind;

use corten_shim::{Reply, Request};

use crate::purge::pods_in;
use crate::shim::{Connection, connection_error};
use crate::state_dirs;
use crate::types::{EngineConfig, Error, Result};

/// IDs of the images of running and exited containers and of their image volumes, each with a description of one such
/// container. Fails if a live shim does not respond.
pub async fn used_images(config: &EngineConfig) -> Result<BTreeMap<String, String>> {
    let mut used = BTreeMap::new();
    for dir in pods_in(config) {
        let pod = state_dirs::spec_in(&dir)
            .map_or_else(|| dir.display().to_string(), |spec| format!("{}/{}", spec.namespace, spec.name));
        let failed = |why: &str| Error::new("RuntimeError", format!("cannot list the containers of pod {pod}: {why}"));
        let reply = match Connection::open(&dir).await {
            Ok(mut shim) => shim.call(&Request::List).await,
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused) => continue,
            Err(error) => Err(connection_error(error)),
        };
        let Reply::Pod(state) = reply.map_err(|error| failed(&error.message))? else {
            return Err(failed("unexpected reply from its shim"));
        };
        for container in state.containers {
            let user = format!("container {} of pod {pod}", container.name);
            used.extend(container.mounted.into_iter().chain([container.image]).map(|id| (id, user.clone())));
        }
    }
    Ok(used)
}
