//! Garbage collection and namespace deletion over custom and aggregated resources.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use corten_apiserver::Identity;
use corten_base::{Clock, Random};
use corten_client::{Client, Informers};
use corten_testkit::ControlPlane;
use http::{Method, Request};
use kube::client::Body;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};
use tokio_util::sync::{CancellationToken, DropGuard};
use tower::ServiceExt;

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const WIDGET_DEFINITION: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/widgets.example.com";
const API_SERVICES: &str = "/apis/apiregistration.k8s.io/v1/apiservices";
const WIDGETS: &str = "/apis/example.com/v1/namespaces/default/widgets";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const SECOND: Duration = Duration::from_secs(1);

/// A control plane that records the requests of its controllers, and can delay them.
struct Fixture {
    admin: Client,
    traffic: Arc<Mutex<Traffic>>,
    _running: (ControlPlane, DropGuard),
}

#[derive(Default)]
struct Traffic {
    paths: Vec<String>,
    /// Delay of the requests whose path starts with this prefix.
    delay: Option<(&'static str, Duration)>,
}

impl Fixture {
    async fn new() -> Result<Self> {
        let plane = ControlPlane::start(Clock::virtual_from("2026-01-01T00:00:00Z".parse()?), Random::seeded(1));
        let (plane, traffic) = (plane.await?, Arc::new(Mutex::new(Traffic::default())));
        let (service, shared) = (plane.service(Identity::controller_manager()), Arc::clone(&traffic));
        let recording = tower::service_fn(move |request: Request<Body>| {
            let (mut traffic, service, path) = (shared.lock(), service.clone(), request.uri().path());
            traffic.paths.push(path.to_owned());
            let delay = traffic.delay.filter(|(prefix, _)| path.starts_with(prefix));
            async move {
                if let Some((_, delay)) = delay {
                    sleep(delay).await;
                }
                service.oneshot(request).await
            }
        });
        let (client, cancel) = (Client::new(recording, "default"), CancellationToken::new());
        plane.start_controllers(client.clone(), Informers::new(client, cancel.clone()), cancel.clone());
        sleep(SECOND).await;
        Ok(Self { admin: plane.client(Identity::admin()), traffic, _running: (plane, cancel.drop_guard()) })
    }

    async fn send(&self, method: Method, path: &str, body: Value) -> Result<Value> {
        let content_type = if method == Method::PATCH { "application/merge-patch+json" } else { "application/json" };
        let body = if body.is_null() { Vec::new() } else { body.to_string().into_bytes() };
        let request = Request::builder().method(method).uri(path).header("content-type", content_type);
        Ok(self.admin.request(request.body(body)?).await?)
    }

    async fn get(&self, path: &str) -> Result<Value> {
        self.send(Method::GET, path, Value::Null).await
    }

    async fn delete(&self, path: &str) -> Result<Value> {
        self.send(Method::DELETE, path, Value::Null).await
    }

    /// Creates a widget or a ConfigMap.
    async fn create(&self, collection: &str, name: &str, owner: Option<&Value>) -> Result<Value> {
        let reference = |owner: &Value| {
            json!({"apiVersion": owner["apiVersion"], "kind": owner["kind"], "name": owner["metadata"]["name"],
                "uid": owner["metadata"]["uid"], "blockOwnerDeletion": true})
        };
        let (version, kind) =
            if collection.ends_with("widgets") { ("example.com/v1", "Widget") } else { ("v1", "ConfigMap") };
        let metadata = json!({"name": name, "ownerReferences": Vec::from_iter(owner.map(reference))});
        self.send(Method::POST, collection, json!({"apiVersion": version, "kind": kind, "metadata": metadata})).await
    }

    async fn define_widgets(&self, scope: &str) -> Result<()> {
        let spec = json!({"group": "example.com", "scope": scope, "names": {"plural": "widgets", "kind": "Widget"},
            "versions": [version("v1", true)]});
        self.send(Method::POST, DEFINITIONS, json!({"metadata": {"name": "widgets.example.com"}, "spec": spec}))
            .await?;
        sleep(SECOND / 10).await;
        Ok(())
    }

    async fn redefine_widgets(&self, spec: Value) -> Result<()> {
        self.send(Method::PATCH, WIDGET_DEFINITION, json!({"spec": spec})).await?;
        sleep(SECOND).await;
        Ok(())
    }

    /// Registers an aggregated API whose Service does not exist.
    async fn add_unavailable_api(&self) -> Result<Value> {
        let spec = json!({"group": "down.example.com", "version": "v1", "groupPriorityMinimum": 100, "versionPriority": 1,
            "service": {"namespace": "default", "name": "none"}, "insecureSkipTLSVerify": true});
        self.send(Method::POST, API_SERVICES, json!({"metadata": {"name": "v1.down.example.com"}, "spec": spec})).await
    }

    async fn wait_until_gone(&self, path: &str, timeout: Duration) -> Result<()> {
        let deadline = Instant::now() + timeout;
        while Instant::now() < deadline {
            if let Err(error) = self.get(path).await {
                ensure!(
                    matches!(error.downcast_ref(), Some(kube::Error::Api(status)) if status.code == 404),
                    "{error}"
                );
                return Ok(());
            }
            sleep(timeout / 20).await;
        }
        bail!("{path} still exists after {timeout:?}")
    }

