//! `/corten/v1/repositories`: GET measures this server's registry, and POST prunes it. RBAC applies to each repository.
//! A GET with the parameter `image` resolves that name instead.

use std::sync::Arc;

use corten_admin_api::routes::REPOSITORIES;
use corten_agent::settings::parse_duration;
use corten_api::status::Status;
use corten_apiserver::{RouteRequest, Server};
use corten_registry::{Prune, Registry};
use futures::FutureExt;
use http::Method;
use serde_json::{Value, json};

use crate::registry::resolve::resolve;
use crate::registry::{ClusterUser, Names};

pub(crate) fn serve(server: &Arc<Server>, registry: Arc<Registry>, names: Arc<Names>, server_name: String) {
    let weak = Arc::downgrade(server);
    server.add_route(REPOSITORIES, move |request| {
        let server = weak.upgrade();
        let registry = Arc::clone(&registry);
        let names = Arc::clone(&names);
        let server_name = server_name.clone();
        async move {
            let server = server.filter(|_| request.path.is_empty()).ok_or_else(Status::no_such_path)?;
            let user = ClusterUser::new(server.caller(request.user.clone()), &names);
            let parameter = |name: &str| {
                let mut pairs = url::form_urlencoded::parse(request.query.as_bytes());
                pairs.find(|(key, _)| key == name).map(|(_, value)| value.into_owned())
            };
            let mut document = match parameter("image").filter(|_| request.method == Method::GET) {
                Some(image) => {
                    resolve(&server, &registry, &names, user, &image, &parameter("namespace").unwrap_or_default())
                        .await?
                }
                None => handle(&registry, &user, &request).await?,
            };
            document["server"] = server_name.into();
            Ok(request.respond(&document))
        }
        .boxed()
    });
}

async fn handle(registry: &Registry, user: &ClusterUser, request: &RouteRequest) -> Result<Value, Status> {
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
            "olderThan" => prune.older_than = parse_duration(&value).map_err(Status::bad_request)?,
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
