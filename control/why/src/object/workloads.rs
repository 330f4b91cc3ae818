//! The fields of all built-in kinds that have a pod template. Their Kubernetes types would decode and keep the whole
//! template, and the rules treat the kinds alike.

use corten_api::api::apps::v1::StatefulSetUpdateStrategy;
use corten_api::meta::LabelSelector;
use jiff::Timestamp;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;

use super::LabelMap;
use crate::optional::OrEmpty;

#[derive(Default)]
pub(crate) struct Workload {
    pub(crate) spec: Spec,
    pub(crate) status: Status,
    /// The number of a ReplicaSet's pods that have ended as their options allow, and are not replaced.
    pub(crate) finished_pods: i64,
}

impl Workload {
    /// Returns the labels that its selector requires.
    pub(crate) fn match_labels(&self) -> &LabelMap {
        match &self.spec.selector {
            Selector::Labels(labels) => labels,
            Selector::Requirements(selector) => selector.match_labels.or_empty(),
        }
    }

    /// Returns the labels of its pod template.
    pub(crate) fn pod_labels(&self) -> &LabelMap {
        self.spec.job_template.as_ref().map_or(&self.spec, |job| &job.spec).template.metadata.labels.or_empty()
    }

    pub(crate) fn container_count(&self) -> usize {
        self.spec.template.spec.containers.or_empty().len()
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Spec {
    selector: Selector,
    template: Template,
    job_template: Option<Box<JobTemplate>>,
    pub(crate) replicas: Option<i64>,
    pub(crate) min_ready_seconds: i64,
    pub(crate) paused: bool,
    pub(crate) update_strategy: Option<UpdateStrategy>,
    pub(crate) service_name: String,
    pub(crate) suspend: bool,
    pub(crate) parallelism: Option<i64>,
    pub(crate) completions: Option<i64>,
    pub(crate) schedule: String,
    pub(crate) time_zone: Option<String>,
    pub(crate) concurrency_policy: String,
    pub(crate) starting_deadline_seconds: Option<i64>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Status {
    pub(crate) observed_generation: i64,
    #[serde(alias = "currentNumberScheduled")]
    pub(crate) replicas: i64,
    #[serde(alias = "updatedNumberScheduled")]
    pub(crate) updated_replicas: i64,
    pub(crate) ready_replicas: i64,
    pub(crate) available_replicas: i64,
    pub(crate) desired_number_scheduled: i64,
    pub(crate) update_revision: String,
    /// The pods of a Job, or the Jobs of a CronJob.
    #[serde(deserialize_with = "count")]
    pub(crate) active: i64,
    pub(crate) succeeded: i64,
    pub(crate) start_time: Option<Timestamp>,
    pub(crate) completion_time: Option<Timestamp>,
    pub(crate) last_schedule_time: Option<Timestamp>,
    pub(crate) last_successful_time: Option<Timestamp>,
}

/// A ReplicationController has plain labels.
#[derive(Deserialize)]
#[serde(untagged)]
enum Selector {
    Labels(LabelMap),
    Requirements(LabelSelector),
}

impl Default for Selector {
    fn default() -> Self {
        Self::Labels(LabelMap::new())
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct JobTemplate {
    spec: Spec,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Template {
    metadata: TemplateMetadata,
    spec: TemplateSpec,
}

#[derive(Default, Deserialize)]
struct TemplateMetadata {
    labels: Option<LabelMap>,
}

#[derive(Default, Deserialize)]
struct TemplateSpec {
    containers: Option<Vec<IgnoredAny>>,
}

/// The update strategy of a StatefulSet or DaemonSet.
#[derive(Deserialize)]
#[serde(try_from = "Box<RawValue>")]
pub(crate) struct UpdateStrategy {
    /// Whether it leaves pods on an earlier template.
    pub(crate) is_manual: bool,
    pub(crate) json: Box<RawValue>,
}

impl TryFrom<Box<RawValue>> for UpdateStrategy {
    type Error = serde_json::Error;

    fn try_from(json: Box<RawValue>) -> serde_json::Result<Self> {
        let StatefulSetUpdateStrategy { type_, rolling_update } = serde_json::from_str(json.get())?;
        let partition = rolling_update.and_then(|update| update.partition);
        Ok(Self { is_manual: type_.or_empty() == "OnDelete" || partition > Some(0), json })
    }
}

/// Decodes a number, or the length of a list.
fn count<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<i64, D::Error> {
    let json = <&RawValue>::deserialize(deserializer)?.get();
    let length = |_| serde_json::from_str(json).map(|list: Option<Vec<IgnoredAny>>| list.or_empty().len() as i64);
    json.parse().or_else(length).map_err(serde::de::Error::custom)
}