    /// Checks that a ConfigMap is collected promptly.
    async fn collects_built_in_kinds(&self) -> Result<()> {
        let owner = self.create(MAPS, "probe-owner", None).await?;
        self.create(MAPS, "probe", Some(&owner)).await?;
        self.delete(&format!("{MAPS}/probe-owner")).await?;
        self.wait_until_gone(&format!("{MAPS}/probe"), 2 * SECOND).await
    }

    /// Counts the controllers' requests below `prefix` during the next `period`.
    async fn requests_during(&self, period: Duration, prefix: &str) -> usize {
        self.traffic.lock().paths.clear();
        sleep(period).await;
        self.traffic.lock().paths.iter().filter(|path| path.starts_with(prefix)).count()
    }
}

fn version(name: &str, storage: bool) -> Value {
    json!({"name": name, "served": true, "storage": storage, "schema": {"openAPIV3Schema": {"type": "object"}}})
}

#[tokio::test(start_paused = true)]
async fn custom_resources_follow_each_propagation_policy() -> Result<()> {
    for (scope, widgets) in [("Namespaced", WIDGETS), ("Cluster", "/apis/example.com/v1/widgets")] {
        let fixture = Fixture::new().await?;
        fixture.define_widgets(scope).await?;
        for policy in ["Background", "Foreground", "Orphan"] {
            let owner = fixture.create(widgets, "owner", None).await?;
            let dependent = fixture.create(widgets, "dependent", Some(&owner)).await?;
            fixture.create(MAPS, "leaf", Some(&dependent)).await?;
            fixture.delete(&format!("{widgets}/owner?propagationPolicy={policy}")).await?;
            fixture.wait_until_gone(&format!("{widgets}/owner"), SECOND).await?;
            if policy == "Orphan" {
                sleep(60 * SECOND).await;
                let orphan = fixture.get(&format!("{widgets}/dependent")).await?;
                ensure!(orphan["metadata"]["ownerReferences"][0].is_null(), "{orphan}");
                fixture.get(&format!("{MAPS}/leaf")).await?;
            } else {
                fixture.wait_until_gone(&format!("{widgets}/dependent"), SECOND).await?;
                fixture.wait_until_gone(&format!("{MAPS}/leaf"), SECOND).await?;
            }
        }
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn deleting_a_definition_collects_dependents_and_ends_the_watch() -> Result<()> {
    let fixture = Fixture::new().await?;
    for _ in 0..2 {
        fixture.define_widgets("Namespaced").await?;
        let owner = fixture.create(WIDGETS, "owner", None).await?;
        fixture.create(MAPS, "dependent", Some(&owner)).await?;
        sleep(SECOND).await;
        // The kind is gone before the owner can be looked up.
        fixture.traffic.lock().delay = Some((WIDGETS, SECOND));
        fixture.delete(WIDGET_DEFINITION).await?;
        let during_removal = fixture.requests_during(5 * SECOND, "/apis/example.com/v1/widgets").await;
        ensure!(during_removal <= 2, "{during_removal} requests");
        fixture.wait_until_gone(&format!("{MAPS}/dependent"), SECOND).await?;
        ensure!(fixture.requests_during(600 * SECOND, "/apis/example.com").await == 0);
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn owner_of_an_unknown_kind_is_resolved_when_the_kind_appears() -> Result<()> {
    let fixture = Fixture::new().await?;
    let owner = json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "none", "uid": "1"}});
    fixture.create(MAPS, "dependent", Some(&owner)).await?;
    ensure!(fixture.requests_during(600 * SECOND, "/apis/example.com").await == 0);
    fixture.get(&format!("{MAPS}/dependent")).await?;
    fixture.define_widgets("Namespaced").await?;
    fixture.wait_until_gone(&format!("{MAPS}/dependent"), SECOND).await
}

#[tokio::test(start_paused = true)]
async fn owner_that_is_no_longer_served_keeps_its_dependents() -> Result<()> {
    let fixture = Fixture::new().await?;
    fixture.define_widgets("Namespaced").await?;
    let owner = fixture.create(WIDGETS, "owner", None).await?;
    fixture.create(MAPS, "early", Some(&owner)).await?;
    let mut hidden = version("v1", true);
    hidden["served"] = false.into();
    fixture.redefine_widgets(json!({"versions": [hidden]})).await?;
    fixture.create(MAPS, "late", Some(&owner)).await?;
    sleep(120 * SECOND).await;
    fixture.redefine_widgets(json!({"versions": [hidden, version("v2", false)]})).await?;
    for name in ["early", "late"] {
        fixture.get(&format!("{MAPS}/{name}")).await?;
    }
    fixture.delete("/apis/example.com/v2/namespaces/default/widgets/owner").await?;
    fixture.wait_until_gone(&format!("{MAPS}/early"), SECOND).await?;
    fixture.wait_until_gone(&format!("{MAPS}/late"), SECOND).await
}

#[tokio::test(start_paused = true)]
async fn orphan_deletion_waits_for_the_first_list_of_a_new_kind() -> Result<()> {
    let fixture = Fixture::new().await?;
    fixture.traffic.lock().delay = Some(("/apis/example.com", 3 * SECOND));
    fixture.define_widgets("Namespaced").await?;
    let owner = fixture.create(MAPS, "owner", None).await?;
    fixture.create(WIDGETS, "dependent", Some(&owner)).await?;
    fixture.delete(&format!("{MAPS}/owner?propagationPolicy=Orphan")).await?;
    fixture.wait_until_gone(&format!("{MAPS}/owner"), 30 * SECOND).await?;
    sleep(60 * SECOND).await;
    fixture.get(&format!("{WIDGETS}/dependent")).await.map(drop)
}

#[tokio::test(start_paused = true)]
async fn broken_apis_do_not_stall_other_kinds() -> Result<()> {
    let fixture = Fixture::new().await?;
    fixture.define_widgets("Namespaced").await?;
    let widget = fixture.create(WIDGETS, "owner", None).await?;
    fixture.create(MAPS, "of-widget", Some(&widget)).await?;
    let webhook = json!({"conversionReviewVersions": ["v1"], "clientConfig": {"service": {"namespace": "default", "name": "none"}}});
    let conversion = json!({"strategy": "Webhook", "webhook": webhook});
    fixture
        .redefine_widgets(json!({"versions": [version("v1", true), version("v2", false)], "conversion": conversion}))
        .await?;
    ensure!(fixture.get("/apis/example.com/v2/widgets").await.is_err());
    fixture.add_unavailable_api().await?;
    let remote = json!({"apiVersion": "down.example.com/v1", "kind": "Thing", "metadata": {"name": "a", "uid": "1"}});
    fixture.create(MAPS, "of-remote", Some(&remote)).await?;
    fixture.collects_built_in_kinds().await?;

    sleep(60 * SECOND).await;
    for group in ["/apis/example.com", "/apis/down.example.com"] {
        let requests = fixture.requests_during(300 * SECOND, group).await;
        ensure!(requests <= 20, "{requests} requests to {group}");
    }
    fixture.create(MAPS, "parent", None).await?;
    fixture.delete(&format!("{MAPS}/parent?propagationPolicy=Orphan")).await?;
    fixture.wait_until_gone(&format!("{MAPS}/parent"), SECOND).await?;
    fixture.get(&format!("{MAPS}/of-widget")).await?;
    fixture.get(&format!("{MAPS}/of-remote")).await.map(drop)
}

#[tokio::test(start_paused = true)]
async fn hanging_group_does_not_occupy_all_workers() -> Result<()> {
    let fixture = Fixture::new().await?;
    fixture.define_widgets("Namespaced").await?;
    let owner = fixture.create(MAPS, "owner", None).await?;
    for number in 0..200 {
        fixture.create(WIDGETS, &format!("w{number}"), Some(&owner)).await?;
    }
    fixture.traffic.lock().delay = Some((WIDGETS, 30 * SECOND));
    fixture.delete(&format!("{MAPS}/owner")).await?;
    sleep(SECOND / 10).await;
    fixture.collects_built_in_kinds().await?;
    fixture.traffic.lock().delay = None;
    sleep(120 * SECOND).await;
    ensure!(fixture.get(WIDGETS).await?["items"] == json!([]));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn namespace_deletion_covers_custom_resources_and_waits_for_discovery() -> Result<()> {
    let (namespace, widgets) = ("/api/v1/namespaces/demo", "/apis/example.com/v1/namespaces/demo/widgets");
    let fixture = Fixture::new().await?;
    fixture.define_widgets("Namespaced").await?;
    // The group's preferred version does not serve widgets.
    let spec = json!({"group": "example.com", "scope": "Namespaced", "names": {"plural": "pods", "kind": "Pod"},
        "versions": [version("v2", true)]});
    fixture.send(Method::POST, DEFINITIONS, json!({"metadata": {"name": "pods.example.com"}, "spec": spec})).await?;
    fixture.add_unavailable_api().await?;
    fixture.send(Method::POST, "/api/v1/namespaces", json!({"metadata": {"name": "demo"}})).await?;
    fixture.create(widgets, "a", None).await?;

    fixture.delete(namespace).await?;
    fixture.wait_until_gone(&format!("{widgets}/a"), 6 * SECOND).await?;
    sleep(30 * SECOND).await;
    let condition = &fixture.get(namespace).await?["status"]["conditions"][0];
    let found = ["type", "status", "reason"].map(|field| condition[field].as_str().unwrap_or_default());
    ensure!(found == ["NamespaceDeletionDiscoveryFailure", "True", "DiscoveryFailed"], "{condition}");
    ensure!(condition["message"].to_string().contains("server APIs: down.example.com/v1: "), "{condition}");

    fixture.delete(&format!("{API_SERVICES}/v1.down.example.com")).await?;
    fixture.wait_until_gone(namespace, 70 * SECOND).await
}
