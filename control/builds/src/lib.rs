//! `/corten/v1/builds`: POST runs a remote build on an upgraded connection, and GET describes a built image.
//!
//! The build's pod is created, and its image is pushed, as the user. So the route needs no permission of its own.

mod images;
mod pod;
mod relay;

use std::collections::HashMap;
use std::sync::Arc;

use corten_admin_api::routes::BUILDS;
use corten_api::api::core::v1::Namespace;
use corten_api::status::Status;
use corten_apiserver::{Body, Caller, Extension, Identity, Incoming};
use corten_build_api::PROTOCOL;
use corten_client::Api;
use corten_cluster_images::ClusterRegistry;
use futures::future::BoxFuture;
use http::header::{CONNECTION, CONTENT_TYPE, HOST, UPGRADE};
use http::{HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full};
use images::Images;
use parking_lot::Mutex;
use pod::{BuildPod, Requirements};

/// The builds that one server relays at a time. Each holds a few frames.
const MAX_BUILDS: usize = 48;
const MAX_BUILDS_PER_NAMESPACE: usize = 8;
const MAX_TAGS: usize = 32;

struct Builds {
    registry: ClusterRegistry,
    /// Each running build holds a reference to the entry of its namespace.
    running: Mutex<HashMap<String, Arc<()>>>,
}

/// Adds the route.
pub fn serve(registry: ClusterRegistry) -> anyhow::Result<()> {
    let api = registry.cx.api()?;
    api.add_extension(BUILDS.path(), Arc::new(Builds { registry, running: Mutex::default() }));
    Ok(())
}

#[derive(Default)]
struct Parameters {
    namespace: String,
    tags: Vec<String>,
    requirements: Requirements,
    is_inspection: bool,
}

impl Extension for Builds {
    fn needs_credentials(&self) -> bool {
        true
    }

    fn handle(&self, caller: Option<Caller>, request: Request<Incoming>) -> BoxFuture<'_, Response<Body>> {
        Box::pin(async move {
            let result = self.respond(caller, request.map(drop)).await;
            result.unwrap_or_else(|status| json(status.code, &status.to_json()))
        })
    }
}

impl Builds {
    async fn respond(&self, caller: Option<Caller>, request: Request<()>) -> Result<Response<Body>, Status> {
        let caller = caller.ok_or_else(Status::unauthorized)?;
        let ClusterRegistry { cx, registry, names } = self.registry.clone();
        let server = cx.api.upgrade().filter(|_| request.uri().path() == BUILDS.path());
        let Parameters { namespace, tags, requirements, is_inspection } =
            parse(request.uri().query().unwrap_or_default())?;
        let host = request.headers().get(HOST).and_then(|host| host.to_str().ok());
        let images = Images {
            server: server.ok_or_else(Status::no_such_path)?,
            registry,
            host: names.preferring(host.unwrap_or_default()),
            names,
            user: caller.identity().clone(),
            namespace,
            is_inspection,
        };
        match (request.method(), &tags[..]) {
            (&Method::GET, [tag]) => Ok(json(200, &serde_json::json!(images.describe(tag).await?))),
            (&Method::GET, _) => Err(Status::bad_request("give one parameter `tag`")),
            (&Method::POST, _) => self.start(images, &tags, &requirements, request).await,
            _ => Err(Status::method_not_allowed()),
        }
    }

    async fn start(
        &self,
        images: Images,
        tags: &[String],
        requirements: &Requirements,
        mut request: Request<()>,
    ) -> Result<Response<Body>, Status> {
        if request.headers().get(UPGRADE).is_none_or(|name| name != PROTOCOL) {
            let why = "use the server's release of corten, and no proxy that removes the header";
            return Err(Status::bad_request(format!("expected `Upgrade: {PROTOCOL}`: {why}")));
        }
        let targets = images.targets(tags)?;
        let slot = self.take_slot(&images.namespace)?;
        let system = self.registry.cx.client(Identity::controller_manager())?;
        let namespace = Api::<Namespace>::all(system.clone()).get(&images.namespace).await.map_err(pod::status)?;
        // A namespace does not inherit the cache of a deleted one with its name.
        let scope = namespace.metadata.uid.unwrap_or_default();
        let user = self.registry.cx.client(images.user.clone())?;
        let pod = BuildPod::create(user, system, &images.namespace, requirements).await?;
        let upgrade = hyper::upgrade::on(&mut request);
        tokio::spawn(async move {
            let _slot = slot;
            if let Ok(connection) = upgrade.await {
                Box::pin(relay::run(connection, &pod, &images, &targets, scope)).await;
            }
            pod.delete().await;
        });
        let mut response = Response::new(Body::default());
        *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("Upgrade"));
        response.headers_mut().insert(UPGRADE, HeaderValue::from_static(PROTOCOL));
        Ok(response)
    }

    fn take_slot(&self, namespace: &str) -> Result<Arc<()>, Status> {
        let count = |entry: &Arc<()>| Arc::strong_count(entry) - 1;
        let mut running = self.running.lock();
        running.retain(|_, entry| count(entry) > 0);
        let total: usize = running.values().map(count).sum();
        let entry = running.entry(namespace.to_owned()).or_default();
        if total >= MAX_BUILDS || count(entry) >= MAX_BUILDS_PER_NAMESPACE {
            let why = format!("{total} builds are running, {} of them in {namespace}: try again later", count(entry));
            return Err(Status::failure(429, "TooManyRequests", why));
        }
        Ok(Arc::clone(entry))
    }
}

fn parse(query: &str) -> Result<Parameters, Status> {
    let mut parameters = Parameters::default();
    for (name, value) in url::form_urlencoded::parse(query.as_bytes()).into_owned() {
        match &*name {
            "namespace" => parameters.namespace = value,
            "tag" if parameters.tags.len() < MAX_TAGS => parameters.tags.push(value),
            "tag" => return Err(Status::bad_request(format!("a build has at most {MAX_TAGS} tags"))),
            "platform" => {
                parameters.requirements.architecture = Some(value.split('/').nth(1).unwrap_or(&value).to_owned());
            }
            "inspect" if value == "true" => parameters.is_inspection = true,
            "cpu" | "memory" => drop(parameters.requirements.limits.insert(name, value)),
            _ => {
                let known = "namespace, tag, platform, inspect=true, cpu and memory";
                return Err(Status::bad_request(format!("unknown parameter {name:?}: use {known}")));
            }
        }
    }
    let namespace = &parameters.namespace;
    if namespace.is_empty() || !namespace.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-')) {
        return Err(Status::bad_request(format!("invalid namespace {namespace:?}")));
    }
    Ok(parameters)
}

fn json(code: u16, document: &serde_json::Value) -> Response<Body> {
    let mut response = Response::new(Full::from(document.to_string()).boxed_unsync());
    *response.status_mut() = StatusCode::from_u16(code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}
