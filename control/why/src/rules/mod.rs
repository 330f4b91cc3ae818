//! The rules: pure functions from objects to findings, one file for each area.
//!
//! A rule reports the deepest cause that it can show. If an object depends on another that has findings, those become
//! its findings, and its own symptoms are not reported.

mod admission;
mod autoscalers;
mod budgets;
mod cluster;
mod commands;
mod conditions;
mod containers;
mod deletion;
mod dependencies;
mod finding;
mod hosts;
mod images;
mod ingresses;
mod jobs;
mod log_causes;
mod logged_errors;
mod mistakes;
mod mounts;
mod network_policies;
mod node_reads;
mod nodes;
mod permissions;
mod pods;
mod ports;
mod probes;
mod references;
mod scheduling;
mod scope;
mod services;
mod storage;
mod text;
mod unexplained;
mod variables;
mod volume_binding;
mod volume_snapshots;
mod workloads;

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::ops::Deref;
use std::rc::Rc;

use crate::object::Object;
use crate::report::Finding;
use crate::snapshot::{Kind, View};
use finding::Diagnosis;
use ingresses::gateways;
use node_reads::NodeReads;

pub use cluster::without_quorum;
pub(crate) use scope::{is_custom, report};
pub(crate) use text::shorten;

/// How long objects that are applied together may take to find each other.
const SETTLE_SECONDS: i64 = 5;
/// How long something may wait, without an error, before it counts as stuck.
const STUCK_SECONDS: i64 = 30;
/// A node renews its warning about a route or a claim within this time, for as long as it holds.
const NODE_WARNING_SECONDS: i64 = 25 * 60;
/// The longest chain of dependencies that is followed.
const MAX_DEPTH: usize = 12;

const POD: Kind<'_> = ("", "Pod");
const NODE: Kind<'_> = ("", "Node");
const NAMESPACE: Kind<'_> = ("", "Namespace");
const SERVICE: Kind<'_> = ("", "Service");
const CONFIG_MAP: Kind<'_> = ("", "ConfigMap");
const CLAIM: Kind<'_> = ("", "PersistentVolumeClaim");
const VOLUME: Kind<'_> = ("", "PersistentVolume");
const REPLICATION_CONTROLLER: Kind<'_> = ("", "ReplicationController");
const DEPLOYMENT: Kind<'_> = ("apps", "Deployment");
const REPLICA_SET: Kind<'_> = ("apps", "ReplicaSet");
const STATEFUL_SET: Kind<'_> = ("apps", "StatefulSet");
const DAEMON_SET: Kind<'_> = ("apps", "DaemonSet");
const JOB: Kind<'_> = ("batch", "Job");
const CRON_JOB: Kind<'_> = ("batch", "CronJob");
const INGRESS: Kind<'_> = ("networking.k8s.io", "Ingress");
const AUTOSCALER: Kind<'_> = ("autoscaling", "HorizontalPodAutoscaler");

/// One pass of the rules over a snapshot.
struct Context<'a> {
    view: &'a View<'a>,
    /// Whether one object was asked for, which justifies reading more logs, and reporting what is often intended.
    is_targeted: bool,
    /// The results by UID. An object that is being examined has an empty one, which ends a cycle.
    examined: RefCell<HashMap<&'a str, Diagnosis>>,
    /// The doubtful settings of objects that work.
    risks: RefCell<Diagnosis>,
    depth: Cell<usize>,
    node_reads: Rc<NodeReads>,
    /// Examines the Services that logs lead to, and has none itself. Programs may depend on each other, so with shared
    /// results a Service would see a pod whose examination has not ended.
    dependencies: Option<Box<Self>>,
}

impl<'a> Deref for Context<'a> {
    type Target = View<'a>;

    fn deref(&self) -> &View<'a> {
        self.view
    }
}

impl<'a> Context<'a> {
    fn new(view: &'a View<'a>, is_targeted: bool) -> Self {
        let node_reads = Rc::default();
        let with = |dependencies| {
            let (examined, risks, depth) = Default::default();
            Self { view, is_targeted, examined, risks, depth, node_reads: Rc::clone(&node_reads), dependencies }
        };
        with(Some(Box::new(with(None))))
    }

