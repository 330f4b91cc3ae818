//! The result of a diagnosis, as `/corten/v1/why` serves it.

use std::fmt;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::facts::Redundancy;

/// The result of a diagnosis. `C` is [`Cause`], or `String` for a client that may meet a newer server.
#[derive(Debug, Deserialize, Serialize)]
pub struct Report<C = Cause> {
    /// The examined object, or the unhealthy ones.
    pub items: Vec<Item<C>>,
    /// The failed reads, with their reasons.
    pub incomplete: Vec<String>,
    /// The objects of a list that have no finding, but cannot be shown to work.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unknown: Vec<Ref>,
    /// The state of the servers, if the whole cluster was examined.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster: Option<Redundancy>,
    /// Conditions that may cause a failure, or make one worse. Nothing has failed, so these make nothing unhealthy.
    #[serde(default = "Vec::new", skip_serializing_if = "Vec::is_empty")]
    pub risks: Vec<Finding<C>>,
    /// Whether an object may get a finding just because time passes.
    #[serde(skip)]
    pub is_progressing: bool,
    /// Whether unhealthy objects may be missing from it, and not only evidence.
    #[serde(skip)]
    pub lacks_objects: bool,
}

impl<C> Report<C> {
    /// Creates a report about objects only.
    #[must_use]
    pub fn new(items: Vec<Item<C>>, incomplete: Vec<String>) -> Self {
        Self {
            items,
            incomplete,
            unknown: Vec::new(),
            cluster: None,
            risks: Vec::new(),
            is_progressing: false,
            lacks_objects: false,
        }
    }
}

/// An examined object.
#[derive(Debug, Deserialize, Serialize)]
pub struct Item<C = Cause> {
    /// The object.
    pub object: Ref,
    /// Whether the state is healthy or progressing.
    pub healthy: bool,
    /// Its state.
    pub state: State,
    /// Its problems, errors first.
    pub findings: Vec<Finding<C>>,
    /// When it was created.
    #[serde(skip)]
    pub created: Option<Timestamp>,
}

/// The state of an object.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    /// It works, or has completed.
    Healthy,
    /// It is starting, updating or terminating, and nothing has failed.
    Progressing,
    /// It has findings.
    Unhealthy,
    /// It has no findings, but something that decides its state could not be read.
    Unknown,
}

/// A reference to an object.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Ref {
    /// Its API version.
    pub api_version: String,
    /// Its kind.
    pub kind: String,
    /// Its namespace, unless it is cluster-scoped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// Its name.
    pub name: String,
}

impl Ref {
    /// Returns the reference that stands for the cluster itself. The API has no such object.
    #[must_use]
    pub fn cluster() -> Self {
        Self { api_version: "corten.dev/v1".into(), kind: "Cluster".into(), namespace: None, name: "local".into() }
    }
}

/// Formats it as kubectl does: `deployment/web`.
impl fmt::Display for Ref {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.kind.to_lowercase(), self.name)
    }
}

/// A root cause.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Finding<C = Cause> {
    /// The stable code.
    pub cause: C,
    /// Whether something fails now.
    pub severity: Severity,
    /// The cause in one sentence.
    pub summary: String,
    /// Where the cause is. If several objects have it, the first of them.
    pub object: Ref,
    /// The objects from the examined one to `object`, including both.
    pub path: Vec<Ref>,
    /// The number of objects that have this finding.
    pub count: usize,
    /// The evidence.
    pub evidence: Vec<Evidence>,
    /// The next step. Commands are in backticks.
    pub next_step: String,
    /// The sentence of `next_step` that undoes a rollout, for a client that rolls back by itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undo_step: Option<String>,
    /// Its identity among similar findings.
    #[serde(skip)]
    pub origin: Origin,
    /// The log that belongs to the evidence. It is read after findings are merged.
    #[serde(skip)]
    pub(crate) log: Option<crate::log::Log>,
    /// What other rules need to know of it, beyond its cause.
    #[serde(skip)]
    pub(crate) detail: Option<Detail>,
    /// Whether its summary ends with the reason of the failure.
    #[serde(skip)]
    pub(crate) has_reason: bool,
}

