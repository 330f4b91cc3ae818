//! API Priority and Fairness: keeps one class of clients from starving the others.
//!
//! Each request matches a flow schema (`rules`), which assigns it a priority level. A level has a limited number of
//! seats and queues (`level`); a request that gets neither is rejected with 429. Classification does not read the
//! request body.
//!
//! Spec: <https://kubernetes.io/docs/concepts/cluster-administration/flow-control/>
//!
//! Invariant: a request that finds a free seat costs one table lookup, one short lock and a few counter updates.

pub(crate) mod budget;
pub(crate) mod defaults;
mod level;
pub(crate) mod memory;
pub(crate) mod metrics;
pub(crate) mod parking;
mod rules;

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use corten_api::Typed;
use corten_api::api::flowcontrol::v1::{
    FlowSchema, FlowSchemaSpec, PriorityLevelConfiguration, PriorityLevelConfigurationSpec,
};
use corten_api::status::Status;
use corten_base::metrics::Histogram;
use corten_store::Snapshot;
use http::{HeaderName, HeaderValue};
use parking_lot::{Mutex, RwLock};
use tokio::time::Instant;

use crate::authz::{Attributes, AuthzTarget};
use crate::http::response::Response;
use crate::http::route::is_stream;
use crate::identity::Identity;
use crate::storage;

use level::{Level, Limits, Seat};

pub(crate) const SCHEMAS: &str = "flowschemas";
pub(crate) const LEVELS: &str = "prioritylevelconfigurations";
/// Total concurrency limit of all levels: upstream's 400 read-only plus 200 mutating requests.
const TOTAL_SEATS: i64 = 600;
const FLOW_SCHEMA_UID: HeaderName = HeaderName::from_static("x-kubernetes-pf-flowschema-uid");
const PRIORITY_LEVEL_UID: HeaderName = HeaderName::from_static("x-kubernetes-pf-prioritylevel-uid");

/// Bucket upper bounds of the queue wait histogram, in seconds.
pub(crate) const WAIT_BUCKETS: [f64; 13] = [0.0, 0.005, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 15.0, 30.0];

/// The active flow schemas, replaced as a whole when the configuration changes.
#[derive(Default)]
pub(crate) struct Flows(RwLock<Arc<Table>>);

/// Flow schemas by precedence. The last one is the fallback.
#[derive(Default)]
struct Table(Vec<Arc<Flow>>);

/// A flow schema with its priority level.
pub(crate) struct Flow {
    pub(crate) schema: String,
    pub(crate) level: String,
    spec: FlowSchemaSpec,
    schema_uid: HeaderValue,
    level_uid: HeaderValue,
    seats: Arc<Level>,
    pub(crate) stats: Arc<FlowStats>,
}

/// Request statistics of a flow schema.
#[derive(Default)]
pub(crate) struct FlowStats {
    pub(crate) dispatched: AtomicU64,
    pub(crate) running: AtomicI64,
    pub(crate) waiting: AtomicI64,
    /// Indexed by `RejectReason`.
    pub(crate) rejected: [AtomicU64; 3],
    /// Wait times of queued requests.
    pub(crate) waits: Mutex<Histogram<{ WAIT_BUCKETS.len() }>>,
}

/// Increments a gauge until dropped.
struct GaugeGuard(Arc<FlowStats>, fn(&FlowStats) -> &AtomicI64);

impl GaugeGuard {
    fn new(stats: &Arc<FlowStats>, gauge: fn(&FlowStats) -> &AtomicI64) -> Self {
        gauge(stats).fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(stats), gauge)
    }
}

impl Drop for GaugeGuard {
    fn drop(&mut self) {
        (self.1)(&self.0).fetch_sub(1, Ordering::Relaxed);
    }
}

/// Permission for a request to execute; releases its seat when dropped.
pub(crate) struct Permit {
    _seat: Seat,
    _running: GaugeGuard,
}

