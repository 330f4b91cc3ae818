//! Writes what a plan has to say to the API: statuses, events, and the controller's own objects.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use corten_api::api::core::v1::Event;
use corten_api::well_known::{INGRESS_CLASS, INGRESS_CONTROLLER};
use corten_base::{Backoff, Clock};
use corten_client::{Api, Client, Recorder, error_message};
use futures::future::join_all;
use kube::Resource;
use kube::api::{DynamicObject, ListParams, Patch, PatchParams};
use kube::core::{ApiResource, GroupVersionKind, Request};
use serde_json::{Value, json};
use tokio::time::{Instant, timeout};

use crate::inputs::SERVICE_NAME_LABEL;
use crate::metadata::{GATEWAY_GROUP, Kind};
use crate::names::FIELD_MANAGER;
use crate::object::{Fields, Object};
use crate::plan::{OWNERS_CONFIG_MAP, POOL_SERVICE, Plan, Plans, Problem, Problems, Report};
use crate::{NAMESPACE, REFRESH_INTERVAL, RETRY_DELAY};

/// The source of the events.
pub(crate) const COMPONENT: &str = "ingress-controller";
const CONCURRENT_WRITES: usize = 8;
const MAX_EVENTS: usize = 5;
/// The time between two reports about an object. Readers tell them apart by their times, which are in seconds.
const REPORT_INTERVAL: Duration = Duration::from_secs(3);

struct Publisher<'a> {
    clock: &'a Clock,
    recorder: &'a Recorder,
    client: &'a Client,
    /// The problems of each object, by UID, and when they were recorded.
    recorded: HashMap<String, (Problems, Instant)>,
    /// The Ingresses whose status this controller owns, by UID.
    ingresses: HashMap<String, Arc<Object>>,
    applied_pool: Option<[Value; 2]>,
}

pub(crate) async fn run(client: &Client, recorder: &Recorder, clock: &Clock, mut plans: Plans) {
    let (recorded, ingresses, applied_pool) = Default::default();
    let mut publisher = Publisher { clock, recorder, client, recorded, ingresses, applied_pool };
    let mut backoff = Backoff::new(RETRY_DELAY, 2, Duration::from_mins(1));
    let mut has_inherited = false;
    loop {
        let plan = plans.borrow_and_update().clone();
        let mut delay = REFRESH_INTERVAL;
        if let Some(plan) = plan {
            let mut result = Ok(());
            if !has_inherited && plan.reports.len() + plan.foreign.len() > 0 {
                result = publisher.inherit_warnings().await;
                has_inherited = result.is_ok();
            }
            if publisher.record_events(&plan) {
                delay = REPORT_INTERVAL;
            }
            // The owner of a host is recorded before its status says that it is served.
            match result.and(publisher.write_objects(&plan).await).and(publisher.write_statuses(&plan.reports).await) {
                Ok(()) => backoff.reset(),
                Err(error) => {
                    tracing::warn!(error = error_message(&error), "cannot publish the state of the ingress routes");
                    delay = backoff.next_delay();
                }
            }
        }
        let _ = timeout(delay, plans.changed()).await;
    }
}

