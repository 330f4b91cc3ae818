//! `/corten/v1/repositories`: GET measures this server's registry, and POST prunes it. RBAC applies to each repository.
//! A GET with the parameter `image` resolves that name instead.

use std::sync::Arc;

use corten_api::status::Status;
use corten_apiserver::{Response, RouteRequest};
use corten_base::duration::parse_option;
use corten_registry::{Prune, Registry};
use corten_server::require_no_path;
use http::Method;
use serde_json::{Value, json};

use crate::registry::ClusterRegistry;
use crate::resolve::resolve;
use crate::user::ClusterUser;

pub(crate) async fn handle(state: Arc<ClusterRegistry>, request: RouteRequest) -> Result<Response, Status> {
    require_no_path(&request)?;
    let user = ClusterUser::new(state.cx.api()?.caller(request.user.clone()), &state.names);
    let parameter = |name: &str| {
        let mut pairs = url::form_urlencoded::parse(request.query.as_bytes());
        pairs.find(|(key, _)| key == name).map(|(_, value)| value.into_owned())
    };
    let mut document = match parameter("image").filter(|_| request.method == Method::GET) {
        Some(image) => resolve(&state, user, &image, &parameter("namespace").unwrap_or_default()).await?,
        None => measure_or_prune(&state.registry, &user, &request).await?,
    };
    document["server"] = state.cx.name().into();
    Ok(request.respond(&document))
}

async fn measure_or_prune(registry: &Registry, user: &ClusterUser, request: &RouteRequest) -> Result<Value, Status> {
    match request.method {
        Method::GET => Ok(json!(registry.usage(user).await.map_err(Status::internal)?)),
        Method::POST => {
            let pruned = registry.prune(user, &parse(&request.query)?).await.map_err(Status::internal)?;
            Ok(json!({"repositories": pruned}))
        }
        _ => Err(Status::method_not_allowed()),
    }
}

fn parse(query: &str) -> Result<Prune, Status> {
    let mut prune = Prune::default();
    for (name, value) in url::form_urlencoded::parse(query.as_bytes()) {
        match &*name {
            "prefix" => prune.prefix = Some(value.trim_end_matches('/').to_owned()),
            "olderThan" => prune.older_than = parse_option(&value).map_err(Status::bad_request)?,
            "replacedIn" => prune.replaced_in = Some(value.into_owned()),
            "keep" => prune.keep.extend([value.into_owned()]),
            "dryRun" => prune.dry_run = true,
            _ => {
                return Err(Status::bad_request(format!(
                    "unknown parameter {name:?}: use prefix, olderThan, replacedIn, keep and dryRun"
                )));
            }
        }
    }
    Ok(prune)
}
