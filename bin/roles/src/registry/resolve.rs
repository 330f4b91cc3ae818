//! `GET /corten/v1/repositories?image=NAME&namespace=NAMESPACE`: the digest that a pod would get for an image.
//!
//! Whoever may create pods can run any image of the registry, so that permission is enough to learn its digest.

use corten_api::status::Status;
use corten_registry::{Registry, User, Verb};
use http::{Request, StatusCode};
use http_body_util::{BodyExt, Empty};
use serde_json::{Value, json};

use super::{ClusterUser, Names};

/// Returns `isLocal`, which says whether the name is of this registry, and `digest` if the registry has the image.
pub(crate) async fn resolve(
    registry: &Registry,
    names: &Names,
    user: ClusterUser,
    image: &str,
    namespace: &str,
) -> Result<Value, Status> {
    let Some(image) = names.parse(image) else { return Ok(json!({"isLocal": false})) };
    let user = PodCreator { user, namespace: namespace.to_owned() };
    user.authorize(Verb::Pull, image.repository()).map_err(|denial| Status::failure(403, "Forbidden", denial))?;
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

impl User for PodCreator {
    fn name(&self) -> &str {
        self.user.name()
    }

    fn tenant(&self) -> &str {
        self.user.tenant()
    }

    fn authorize(&self, verb: Verb, repository: &str) -> Result<(), String> {
        let may_create = |group, resource| self.user.0.authorize("create", group, resource, &self.namespace, "");
        may_create("", "pods")
            .or_else(|_| may_create("apps", "deployments"))
            .or_else(|_| self.user.authorize(verb, repository))
    }

    fn is_server(&self) -> bool {
        false
    }
}