impl Publisher<'_> {
    /// Finds the objects whose warnings the previous leader has not resolved.
    async fn inherit_warnings(&mut self) -> kube::Result<()> {
        let params = ListParams::default().fields(&format!("source={COMPONENT},reason!=CertificateIssued"));
        let mut events = Api::<Event>::all(self.client.clone()).list(&params).await?;
        events.sort_by_key(|event| event.last_timestamp.as_ref().map(|time| time.0));
        let latest: HashMap<_, _> =
            events.into_iter().filter_map(|event| event.involved_object.uid.zip(event.type_)).collect();
        for (uid, _) in latest.into_iter().filter(|(_, kind)| kind == "Warning") {
            self.recorded.entry(uid).or_insert_with(|| (Problems::new(), Instant::now()));
        }
        Ok(())
    }

    /// Repeats a warning for as long as it holds, and says when none does any longer. Returns whether a report waits.
    fn record_events(&mut self, plan: &Plan) -> bool {
        let mut is_waiting = false;
        let (mut previous, clock) = (std::mem::take(&mut self.recorded), self.clock);
        let none = Problems::new();
        let own = plan.reports.iter().map(|report| (&report.object, &report.problems));
        for (object, problems) in own.chain(plan.foreign.iter().map(|object| (object, &none))) {
            let mut last = previous.remove(&object.metadata.uid);
            if let Some(last) = last.take_if(|(known, at)| !known.is_empty() && at.elapsed() < REPORT_INTERVAL) {
                is_waiting |= last.0 != *problems;
                self.recorded.insert(object.metadata.uid.clone(), last);
                continue;
            }
            let (known, since) = last.unzip();
            if problems.is_empty() {
                if known.is_some() {
                    self.recorder.normal(clock, object.reference(), "Resolved", "the earlier problems are resolved");
                }
                continue;
            }
            let since = since.filter(|since| since.elapsed() < REFRESH_INTERVAL && known.as_ref() == Some(problems));
            for problem in to_record(problems).into_iter().filter(|_| since.is_none()) {
                self.recorder.warning(clock, object.reference(), problem.reason, format!("{:.1000}", problem.message));
            }
            self.recorded.insert(object.metadata.uid.clone(), (problems.clone(), since.unwrap_or_else(Instant::now)));
        }
        is_waiting
    }

    async fn write_statuses(&mut self, reports: &[Report]) -> kube::Result<()> {
        let (mut released, mut patches) = (std::mem::take(&mut self.ingresses), Vec::new());
        for Report { object, status, .. } in reports.iter().filter(|report| !report.status.is_null()) {
            if object.kind == Kind::Ingress {
                released.remove(&object.metadata.uid);
                self.ingresses.insert(object.metadata.uid.clone(), Arc::clone(object));
            }
            if !is_applied(status, &object.status) {
                let patch =
                    json!({"metadata": {"resourceVersion": object.metadata.resource_version}, "status": status});
                patches.push((object, Patch::Merge(patch)));
            }
        }
        let mut result = Ok(());
        for chunk in patches.chunks(CONCURRENT_WRITES) {
            let writes = Vec::from_iter(chunk.iter().map(|(object, patch)| patch_status(self.client, object, patch)));
            result = join_all(writes).await.into_iter().fold(result, Result::and);
        }
        for object in released.into_values() {
            result = result.and(withdraw_addresses(self.client, &object).await);
        }
        result
    }

    async fn write_objects(&mut self, plan: &Plan) -> kube::Result<()> {
        if let Some(owners) = &plan.owners {
            let metadata = json!({"namespace": NAMESPACE, "name": OWNERS_CONFIG_MAP});
            let map =
                json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {"owners": owners}});
            apply(self.client, &map).await?;
        }
        let pool = pool_objects(plan);
        if pool != self.applied_pool || plan.lacks_pool_service {
            for object in pool.iter().flatten() {
                apply(self.client, object).await?;
            }
            self.applied_pool = pool;
        }
        if plan.lacks_gateway_class {
            let class = json!({
                "apiVersion": format!("{GATEWAY_GROUP}/v1"), "kind": "GatewayClass",
                "metadata": {"name": INGRESS_CLASS}, "spec": {"controllerName": INGRESS_CONTROLLER},
            });
            apply(self.client, &class).await?;
        }
        Ok(())
    }
}

/// Returns a few problems, and at least one of each reason, so that many of one kind hide no other.
fn to_record(problems: &Problems) -> Vec<&Problem> {
    let mut reasons = HashSet::new();
    let (mut chosen, others): (Vec<_>, Vec<_>) = problems.iter().partition(|it| reasons.insert(it.reason));
    chosen.extend(others.into_iter().take(MAX_EVENTS.saturating_sub(chosen.len())));
    chosen
}

