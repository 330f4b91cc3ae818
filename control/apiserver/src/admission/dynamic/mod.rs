//! Dynamic admission: the webhooks and policies of `admissionregistration.k8s.io`.
//!
//! `configuration` compiles the stored objects, `matching` selects those that apply, and `subject` presents the request
//! to them. `webhooks` and `review` call webhooks. `policy`, `validating_policies` and `mutating_policies` evaluate
//! policies, with the CEL variables of `evaluation`.
//!
//! Behaviour and wording: k8s.io/apiserver/pkg/admission/plugin/{webhook,policy}.
//!
//! Invariant: each phase reads its configuration from a current snapshot, so a change applies to the next request.

mod apply_configuration;
mod configuration;
mod evaluation;
mod matching;
mod metrics;
mod mutating_policies;
pub(super) mod param_access;
mod policy;
mod review;
mod subject;
pub(crate) mod type_checking;
mod validating_policies;
mod webhooks;

use std::collections::HashMap;
use std::sync::Arc;

use corten_api::status::Status;
use corten_base::metrics::Exposition;
use futures::FutureExt;
use serde_json::{Value, json};

use super::{Admission, AdmissionRequest, Origin, is};
use crate::authz::Node;
use crate::outbound::Outbound;
use configuration::Source;
use subject::Subject;

/// The API group of webhook configurations, policies and bindings.
const GROUP: &str = "admissionregistration.k8s.io";

/// The state of dynamic admission.
pub(super) struct Dynamic {
    outbound: Arc<Outbound>,
    mutating: Source,
    validating: Source,
    metrics: metrics::WebhookMetrics,
}

impl Dynamic {
    pub(super) fn new(outbound: Arc<Outbound>) -> Self {
        let (mutating, validating) = (Source::new("mutating"), Source::new("validating"));
        Self { outbound, mutating, validating, metrics: metrics::WebhookMetrics::default() }
    }

    pub(super) fn collect_metrics(&self, out: &mut Exposition) {
        self.metrics.collect(out);
    }
}

/// Runs mutating policies, then mutating webhooks. If one of them changes the object, a second round runs the built-in
/// plugins and those that asked for reinvocation. Returns the new object if it changed.
pub(super) async fn mutate(
    admission: &Admission,
    request: &AdmissionRequest<'_>,
    object: Option<&Value>,
) -> Result<Option<Value>, Status> {
    let Some(configuration) = admission.dynamic.mutating.load(&admission.storage).filter(|_| !is_exempt(request))
    else {
        return Ok(None);
    };
    // Boxed so that requests without dynamic admission do not carry its state.
    async move {
        let mut subject = Subject::before_strategy(admission, request, object);
        let mut rounds = Rounds::default();
        loop {
            mutating_policies::mutate(&configuration, &mut subject, &mut rounds).await?;
            let _wait = crate::metrics::current::Wait::begin();
            webhooks::mutate(&configuration, &mut subject, &mut rounds).await?;
            if subject.changes() == 0 || rounds.current == 1 {
                return Ok(subject.into_changed());
            }
            rounds.current = 1;
            subject.edit(|object| admission.run_mutating_plugins(request, object, false))?;
        }
    }
    .boxed()
    .await
}

/// Runs validating policies, then validating webhooks.
pub(super) async fn validate(
    admission: &Admission,
    request: &AdmissionRequest<'_>,
    object: Option<&Value>,
) -> Result<(), Status> {
    let Some(configuration) = admission.dynamic.validating.load(&admission.storage).filter(|_| !is_exempt(request))
    else {
        return Ok(());
    };
    async move {
        let mut subject = Subject::after_strategy(admission, request, object);
        validating_policies::validate(&configuration, &mut subject).await?;
        let _wait = crate::metrics::current::Wait::begin();
        webhooks::validate(&configuration, &mut subject).await
    }
    .boxed()
    .await
}

/// Whether a request bypasses dynamic admission, so that a cluster can recover from a broken webhook or policy.
fn is_exempt(request: &AdmissionRequest<'_>) -> bool {
    let is_heartbeat = || match request.namespace {
        Some("kube-system") => {
            ["system:kube-controller-manager", "system:kube-scheduler"].contains(&request.user.name.as_str())
        }
        Some("kube-node-lease") => Node::from_user(request.user).is_some(),
        _ => false,
    };
    // The webhook may have run on the machine whose loss the arbiter must record.
    let is_arbiter = || {
        (Node::from_user(request.user).is_some() || request.user.name == "system:kube-controller-manager")
            && request.old.is_some_and(super::replicated_volumes::is_replicated)
    };
    let names = request.kind.names();
    matches!(request.origin, Origin::Server)
        || names.group == GROUP
        || (is(names, "coordination.k8s.io", "Lease") && is_heartbeat())
        || (is(names, "", "PersistentVolume") && is_arbiter())
}

/// One call of a mutating webhook, or one evaluation of a mutating policy.
#[derive(PartialEq, Eq, Hash)]
enum Invocation {
    /// The webhook's position in the configuration.
    Webhook(usize),
    /// The names of the binding and of the parameter object.
    Policy(String, String),
}

/// Decides what is invoked again in the second round of mutation.
#[derive(Default)]
struct Rounds {
    /// 0 or 1.
    current: u8,
    /// For each invocation with `reinvocationPolicy: IfNeeded`, the number of changes when it returned.
    reinvocable: HashMap<Invocation, u32>,
}

impl Rounds {
    fn is_due(&self, invocation: &Invocation, changes: u32) -> bool {
        self.current == 0 || self.reinvocable.get(invocation).is_some_and(|seen| *seen != changes)
    }
}

/// A 500 whose cause repeats the message.
fn internal_error(message: &str) -> Status {
    Status { details: Some(json!({"causes": [{"message": message}]})), ..Status::internal(message) }
}

/// Returns the `StatusReason` with this name; empty if there is none.
fn known_reason(name: &str) -> &'static str {
    const REASONS: [&str; 19] = [
        "AlreadyExists",
        "BadRequest",
        "Conflict",
        "Expired",
        "Forbidden",
        "Gone",
        "InternalError",
        "Invalid",
        "MethodNotAllowed",
        "NotAcceptable",
        "NotFound",
        "RequestEntityTooLarge",
        "ServerTimeout",
        "ServiceUnavailable",
        "StorageReadError",
        "Timeout",
        "TooManyRequests",
        "Unauthorized",
        "UnsupportedMediaType",
    ];
    REASONS.into_iter().find(|reason| *reason == name).unwrap_or_default()
}