impl Flow {
    /// Waits for a seat, or fails with 429.
    pub(crate) async fn acquire(&self, user: &Identity, attributes: &Attributes<'_>) -> Result<Permit, Status> {
        let seat = match if is_long_running(attributes) { Some(Seat::EXEMPT) } else { self.seats.try_acquire() } {
            Some(seat) => seat,
            None => self.wait(self.hash(user, attributes)).await?,
        };
        self.stats.dispatched.fetch_add(1, Ordering::Relaxed);
        Ok(Permit { _seat: seat, _running: GaugeGuard::new(&self.stats, |tally| &tally.running) })
    }

    async fn wait(&self, hash: u64) -> Result<Seat, Status> {
        let (began, waiting) = (Instant::now(), GaugeGuard::new(&self.stats, |tally| &tally.waiting));
        let seat = self.seats.acquire(hash).await;
        drop(waiting);
        let mut waits = self.stats.waits.lock();
        waits.observe(&WAIT_BUCKETS, began.elapsed().as_secs_f64());
        seat.map_err(|reason| {
            self.stats.rejected[reason as usize].fetch_add(1, Ordering::Relaxed);
            Status::failure(429, "TooManyRequests", "Too many requests, please try again later.")
        })
    }

    /// Hashes the schema name and the flow distinguisher.
    fn hash(&self, user: &Identity, attributes: &Attributes<'_>) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.schema.hash(&mut hasher);
        match (self.spec.distinguisher_method.as_ref().map(|method| method.type_.as_str()), &attributes.target) {
            (Some("ByUser"), _) => user.name.hash(&mut hasher),
            (Some("ByNamespace"), AuthzTarget::Resource(resource)) => resource.namespace.hash(&mut hasher),
            _ => {}
        }
        hasher.finish()
    }

    /// Adds the flow schema and priority level UID headers to a response.
    pub(crate) fn add_headers(&self, response: &mut Response) {
        let headers = response.headers_mut();
        headers.insert(FLOW_SCHEMA_UID, self.schema_uid.clone());
        headers.insert(PRIORITY_LEVEL_UID, self.level_uid.clone());
    }
}

/// Streams are exempt because they would hold a seat for hours. A watch holds one only until it starts.
fn is_long_running(attributes: &Attributes<'_>) -> bool {
    matches!(&attributes.target, AuthzTarget::Resource(resource) if is_stream(resource.subresource))
}

impl Flows {
    /// Returns the flow schema that matches a request.
    pub(crate) fn classify(&self, user: &Identity, attributes: &Attributes<'_>) -> Option<Arc<Flow>> {
        let table = self.0.read();
        let found = table.0.iter().find(|flow| rules::matches(&flow.spec, user, attributes));
        found.or(table.0.last()).cloned()
    }

    /// All flow schemas by precedence.
    pub(crate) fn list(&self) -> Vec<Arc<Flow>> {
        self.0.read().0.clone()
    }

    /// Reloads the configuration from the store. Executing and queued requests continue under the new limits.
    pub(crate) fn reload(&self, snapshot: &Snapshot) {
        let before = Arc::clone(&self.0.read());
        let table = Arc::new(Table::build(&load_all(snapshot, SCHEMAS), &load_all(snapshot, LEVELS), &before));
        *self.0.write() = table;
    }
}

fn load_all<T: Typed>(snapshot: &Snapshot, kind: &str) -> Vec<T> {
    let prefix = storage::prefix(kind, None);
    let all = snapshot.prefix(&prefix);
    all.filter_map(|(_, entry)| T::from_json(&entry.value).ok()).collect()
}

