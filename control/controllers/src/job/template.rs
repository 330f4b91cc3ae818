//! Builds the pods of a Job.

use corten_api::api::batch::v1::{Job, JobSpec};
use corten_api::api::core::v1::{Container, EnvVar, EnvVarSource, ObjectFieldSelector, Pod, PodTemplateSpec};
use kube::ResourceExt;

use super::members::{FAILURES, FINALIZER, IGNORED_FAILURES, INDEX};
use crate::pod_control;

const INDEX_ENV_VAR: &str = "JOB_COMPLETION_INDEX";
/// Maximum `generateName` length that leaves room for the random suffix.
const MAX_PREFIX_LENGTH: usize = 58;

/// The per-pod parameters of a Job's pod.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Identity {
    pub(super) index: Option<i32>,
    /// Counted and ignored failures of this index, with `backoffLimitPerIndex`.
    pub(super) failures: Option<(i32, i32)>,
}

pub(super) fn pod(job: &Job, spec: &JobSpec, identity: &Identity) -> Pod {
    let mut meta = spec.template.metadata.clone().unwrap_or_default();
    let mut pod_spec = spec.template.spec.clone().unwrap_or_default();
    let mut prefix = format!("{}-", job.name_any());
    if let Some(index) = identity.index {
        let text = index.to_string();
        let annotations = meta.annotations.get_or_insert_default();
        annotations.insert(INDEX.to_owned(), text.clone());
        if let Some((failures, ignored)) = identity.failures {
            annotations.insert(FAILURES.to_owned(), failures.to_string());
            if ignored > 0 {
                annotations.insert(IGNORED_FAILURES.to_owned(), ignored.to_string());
            }
        }
        meta.labels.get_or_insert_default().insert(INDEX.to_owned(), text.clone());
        pod_spec.hostname = Some(format!("{}-{text}", job.name_any()));
        let all = pod_spec.containers.iter_mut().chain(pod_spec.init_containers.iter_mut().flatten());
        all.for_each(add_index_env_var);
        // Truncate the Job's name, never the index.
        let suffix = format!("-{text}-");
        let mut name = job.name_any();
        name.truncate(MAX_PREFIX_LENGTH - suffix.len());
        prefix = name + &suffix;
    }
    let finalizers = meta.finalizers.get_or_insert_default();
    if !finalizers.iter().any(|finalizer| finalizer == FINALIZER) {
        finalizers.push(FINALIZER.to_owned());
    }
    let mut pod = pod_control::from_template(job, &PodTemplateSpec { metadata: Some(meta), spec: Some(pod_spec) });
    pod.metadata.generate_name = Some(prefix);
    pod
}

fn add_index_env_var(container: &mut Container) {
    let env = container.env.get_or_insert_default();
    if env.iter().any(|variable| variable.name == INDEX_ENV_VAR) {
        return;
    }
    let field = ObjectFieldSelector { api_version: None, field_path: format!("metadata.labels['{INDEX}']") };
    let source = EnvVarSource { field_ref: Some(field), ..EnvVarSource::default() };
    env.push(EnvVar { name: INDEX_ENV_VAR.to_owned(), value: None, value_from: Some(source) });
}