/// Returns the Service and the EndpointSlice of the pool address. They stay when the last route is deleted, so that
/// DNS records remain valid.
fn pool_objects(plan: &Plan) -> Option<[Value; 2]> {
    let ports = &plan.table.settings.ports;
    let nodes = plan.pool_endpoints.as_ref().filter(|_| !ports.is_empty())?;
    let ports = Value::from_iter(ports.keys().map(|port| json!({"name": format!("tcp-{port}"), "port": port})));
    let service = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"namespace": NAMESPACE, "name": POOL_SERVICE},
        "spec": {"type": "LoadBalancer", "externalTrafficPolicy": "Local", "allocateLoadBalancerNodePorts": false, "ports": ports},
    });
    let labels = json!({SERVICE_NAME_LABEL: POOL_SERVICE, "endpointslice.kubernetes.io/managed-by": FIELD_MANAGER});
    let endpoints =
        nodes.iter().map(|(name, ip)| json!({"addresses": [ip], "nodeName": name, "conditions": {"ready": true}}));
    let slice = json!({
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
        "metadata": {"namespace": NAMESPACE, "name": POOL_SERVICE, "labels": labels},
        "addressType": "IPv4", "ports": ports, "endpoints": Value::from_iter(endpoints),
    });
    Some([service, slice])
}

/// Whether a merge patch would change nothing.
pub(crate) fn is_applied(patch: &Value, current: &Value) -> bool {
    match patch.as_object() {
        Some(fields) => fields.iter().all(|(name, value)| is_applied(value, &current[name])),
        None => patch == current,
    }
}

/// Clears the status of an Ingress that has moved to another class, unless its new controller has written it.
async fn withdraw_addresses(client: &Client, last: &Object) -> kube::Result<()> {
    let request = collection(&last.kind.resource(), last.namespace()).get(&last.metadata.name, &Default::default());
    let current = client.request::<Object>(request.map_err(kube::Error::BuildRequest)?).await.ok();
    let Some(current) = current.filter(|it| it.metadata.uid == last.metadata.uid && it.status == last.status) else {
        return Ok(());
    };
    let metadata = json!({"resourceVersion": current.metadata.resource_version});
    let patch = Patch::Merge(json!({"metadata": metadata, "status": {"loadBalancer": {"ingress": null}}}));
    patch_status(client, last, &patch).await
}

async fn patch_status(client: &Client, object: &Object, patch: &Patch<Value>) -> kube::Result<()> {
    let params = PatchParams { field_manager: Some(FIELD_MANAGER.to_owned()), ..PatchParams::default() };
    let request = collection(&object.kind.resource(), object.namespace()).patch_subresource(
        "status",
        &object.metadata.name,
        &params,
        patch,
    );
    match client.request_text(request.map_err(kube::Error::BuildRequest)?).await {
        // The object has changed, which causes a new plan.
        Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => Ok(()),
        result => result.map(drop),
    }
}

async fn apply(client: &Client, object: &Value) -> kube::Result<()> {
    let (api_version, metadata) = (object.text("apiVersion"), &object["metadata"]);
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    let resource = ApiResource::from_gvk(&GroupVersionKind::gvk(group, version, object.text("kind")));
    let params = PatchParams::apply(FIELD_MANAGER).force();
    let request =
        collection(&resource, metadata.text("namespace")).patch(metadata.text("name"), &params, &Patch::Apply(object));
    client.request_text(request.map_err(kube::Error::BuildRequest)?).await.map(drop)
}

fn collection(resource: &ApiResource, namespace: &str) -> Request {
    Request::new(DynamicObject::url_path(resource, Some(namespace).filter(|namespace| !namespace.is_empty())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_failed_certificates_do_not_hide_a_refusal() {
        let failures = (0..9).map(|host| Problem { reason: "CertificateFailed", message: host.to_string() });
        let refusal = Problem { reason: "RouteRefused", message: String::new() };
        let problems = failures.chain([refusal.clone()]).collect();
        let recorded = to_record(&problems);
        assert!(recorded.contains(&&refusal) && recorded.len() == MAX_EVENTS);
    }
}