/// A fact about a finding that another rule acts on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Detail {
    /// An object of the core group does not exist, or lacks a key.
    Missing { kind: &'static str, name: String },
    /// It is about this port of a Service.
    Port(i32),
    /// Another pod on the node is in the way.
    NeedsRoom,
}

/// The data with which alerts deduplicate and group a finding.
#[derive(Clone, Debug, Default)]
pub struct Origin {
    /// The UID of the object's owner.
    pub owner: Option<String>,
    /// When the object was created.
    pub created: Option<Timestamp>,
    /// Distinguishes several findings of one object that have the same cause code.
    pub reason: String,
    /// How long the problem is known to have lasted.
    pub lasted_seconds: u64,
}

/// How serious a finding is.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Something fails now.
    Error,
    /// It failed recently, may be intended, or is likely but not certain.
    Warning,
}

/// A fact that supports a finding.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub struct Evidence {
    /// Where it comes from.
    pub source: Source,
    /// The fact. A log has several lines.
    pub text: String,
}

/// The origin of evidence.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Source {
    /// An Event.
    Event,
    /// An object's status.
    Status,
    /// An object's spec or metadata.
    Spec,
    /// A container's output: its log, its termination message, or the output of a probe or hook.
    Log,
    /// The scheduler's message.
    Scheduler,
    /// A node's check of a pod's listening sockets or written files.
    Probe,
}

/// The code of a root cause.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, Serialize)]
#[expect(missing_docs, reason = "docs/operations/why.md describes each code")]
pub enum Cause {
    InsufficientResources,
    NodeSelectorMismatch,
    UntoleratedTaint,
    PodAffinityUnsatisfied,
    HostPortConflict,
    SchedulingGated,
    SchedulerMissing,
    Unschedulable,

    CrashLoop,
    ContainerFailed,
    ContainerExits,
    InitContainerFailed,
    InitContainerStuck,
    BadCommand,
    OOMKilled,
    ContainerConfigInvalid,
    StartFailed,
    PostStartHookFailed,
    ConnectionFailed,
    AccessDenied,
    ErrorsLogged,
    CpuThrottled,

    ImageLost,
    ImageNotFound,
    ImagePullDenied,
    RegistryUnreachable,
    ImageNeverPull,
    InvalidImageName,
    ImagePullFailed,

    ReadinessProbeFailed,
    LivenessProbeFailed,
    StartupProbeFailed,
    ReadinessGatePending,

    MissingConfigMap,
    MissingSecret,
    MissingKey,
    MissingServiceAccount,
    MissingClaim,
    ConfigOutdated,
    SuspectSetting,

    ClaimUnbound,
    MissingStorageClass,
    VolumeMountFailed,
    VolumeOverClaim,
    VolumeAlmostFull,
    VolumeDegraded,
    DataNotPersistent,

    NoMatchingPods,
    NoEndpoints,
    WrongTargetPort,
    NetworkPolicyBlocked,
    LoadBalancerPending,
    IngressBackendMissing,
    IngressNotServed,
    IngressCertificateInvalid,
    CertificateExpiring,
    BackendProtocolMismatch,
    RequestsFailing,

    PodSecurityDenied,
    AdmissionPolicyDenied,
    WebhookDenied,
    WebhookUnavailable,
    LimitRangeViolated,
    QuotaExceeded,
    PodCreationFailed,

    RolloutStuck,
    RolloutPaused,
    NotProgressing,
    JobFailed,
    MetricsUnavailable,
    ScaleTargetMissing,
    EvictionBlocked,
    WarningEvent,

    FinalizerPending,
    ClaimInUse,
    NamespaceTerminating,
    DeletionStuck,

    NoQuorum,
    ServerUnavailable,
    DiskFull,
    SnapshotFailed,
    BackupFailed,
    BackupDamaged,
    BackupStale,
    PassiveCopy,
    AlertTargetFailing,
    HealthUnknown,

    CaRotationUnfinished,
    UpgradeStopped,
    UpgradeNotFinalized,
    NoRedundancy,
    BackupMissing,
    SingleCopy,
    NoAlertTarget,

    HostProblem,
    DiskFilling,
    ClockSkew,
    VersionSkew,
    NodeNotReady,
    NodePressure,
    NodeCordoned,
    Evicted,
    PodFailed,

    ConditionFailed,
}
