//! Finds the namespace of a project.

use anyhow::ensure;
use corten_client::{Connection, status_code};

use super::{Cluster, EXPIRY};
use crate::names;
use crate::object::{Kind, Object};
use crate::translate::Scope;

/// The namespace of a context that names none.
const DEFAULT_NAMESPACE: &str = "default";

impl Cluster {
    /// Returns the project in `namespace`, or else in the one named after it. It is in that of the kubeconfig's context
    /// instead if the user may not read its own, or if it exists only there.
    pub(crate) async fn locate(api: &Connection, project: &str, namespace: Option<&str>) -> anyhow::Result<Self> {
        let within = |namespace: Option<&str>| Self::new(api.clone(), Scope::new(project, namespace));
        if let Some(name) = namespace {
            ensure!(
                names::dns_label(name) == name,
                "invalid namespace `{name}`: use lower-case letters, digits and `-`"
            );
            return Ok(within(namespace));
        }
        let own = within(None);
        let shared = within(Some(api.client.default_namespace()));
        if own.namespace == shared.namespace {
            return Ok(own);
        }
        let is_forbidden = |error: &anyhow::Error| status_code(error) == Some(403);
        let expiry = shared.scope.name(EXPIRY);
        let is_of_preview = |object: &Object| {
            object.metadata().owner_references.iter().flatten().take(1).any(|owner| owner.name == expiry)
        };
        let is_shared = match tokio::join!(own.footprint(), shared.footprint()) {
            (Err(error), _) | (_, Err(error)) if !is_forbidden(&error) => return Err(error),
            (Err(_), Ok(_)) => true,
            (Ok(here), Ok(there)) if here.is_empty() && there.iter().any(is_of_preview) => true,
            _ if shared.namespace == DEFAULT_NAMESPACE => false,
            (Ok(here), Ok(there)) => here.is_empty() && !there.is_empty(),
            (_, Err(_)) => false,
        };
        Ok(if is_shared { shared } else { own })
    }

    /// Returns the objects that show that the project is in this namespace. Its claims outlast `down`.
    pub(crate) async fn footprint(&self) -> anyhow::Result<Vec<Object>> {
        self.list(&[Kind::Service, Kind::Claim]).await
    }
}
