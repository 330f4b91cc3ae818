//! Upstream's mandatory and suggested flow schemas and priority levels.
//!
//! Source: k8s.io/apiserver/pkg/apis/flowcontrol/bootstrap/default.go.

use serde_json::{Value, json};

const API_VERSION: &str = "flowcontrol.apiserver.k8s.io/v1";
/// Annotation on objects whose spec is reset to the default.
const AUTOUPDATE_SPEC: &str = "apf.kubernetes.io/autoupdate-spec";

pub(crate) fn levels() -> Vec<Value> {
    LEVELS.iter().map(priority_level).collect()
}

pub(crate) fn schemas() -> Vec<Value> {
    FLOWS.iter().map(flow_schema).collect()
}

/// Returns the `Dangling=False` condition of a flow schema whose priority level exists.
pub(crate) fn not_dangling_condition(schema: &Value) -> Value {
    let level = schema["spec"]["priorityLevelConfiguration"]["name"].as_str().unwrap_or_default();
    let message =
        format!("This FlowSchema references the PriorityLevelConfiguration object named {level:?} and it exists");
    json!({"type": "Dangling", "status": "False", "reason": "Found", "message": message})
}

/// Whether an object's spec is reset to the default. The mandatory `catch-all` and `exempt` objects always are, except
/// the `exempt` priority level, which the administrator may configure.
pub(crate) fn is_auto_updated(object: &Value) -> bool {
    let (kind, name) = (&object["kind"], &object["metadata"]["name"]);
    let is_flow = object["apiVersion"] == API_VERSION && !(kind == "PriorityLevelConfiguration" && name == "exempt");
    is_flow && (name == "catch-all" || name == "exempt" || object["metadata"]["annotations"][AUTOUPDATE_SPEC] == "true")
}

/// Name, shares, lendable percent, queues and hand size. Without queues, excess requests are rejected. Without shares,
/// the level is exempt.
type Level = (&'static str, i32, i32, i32, i32);

const LEVELS: &[Level] = &[
    ("exempt", 0, 0, 0, 0),
    ("catch-all", 5, 0, 0, 0),
    ("system", 30, 33, 64, 6),
    ("node-high", 40, 25, 64, 6),
    ("leader-election", 10, 0, 16, 4),
    ("workload-high", 40, 50, 128, 6),
    ("workload-low", 100, 90, 128, 6),
    ("global-default", 20, 50, 128, 6),
];

fn priority_level(&(name, shares, lendable, queues, hand): &Level) -> Value {
    let queuing = json!({"queues": queues, "handSize": hand, "queueLengthLimit": 50});
    let response = if queues == 0 { json!({"type": "Reject"}) } else { json!({"type": "Queue", "queuing": queuing}) };
    let counts = json!({"nominalConcurrencyShares": shares, "lendablePercent": lendable});
    let spec = if shares == 0 {
        json!({"type": "Exempt", "exempt": counts})
    } else {
        let mut limited = counts;
        limited["limitResponse"] = response;
        json!({"type": "Limited", "limited": limited})
    };
    json!({"apiVersion": API_VERSION, "kind": "PriorityLevelConfiguration", "metadata": metadata(name), "spec": spec})
}

fn metadata(name: &str) -> Value {
    json!({"name": name, "annotations": {AUTOUPDATE_SPEC: "true"}})
}

/// Compact definition of a flow schema.
struct Flow {
    name: &'static str,
    precedence: i32,
    level: &'static str,
    /// `ByUser`, `ByNamespace` or empty.
    method: &'static str,
    /// `g:group`, `u:user` or `a:namespace/account`.
    subjects: &'static [&'static str],
    /// `verbs group resources namespaces` or `verbs /path,/path`. Lists are comma-separated, `core` is the core group,
    /// and the namespace `cluster` means cluster scope.
    rules: &'static [&'static str],
}

const EVERYTHING: &[&str] = &["* * * *,cluster", "* *"];

const fn flow(
    name: &'static str,
    (precedence, level, method): (i32, &'static str, &'static str),
    subjects: &'static [&'static str],
    rules: &'static [&'static str],
) -> Flow {
    Flow { name, precedence, level, method, subjects, rules }
}

const ALL_USERS: &[&str] = &["g:system:unauthenticated", "g:system:authenticated"];
const LEADERS: &[&str] = &["get,create,update coordination.k8s.io leases *"];