impl Table {
    fn build(schemas: &[FlowSchema], levels: &[PriorityLevelConfiguration], before: &Self) -> Self {
        let shares: i64 = levels.iter().filter_map(|level| shares(level.spec.as_ref()?)).sum();
        let mut schemas: Vec<&FlowSchema> = schemas.iter().collect();
        let order = |schema: &FlowSchema| schema.spec.as_ref().and_then(|spec| spec.matching_precedence).unwrap_or(0);
        schemas.sort_by(|a, b| (order(a), &a.metadata.name).cmp(&(order(b), &b.metadata.name)));
        let mut table = Self::default();
        for schema in schemas {
            let Some(spec) = schema.spec.clone() else { continue };
            let name = &spec.priority_level_configuration.name;
            // Ignore a schema whose priority level does not exist.
            let Some(level) = levels.iter().find(|level| level.metadata.name.as_ref() == Some(name)) else { continue };
            let mut known = table.0.iter().chain(&before.0).filter(|flow| flow.level == *name);
            let seats = known.next().map(|flow| Arc::clone(&flow.seats)).unwrap_or_default();
            seats.set_limits(level.spec.as_ref().map(|spec| limits(spec, shares)).unwrap_or_default());
            let schema_name = schema.metadata.name.clone().unwrap_or_default();
            let same = before.0.iter().find(|flow| flow.schema == schema_name && flow.level == *name);
            let uid = |uid: &Option<String>| {
                let uid = uid.as_deref().unwrap_or_default();
                HeaderValue::from_str(uid).unwrap_or(HeaderValue::from_static(""))
            };
            table.0.push(Arc::new(Flow {
                stats: same.map(|flow| Arc::clone(&flow.stats)).unwrap_or_default(),
                schema: schema_name,
                level: name.clone(),
                schema_uid: uid(&schema.metadata.uid),
                level_uid: uid(&level.metadata.uid),
                seats,
                spec,
            }));
        }
        table
    }
}

/// Returns the nominal concurrency shares of a `Limited` level.
fn shares(spec: &PriorityLevelConfigurationSpec) -> Option<i64> {
    let limited = spec.limited.as_ref().filter(|_| spec.type_ == "Limited")?;
    Some(limited.nominal_concurrency_shares.unwrap_or(30).into())
}

fn limits(spec: &PriorityLevelConfigurationSpec, all_shares: i64) -> Limits {
    let Some(level_shares) = shares(spec) else { return Limits::default() };
    let seats = (TOTAL_SEATS * level_shares + all_shares - 1).checked_div(all_shares).unwrap_or(0);
    let response = spec.limited.as_ref().and_then(|limited| limited.limit_response.as_ref());
    let queuing = response.filter(|response| response.type_ == "Queue").and_then(|response| response.queuing.as_ref());
    let number = |of: Option<i32>| of.and_then(|number| usize::try_from(number).ok()).unwrap_or(0);
    Limits {
        seats: Some(usize::try_from(seats).unwrap_or(0)),
        queues: number(queuing.and_then(|queuing| queuing.queues)),
        hand_size: number(queuing.and_then(|queuing| queuing.hand_size)),
        queue_length: number(queuing.and_then(|queuing| queuing.queue_length_limit)),
    }
}

#[cfg(test)]
mod tests {
    use http::Method;
    use serde_json::json;

    use super::*;
    use crate::http::request::Query;

    fn table() -> Flows {
        let schemas: Vec<FlowSchema> = serde_json::from_value(json!(defaults::schemas())).expect("flow schemas");
        let levels: Vec<PriorityLevelConfiguration> =
            serde_json::from_value(json!(defaults::levels())).expect("levels");
        Flows(RwLock::new(Arc::new(Table::build(&schemas, &levels, &Table::default()))))
    }

