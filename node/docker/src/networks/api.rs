//! The endpoints under `/networks`.

use std::sync::Arc;

use corten_base::{blocking, try_blocking};
use http::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};

use super::definition::Definition;
use super::{Change, Networks, Shared};
use crate::error::{Error, Result};
use crate::http::{Request, Response, Version, response};
use crate::ids;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ChangeRequest {
    container: String,
    endpoint_config: Value,
    /// Docker needs this for endpoints whose container is gone, which do not exist here.
    #[serde(rename = "Force")]
    _force: bool,
}

/// `change_container` connects or disconnects the container of the given name.
pub(crate) async fn handle<F: Future<Output = Result<()>>>(
    networks: &Networks,
    change_container: impl FnOnce(String, Change) -> F,
    mut request: Request,
) -> Result<Response> {
    let (shared, method) = (Arc::clone(&networks.0), request.method.clone());
    let path = request.path.strip_prefix("networks").unwrap_or_default().trim_start_matches('/').to_owned();
    match (method.as_str(), path.as_str()) {
        ("GET", "") => list(&shared, &request),
        ("GET", term) => inspect(&shared, term, &request),
        ("POST", "create") => {
            let id = ids::generate(&shared.config.random);
            let network = Definition::from_request(request.json().await?, id.clone(), shared.config.clock.now())?;
            let warning = network.bridge_name().map(|name| {
                format!(
                    "Corten does not open the host's firewall for {name}: if it denies traffic, allow that interface"
                )
            });
            try_blocking(move || shared.create(network)).await?;
            Ok(response::created(&json!({"Id": id, "Warning": warning.unwrap_or_default()})))
        }
        ("POST", "prune") => prune(shared, &request).await,
        ("POST", path) => {
            let (network, verb) = path.rsplit_once('/').ok_or_else(Error::no_route)?;
            let (network, body) = (network.to_owned(), request.json::<ChangeRequest>().await?);
            let change = match verb {
                "connect" => Change::Connect { network, endpoint: body.endpoint_config },
                "disconnect" => Change::Disconnect { network },
                _ => return Err(Error::no_route()),
            };
            change_container(body.container, change).await?;
            Ok(response::empty(StatusCode::OK))
        }
        ("DELETE", _) => try_blocking(move || shared.remove(&path)).await.map(|()| response::no_content()),
        _ => Err(Error::no_route()),
    }
}

fn list(shared: &Shared, request: &Request) -> Result<Response> {
    let filters = request.filters(&["dangling", "driver", "id", "label", "name", "scope", "type"])?;
    if let Some(value) = filters.values("type").iter().find(|value| !["builtin", "custom"].contains(&value.as_str())) {
        return Err(Error::bad_request(format!("invalid filter: 'type'='{value}'")));
    }
    let (dangling, registry) = (filters.boolean("dangling")?, shared.registry.lock());
    let selected = registry.networks.values().filter(|network| {
        let is_dangling = || !network.is_predefined() && registry.endpoints(&network.id).next().is_none();
        filters.equals("driver", network.driver())
            && filters.equals("scope", "local")
            && filters.equals("type", if network.is_predefined() { "builtin" } else { "custom" })
            && filters.matches("id", &network.id)
            && filters.matches("name", &network.name)
            && filters.matches_labels(&network.labels)
            && dangling.is_none_or(|wanted| wanted == is_dangling())
    });
    let containers = |id: &str| if request.version < Version(1, 28) { registry.containers(id) } else { json!({}) };
    Ok(response::json(&selected.map(|network| network.to_json(containers(&network.id))).collect()))
}

fn inspect(shared: &Shared, term: &str, request: &Request) -> Result<Response> {
    if request.param("scope").is_some_and(|scope| scope != "local") {
        return Err(Error::not_found(format!("network {term} not found")));
    }
    let registry = shared.registry.lock();
    let network = registry.find(term)?;
    Ok(response::json(&network.to_json(registry.containers(&network.id))))
}

async fn prune(shared: Arc<Shared>, request: &Request) -> Result<Response> {
    let filters = request.filters(&["label", "label!", "until"])?;
    let until = filters.until(shared.config.clock.now())?;
    let deleted = blocking(move || {
        let mut networks = Vec::from_iter(shared.registry.lock().networks.values().cloned());
        networks.retain(|it| filters.matches_labels(&it.labels) && until.is_none_or(|until| it.created <= until));
        // Predefined networks and those in use are refused.
        networks.retain(|network| match shared.remove(&network.id) {
            Err(error) if error.status.is_server_error() => {
                tracing::warn!(%error, network = network.name, "cannot prune a network");
                false
            }
            result => result.is_ok(),
        });
        shared.events.emit_prune("network", 0);
        Vec::from_iter(networks.into_iter().map(|network| network.name))
    })
    .await?;
    Ok(response::json(&json!({"NetworksDeleted": Some(deleted).filter(|names| !names.is_empty())})))
}