const FLOWS: &[Flow] = &[
    flow("exempt", (1, "exempt", ""), &["g:system:masters"], EVERYTHING),
    flow("probes", (2, "exempt", ""), ALL_USERS, &["get /healthz,/readyz,/livez"]),
    flow(
        "system-leader-election",
        (100, "leader-election", "ByUser"),
        &["u:system:kube-controller-manager", "u:system:kube-scheduler", "a:kube-system/*"],
        &["get,create,update coordination.k8s.io leases kube-system"],
    ),
    flow(
        "endpoint-controller",
        (150, "workload-high", "ByUser"),
        &[
            "u:system:kube-controller-manager",
            "a:kube-system/endpoint-controller",
            "a:kube-system/endpointslicemirroring-controller",
        ],
        &["get,create,update core endpoints *"],
    ),
    flow("workload-leader-election", (200, "leader-election", "ByUser"), &["a:kube-system/*"], LEADERS),
    flow(
        "system-node-high",
        (400, "node-high", "ByUser"),
        &["g:system:nodes"],
        &["* core nodes,nodes/status *,cluster", "* coordination.k8s.io leases *"],
    ),
    flow("system-nodes", (500, "system", "ByUser"), &["g:system:nodes"], EVERYTHING),
    flow(
        "kube-controller-manager",
        (800, "workload-high", "ByNamespace"),
        &["u:system:kube-controller-manager"],
        EVERYTHING,
    ),
    flow("kube-scheduler", (800, "workload-high", "ByNamespace"), &["u:system:kube-scheduler"], EVERYTHING),
    flow("kube-system-service-accounts", (900, "workload-high", "ByNamespace"), &["a:kube-system/*"], EVERYTHING),
    flow("service-accounts", (9000, "workload-low", "ByUser"), &["g:system:serviceaccounts"], EVERYTHING),
    flow("global-default", (9900, "global-default", "ByUser"), ALL_USERS, EVERYTHING),
    flow("catch-all", (10_000, "catch-all", "ByUser"), ALL_USERS, EVERYTHING),
];

fn flow_schema(flow: &Flow) -> Value {
    let subjects: Vec<Value> = flow.subjects.iter().map(|text| subject(text)).collect();
    let rules: Vec<Value> = flow.rules.iter().map(|text| rule(text)).collect();
    let (paths, resources): (Vec<Value>, Vec<Value>) =
        rules.into_iter().partition(|rule| rule.get("nonResourceURLs").is_some());
    let mut set = json!({"subjects": subjects});
    for (field, rules) in [("resourceRules", resources), ("nonResourceRules", paths)] {
        if !rules.is_empty() {
            set[field] = rules.into();
        }
    }
    let mut spec = json!({
        "priorityLevelConfiguration": {"name": flow.level}, "matchingPrecedence": flow.precedence, "rules": [set],
    });
    if !flow.method.is_empty() {
        spec["distinguisherMethod"] = json!({"type": flow.method});
    }
    json!({"apiVersion": API_VERSION, "kind": "FlowSchema", "metadata": metadata(flow.name), "spec": spec})
}

fn subject(text: &str) -> Value {
    let (kind, name) = text.split_once(':').unwrap_or(("g", text));
    match kind {
        "u" => json!({"kind": "User", "user": {"name": name}}),
        "a" => {
            let (namespace, name) = name.split_once('/').unwrap_or((name, "*"));
            json!({"kind": "ServiceAccount", "serviceAccount": {"namespace": namespace, "name": name}})
        }
        _ => json!({"kind": "Group", "group": {"name": name}}),
    }
}

fn rule(text: &str) -> Value {
    let list = |text: &str| text.split(',').map(str::to_owned).collect::<Vec<String>>();
    match text.split(' ').collect::<Vec<&str>>()[..] {
        [verbs, paths] => json!({"verbs": list(verbs), "nonResourceURLs": list(paths)}),
        [verbs, group, resources, scopes] => {
            let namespaces: Vec<String> = list(scopes).into_iter().filter(|scope| scope != "cluster").collect();
            let mut rule = json!({
                "verbs": list(verbs), "apiGroups": [if group == "core" { "" } else { group }],
                "resources": list(resources), "namespaces": namespaces,
            });
            if scopes.contains("cluster") {
                rule["clusterScope"] = true.into();
            }
            rule
        }
        _ => Value::Null,
    }
}