    #[test]
    fn requests_are_classified_as_upstream() {
        let (flows, account) = (table(), Identity::service_account);
        let mut lines = String::new();
        for (user, method, path) in [
            (Identity::admin(), Method::GET, "/api/v1/pods"),
            (Identity::anonymous(), Method::GET, "/readyz"),
            (Identity::anonymous(), Method::GET, "/version"),
            (Identity::new("ann", &[]), Method::POST, "/api/v1/namespaces/a/pods"),
            (Identity::node("n"), Method::PATCH, "/api/v1/nodes/n/status"),
            (Identity::node("n"), Method::PUT, "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/n"),
            (Identity::node("n"), Method::GET, "/api/v1/pods"),
            (Identity::controller_manager(), Method::GET, "/api/v1/pods"),
            (
                Identity::scheduler(),
                Method::PUT,
                "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/kube-scheduler",
            ),
            (account("kube-system", "x"), Method::GET, "/api/v1/pods"),
            (account("a", "x"), Method::GET, "/api/v1/pods"),
            (Identity { name: "raw".to_owned(), ..Identity::default() }, Method::GET, "/api/v1/pods"),
        ] {
            let flow =
                flows.classify(&user, &Attributes::from_request(&method, path, &Query::default())).expect("a flow");
            lines.push_str(&format!("{} {method} {path}: {} {}\n", user.name, flow.schema, flow.level));
        }
        expect_test::expect![[r#"
            kubernetes-admin GET /api/v1/pods: exempt exempt
            system:anonymous GET /readyz: probes exempt
            system:anonymous GET /version: global-default global-default
            ann POST /api/v1/namespaces/a/pods: global-default global-default
            system:node:n PATCH /api/v1/nodes/n/status: system-node-high node-high
            system:node:n PUT /apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/n: system-node-high node-high
            system:node:n GET /api/v1/pods: system-nodes system
            system:kube-controller-manager GET /api/v1/pods: kube-controller-manager workload-high
            system:kube-scheduler PUT /apis/coordination.k8s.io/v1/namespaces/kube-system/leases/kube-scheduler: system-leader-election leader-election
            system:serviceaccount:kube-system:x GET /api/v1/pods: kube-system-service-accounts workload-high
            system:serviceaccount:a:x GET /api/v1/pods: service-accounts workload-low
            raw GET /api/v1/pods: catch-all catch-all
        "#]]
        .assert_eq(&lines);
        let seats: Vec<String> =
            flows.list().iter().map(|flow| format!("{} {:?}", flow.level, flow.seats.load().2)).collect();
        expect_test::expect![[r#"
            exempt None
            exempt None
            leader-election Some(25)
            workload-high Some(98)
            leader-election Some(25)
            node-high Some(98)
            system Some(74)
            workload-high Some(98)
            workload-high Some(98)
            workload-high Some(98)
            workload-low Some(245)
            global-default Some(49)
            catch-all Some(13)"#]]
        .assert_eq(&seats.join("\n"));
    }

    #[test]
    fn rules_match_verbs_groups_resources_and_namespaces() {
        let schema = |rule: serde_json::Value| -> FlowSchemaSpec {
            let subject = json!({"kind": "Group", "group": {"name": "*"}});
            serde_json::from_value(json!({
                "priorityLevelConfiguration": {"name": "x"}, "rules": [{"subjects": [subject], "resourceRules": [rule]}],
            }))
            .expect("a spec")
        };
        let rule = |resources: &[&str], cluster: bool, namespaces: &[&str]| {
            schema(
                json!({"verbs": ["get"], "apiGroups": [""], "resources": resources, "clusterScope": cluster, "namespaces": namespaces}),
            )
        };
        for (spec, method, path, matches) in [
            (rule(&["pods"], false, &["a"]), Method::GET, "/api/v1/namespaces/a/pods/x", true),
            (rule(&["pods"], false, &["b"]), Method::GET, "/api/v1/namespaces/a/pods/x", false),
            (rule(&["pods"], false, &["*"]), Method::GET, "/api/v1/namespaces/a/pods/x/status", false),
            (rule(&["pods/status"], false, &["*"]), Method::GET, "/api/v1/namespaces/a/pods/x/status", true),
            (rule(&["*"], false, &["*"]), Method::GET, "/api/v1/namespaces/a/pods/x/status", true),
            (rule(&["*"], false, &["*"]), Method::GET, "/api/v1/nodes/x", false),
            (rule(&["*"], true, &[]), Method::GET, "/api/v1/nodes/x", true),
            (rule(&["*"], true, &["*"]), Method::GET, "/apis/apps/v1/namespaces/a/deployments/x", false),
            (rule(&["*"], true, &["*"]), Method::DELETE, "/api/v1/nodes/x", false),
            (rule(&["*"], true, &["*"]), Method::GET, "/healthz", false),
        ] {
            let attributes = Attributes::from_request(&method, path, &Query::default());
            assert_eq!(rules::matches(&spec, &Identity::anonymous(), &attributes), matches, "{method} {path} {spec:?}");
        }
    }
}
