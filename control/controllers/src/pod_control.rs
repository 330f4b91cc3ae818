//! Creates and deletes pods for an owner, and records the corresponding events.
//!
//! Behaviour: RealPodControl in pkg/controller/controller_utils.go of Kubernetes v1.36.

use std::sync::Arc;

use corten_api::api::core::v1::{Pod, PodTemplateSpec};
use corten_api::meta::ObjectMeta;
use corten_client::{Api, Kind};
use futures::future::join_all;
use kube::api::{DeleteParams, PostParams};
use kube::{Resource, ResourceExt};
use tokio::task::JoinSet;

use crate::context::{Context, Error, is_namespace_terminating};
use crate::{controller_ref, owners};

/// Builds a pod from a template, controlled by `owner`. The API server generates its name from the owner's.
pub(crate) fn from_template<O: Resource<DynamicType = ()>>(owner: &O, template: &PodTemplateSpec) -> Pod {
    let meta = template.metadata.clone().unwrap_or_default();
    Pod {
        metadata: ObjectMeta {
            generate_name: Some(format!("{}-", owner.name_any())),
            namespace: owner.namespace(),
            labels: meta.labels,
            annotations: meta.annotations,
            finalizers: meta.finalizers,
            owner_references: Some(vec![owners::reference(owner)]),
            ..ObjectMeta::default()
        },
        spec: template.spec.clone(),
        status: None,
    }
}

/// Creates pods concurrently and returns the results in order. Each request gets a task, because the in-process API
/// server runs in its caller's task and would use only one core.
pub(crate) async fn create_batch(api: &Api<Pod>, pods: impl Iterator<Item = Pod>) -> Vec<kube::Result<Pod>> {
    let create = |(index, pod)| {
        let api = api.clone();
        async move { (index, api.create(&PostParams::default(), &pod).await) }
    };
    let mut results = pods.enumerate().map(create).collect::<JoinSet<_>>().join_all().await;
    results.sort_unstable_by_key(|(index, _)| *index);
    results.into_iter().map(|(_, result)| result).collect()
}

/// Splits work into batches of 1, 2, 4 and so on, so that a rejected template fails once rather than a hundred times.
pub(crate) fn slow_start<T>(mut items: &[T]) -> impl Iterator<Item = &[T]> {
    (0..).map_while(move |round| items.split_off(..items.len().min(1 << round)).filter(|batch| !batch.is_empty()))
}

/// Creates pods with slow start. Stops without an error if the owner or the namespace is terminating.
pub(crate) async fn create<O: Kind>(cx: &Context, owner: &O, pods: Vec<Pod>) -> Result<(), Error> {
    if pods.is_empty() || !controller_ref::is_owner_live(cx, owner).await? {
        return Ok(());
    }
    let api: Api<Pod> = Api::namespaced(cx.client.clone(), &owner.namespace().unwrap_or_default());
    for batch in slow_start(&pods) {
        let mut failure = None;
        for result in create_batch(&api, batch.iter().cloned()).await {
            match result {
                Ok(pod) => {
                    cx.record(&pod);
                    let message = format!("Created pod: {}", pod.name_any());
                    cx.normal(owner, "SuccessfulCreate", message);
                }
                Err(error) if is_namespace_terminating(&error) => return Ok(()),
                Err(error) => failure = Some(Error::from(error)),
            }
        }
        if let Some(error) = failure {
            let message = format!("Error creating: {error}");
            cx.warning(owner, "FailedCreate", message);
            return Err(error);
        }
    }
    Ok(())
}

/// Deletes pods concurrently, ignoring `NotFound`.
pub(crate) async fn delete<O: Kind>(cx: &Context, owner: &O, pods: &[Arc<Pod>]) -> Result<(), Error> {
    let results = join_all(pods.iter().map(|pod| cx.delete(&**pod, DeleteParams::default()))).await;
    let mut failure = None;
    for (pod, result) in pods.iter().zip(results) {
        match result {
            Ok(None) => {}
            Ok(Some(terminating)) => {
                terminating.iter().for_each(|pod| cx.record(pod));
                let message = format!("Deleted pod: {}", pod.name_any());
                cx.normal(owner, "SuccessfulDelete", message);
            }
            Err(error) => {
                let error = Error::from(error);
                cx.warning(owner, "FailedDelete", format!("Error deleting: {error}"));
                failure = Some(error);
            }
        }
    }
    failure.map_or(Ok(()), Err)
}
