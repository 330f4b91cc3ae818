//! Finds the namespace of a project.

use anyhow::ensure;

use super::{Cluster, Kind, status_code};
use crate::translate::{Scope, names};

/// The namespace of a context that names none.
const DEFAULT_NAMESPACE: &str = "default";

impl Cluster {
    /// Returns the project in `namespace`, or else in the one named after it. It is in that of the kubeconfig's context
    /// instead if the user may not read its own, or if it runs only there.
    pub(crate) async fn locate(client: &kube::Client, project: &str, namespace: Option<&str>) -> anyhow::Result<Self> {
        let within = |namespace: Option<&str>| Self::new(client.clone(), Scope::new(project, namespace));
        if let Some(name) = namespace {
            ensure!(
                names::dns_label(name) == name,
                "invalid namespace `{name}`: use lower-case letters, digits and `-`"
            );
            return Ok(within(namespace));
        }
        let own = within(None);
        let shared = within(Some(client.default_namespace()));
        if own.namespace == shared.namespace {
            return Ok(own);
        }
        let is_forbidden = |error: &anyhow::Error| status_code(error) == Some(403);
        let is_shared = match tokio::join!(own.list(&[Kind::Service]), shared.list(&[Kind::Service])) {
            (Err(error), _) | (_, Err(error)) if !is_forbidden(&error) => return Err(error),
            (Err(_), Ok(_)) => true,
            _ if shared.namespace == DEFAULT_NAMESPACE => false,
            (Ok(here), Ok(there)) => here.is_empty() && !there.is_empty(),
            (_, Err(_)) => false,
        };
        Ok(if is_shared { shared } else { own })
    }
}
