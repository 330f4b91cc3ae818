//! `GET /corten/v1/repositories?image=NAME&namespace=NAMESPACE`: the digest that a pod would get for an image.
//!
//! The permission to create pods is enough to learn the digest of an image that those pods may run.

use corten_api::status::Status;
use corten_apiserver::ImageUse;
use corten_registry::{User, Verb};
use corten_server::forbidden;
use http::{Request, StatusCode};
use http_body_util::{BodyExt, Empty};
use serde_json::{Value, json};

use crate::registry::ClusterRegistry;
use crate::user::ClusterUser;

/// Returns `isLocal`, which says whether the name is of this registry, and `digest` if the registry has the image.
pub(crate) async fn resolve(
    ClusterRegistry { cx, registry, names }: &ClusterRegistry,
    user: ClusterUser,
    image: &str,
    namespace: &str,
) -> Result<Value, Status> {
    let Some(image) = names.parse(image) else { return Ok(json!({"isLocal": false})) };
    let user = PodCreator { user, namespace: namespace.to_owned() };
    user.authorize(Verb::Pull, image.repository()).map_err(forbidden)?;
    if user.creates_pods()
        && !namespace.is_empty()
        && let ImageUse::Denied(why) = cx.api()?.may_use_image(namespace, &image.to_string())
    {
        return Err(forbidden(why));
    }
    let request = Request::head(format!("/v2/{}/manifests/{}", image.repository(), image.version()));
    let request = request.body(Empty::new().map_err(Into::into).boxed_unsync()).map_err(Status::internal)?;
    let response = registry.handle(Some(Box::new(user)), request).await;
    if !matches!(response.status(), StatusCode::OK | StatusCode::NOT_FOUND) {
        return Err(Status::internal(format!("the registry responded with {}", response.status())));
    }
    let digest = response.headers().get("docker-content-digest").and_then(|digest| digest.to_str().ok());
    Ok(json!({"isLocal": true, "digest": digest}))
}

/// A user who is also authorized by the permission to run pods in a namespace.
struct PodCreator {
    user: ClusterUser,
    namespace: String,
}

impl PodCreator {
    fn creates_pods(&self) -> bool {
        let may_create =
            |group, resource| self.user.caller.authorize("create", group, resource, &self.namespace, "").is_ok();
        may_create("", "pods") || may_create("apps", "deployments")
    }
}

impl User for PodCreator {
    fn name(&self) -> &str {
        self.user.name()
    }

    fn tenant(&self) -> &str {
        self.user.tenant()
    }

    fn authorize(&self, verb: Verb, repository: &str) -> Result<(), String> {
        if self.creates_pods() { Ok(()) } else { self.user.authorize(verb, repository) }
    }

    fn owners(&self, repository: &str) -> Option<Vec<String>> {
        self.user.owners(repository)
    }

    fn sees_orphans(&self, repository: &str) -> bool {
        self.creates_pods() || self.user.sees_orphans(repository)
    }

    fn is_server(&self) -> bool {
        false
    }
}
