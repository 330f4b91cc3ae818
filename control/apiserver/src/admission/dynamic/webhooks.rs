//! Calls of mutating and validating webhooks.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use corten_api::patch::json_patch;
use corten_api::status::Status;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::configuration::{Configuration, Named};
use super::evaluation::{Conditions, NamedExpression};
use super::matching::Criteria;
use super::metrics::{Call, CallResult};
use super::review::{self, Review, Verdict};
use super::subject::{Subject, UnknownFields, View};
use super::{Invocation, Rounds, internal_error};
use crate::{audit, flow_control};

/// How long a request keeps its flow control seat while it waits for a webhook.
const SEAT_HOLD_TIME: Duration = Duration::from_millis(100);

/// A MutatingWebhookConfiguration or ValidatingWebhookConfiguration.
pub(super) struct WebhookConfiguration {
    pub(super) name: String,
    pub(super) webhooks: Vec<Webhook>,
}

pub(super) struct Webhook {
    spec: Spec,
    conditions: Conditions,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Spec {
    name: String,
    client_config: Value,
    admission_review_versions: Vec<String>,
    failure_policy: String,
    reinvocation_policy: String,
    timeout_seconds: u64,
    match_conditions: Vec<NamedExpression>,
    #[serde(flatten)]
    criteria: Criteria,
}

impl WebhookConfiguration {
    pub(super) fn compile(stored: &[u8]) -> serde_json::Result<Self> {
        #[derive(Deserialize)]
        struct Fields {
            #[serde(default)]
            webhooks: Vec<Spec>,
        }
        let Named { metadata, fields: Fields { webhooks } } = serde_json::from_slice(stored)?;
        let compile = |spec: Spec| Webhook { conditions: Conditions::compile(&spec.match_conditions, false), spec };
        Ok(Self { name: metadata.name, webhooks: webhooks.into_iter().map(compile).collect() })
    }
}

/// Calls the matching mutating webhooks in order. Each sees the changes of those before it.
pub(super) async fn mutate(
    configuration: &Configuration,
    subject: &mut Subject<'_>,
    rounds: &mut Rounds,
) -> Result<(), Status> {
    for (index, (configuration, webhook)) in configuration.webhooks().into_iter().enumerate() {
        let (invocation, changes) = (Invocation::Webhook(index), subject.changes());
        if !rounds.is_due(&invocation, changes) {
            continue;
        }
        let Some(view) = webhook.select(subject).await? else { continue };
        let position = format!("round_{}_index_{index}", rounds.current);
        let result = match webhook.call(subject, &view, true, &position).await {
            Ok(patch) if patch.is_empty() => Ok(()),
            Ok(patch) => {
                let patch = Value::from(patch);
                if audit::is_audited() {
                    let (key, name) = (format!("patch.webhook.admission.k8s.io/{position}"), &webhook.spec.name);
                    let record = json!({"configuration": configuration, "webhook": name, "patch": patch, "patchType": "JSONPatch"});
                    audit::annotate_body(&key, &record.to_string());
                }
                webhook.apply(subject, &view, &patch).await
            }
            Err(status) => Err(status),
        };
        let mutated = subject.changes() != changes;
        let summary = json!({"configuration": configuration, "webhook": webhook.spec.name, "mutated": mutated});
        audit::annotate(&format!("mutation.webhook.admission.k8s.io/{position}"), &summary.to_string());
        result?;
        if webhook.spec.reinvocation_policy == "IfNeeded" {
            rounds.reinvocable.insert(invocation, subject.changes());
        }
    }
    Ok(())
}

/// Calls the matching validating webhooks in parallel, and returns the error of the first in order that has one.
pub(super) async fn validate(configuration: &Configuration, subject: &mut Subject<'_>) -> Result<(), Status> {
    let mut selected = Vec::new();
    for (_, webhook) in configuration.webhooks() {
        if let Some(view) = webhook.select(subject).await? {
            selected.push((webhook, view, format!("round_0_index_{}", selected.len())));
        }
    }
    let mut calls = Vec::new();
    for (webhook, view, position) in &selected {
        calls.push(webhook.call(subject, view, false, position));
    }
    futures::future::join_all(calls).await.into_iter().try_for_each(|result| result.map(drop))
}

impl Webhook {
    fn fails_open(&self) -> bool {
        self.spec.failure_policy == "Ignore"
    }