    /// Returns how long a program may take to open its first port.
    fn listen_seconds(&self) -> i64 {
        if self.is_targeted { 45 } else { 120 }
    }

    fn add_risk(&self, finding: Finding) {
        self.risks.borrow_mut().add(Finding { path: vec![finding.object.clone()], ..finding.warning() });
    }

    /// Returns those claims of a pod that exist.
    fn claims_of(&self, pod: &Object) -> impl Iterator<Item = &'a Object> {
        pod.pod.claims.iter().filter_map(|name| self.get(CLAIM, &pod.namespace, name).found())
    }

    fn examine_dependency(&self, service: &'a Object, port: Option<i32>) -> Diagnosis {
        self.dependencies.as_ref().map(|cx| services::backend(cx, service, port)).unwrap_or_default()
    }

    /// Returns the findings of an object, with paths that begin at it.
    fn examine(&self, object: &'a Object) -> Diagnosis {
        let misses = self.misses.get();
        let is_summary = object.is_summary() && !object.is_undecodable;
        if is_summary && (object.pod.ready_since.is_none() || self.warnings(object).is_empty()) {
            return Diagnosis { is_partial: self.misses.get() > misses, ..Diagnosis::default() };
        }
        if object.is_undecodable || self.depth.get() == MAX_DEPTH {
            return Diagnosis { is_partial: true, ..Diagnosis::default() };
        }
        if let Some(known) = self.examined.borrow().get(object.uid.as_str()) {
            return known.clone();
        }
        self.examined.borrow_mut().insert(&object.uid, Diagnosis::default());
        self.depth.set(self.depth.get() + 1);
        let mut diagnosis = if is_summary { Diagnosis::default() } else { self.apply_rule(object) };
        if !diagnosis.has_findings() && self.misses.get() == misses {
            diagnosis.findings.extend(unexplained::examine(self, object));
        }
        if self.is_targeted && self.dependencies.is_some() && object.deleted.is_none() {
            mistakes::add(self, object, &mut diagnosis);
        }
        self.depth.set(self.depth.get() - 1);
        diagnosis.is_partial |= self.misses.get() > misses;
        for finding in &mut diagnosis.findings {
            finding.path.insert(0, object.reference());
        }
        self.examined.borrow_mut().insert(&object.uid, diagnosis.clone());
        diagnosis
    }

    fn examine_all(&self, objects: impl IntoIterator<Item = &'a Object>) -> Diagnosis {
        let mut all = Diagnosis::default();
        objects.into_iter().for_each(|object| all.merge(self.examine(object)));
        all
    }

    fn apply_rule(&self, object: &'a Object) -> Diagnosis {
        if object.deleted.is_some() {
            return deletion::examine(self, object);
        }
        match object.kind() {
            POD => pods::examine(self, object),
            DEPLOYMENT => workloads::deployment(self, object),
            REPLICA_SET | REPLICATION_CONTROLLER | STATEFUL_SET | DAEMON_SET => workloads::pod_set(self, object),
            JOB => jobs::job(self, object),
            CRON_JOB => jobs::cron_job(self, object),
            SERVICE => services::examine(self, object),
            INGRESS => ingresses::examine(self, object),
            (gateways::GROUP, "Gateway") => gateways::gateway(self, object),
            (gateways::GROUP, "HTTPRoute" | "GRPCRoute" | "TLSRoute") => gateways::route(self, object),
            CLAIM => storage::claim(self, object),
            VOLUME => storage::volume(object),
            ("snapshot.storage.k8s.io", "VolumeSnapshot") => volume_snapshots::examine(self, object),
            NODE => nodes::examine(self, object),
            AUTOSCALER => autoscalers::examine(self, object),
            ("policy", "PodDisruptionBudget") => budgets::examine(self, object),
            NAMESPACE => self.examine_all(scope::top_level(self, &object.name)),
            _ => conditions::examine(self, object),
        }
    }
}