    /// Returns the request as this webhook receives it; `None` if the webhook does not apply.
    async fn select(&self, subject: &mut Subject<'_>) -> Result<Option<Arc<View>>, Status> {
        let Some(version) = self.spec.criteria.matches(subject) else { return Ok(None) };
        let view = subject.view(version).await?;
        match self.conditions.hold(subject, &view, &Value::Null) {
            Ok(hold) => Ok(hold.then_some(view)),
            Err(_) if self.fails_open() => Ok(None),
            Err(why) => {
                Err(subject.forbidden(&format!("{why} (in the matchConditions of webhook {:?})", self.spec.name)))
            }
        }
    }

    /// Calls the webhook and applies its failure policy. Returns its patch.
    async fn call(
        &self,
        subject: &Subject<'_>,
        view: &View,
        is_mutating: bool,
        position: &str,
    ) -> Result<Vec<Value>, Status> {
        let (name, started) = (&self.spec.name, Instant::now());
        let (outcome, result) = match self.exchange(subject, view, is_mutating).await {
            Ok(Verdict { denial, patch, warnings, audit_annotations }) => {
                subject.request.warnings.extend(warnings);
                for (key, value) in audit_annotations {
                    audit::annotate(&format!("{name}/{key}"), &value);
                }
                match denial.map(|denial| denial.into_status(name)) {
                    Some(status) => (CallResult::Denied(status.code), Err(status)),
                    None => (CallResult::Allowed, Ok(patch)),
                }
            }
            Err(error) if self.fails_open() => {
                tracing::debug!(webhook = name, error, "admission webhook failed; its failure policy is Ignore");
                let phase = if is_mutating { "mutation" } else { "validating" };
                audit::annotate(&format!("failed-open.{phase}.webhook.admission.k8s.io/{position}"), name);
                (CallResult::FailedOpen, Ok(Vec::new()))
            }
            Err(error) => {
                (CallResult::FailedClosed, Err(internal_error(&format!("failed calling webhook {name:?}: {error}"))))
            }
        };
        tracing::debug!(webhook = name, is_mutating, allowed = result.is_ok(), elapsed = ?started.elapsed(), "called admission webhook");
        let call = Call { name, is_mutating, operation: subject.request.operation, result: outcome };
        subject.admission.dynamic.metrics.observe(&call, started.elapsed());
        result
    }

    async fn exchange(&self, subject: &Subject<'_>, view: &View, is_mutating: bool) -> Result<Verdict, String> {
        let api_version = review::negotiate(&self.spec.admission_review_versions);
        let review = Review { api_version, uid: subject.admission.storage.new_uid(), is_mutating };
        let body = review.encode(view)?;
        let (size, timeout) = (body.len(), Duration::from_secs(self.spec.timeout_seconds));
        let mut post = pin!(subject.admission.dynamic.outbound.post_json(&self.spec.client_config, body, timeout));
        let response = match tokio::time::timeout(SEAT_HOLD_TIME, &mut post).await {
            Ok(response) => response,
            Err(_) => {
                flow_control::parking::park(size);
                post.await
            }
        };
        review.verify(&response.map_err(|error| format!("failed to call webhook: {error}"))?)
    }

    /// Applies a patch. As upstream, one that does not fit the object fails the request under either failure policy.
    async fn apply(&self, subject: &mut Subject<'_>, view: &View, patch: &Value) -> Result<(), Status> {
        let author = format!("admission webhook {:?}", self.spec.name);
        if view.object.is_null() {
            let why = format!("{author} attempted to modify the object, which is not supported for this operation");
            return Err(internal_error(&why));
        }
        let mut patched = view.object.clone();
        json_patch(&mut patched, patch)
            .map_err(|error| internal_error(&format!("{author} returned a patch that cannot be applied: {error}")))?;
        subject.replace(view, patched, UnknownFields::Prune, &author).await
    }
}
