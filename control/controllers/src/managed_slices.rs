//! The EndpointSlices of one controller, identified by the managed-by label.

use std::sync::Arc;

use corten_api::api::discovery::v1::EndpointSlice;
use corten_api::selector::Labels;
use corten_client::{Api, Informer, Key, Queue};
use kube::ResourceExt;
use kube::api::{DeleteParams, PostParams};

use crate::context::{Context, Error, ignore_not_found};
use crate::event::Event;

/// Slice label naming the controller that manages it.
pub(crate) const MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";
/// Slice label naming its Service.
pub(crate) const SERVICE_NAME: &str = "kubernetes.io/service-name";

/// The slices of one controller. Clones share the cache.
#[derive(Clone)]
pub(crate) struct ManagedSlices {
    all: Informer<EndpointSlice>,
    manager: &'static str,
}

/// Changes to the slices of a Service.
#[derive(Debug, Default)]
pub(crate) struct Plan {
    pub(crate) create: Vec<EndpointSlice>,
    pub(crate) update: Vec<EndpointSlice>,
    pub(crate) delete: Vec<String>,
    /// The events of the Service.
    pub(crate) events: Vec<Event>,
}

impl ManagedSlices {
    /// Watches the slices of `manager`, and enqueues a Service when one of its slices changes.
    pub(crate) fn watch(cx: &Context, manager: &'static str) -> Self {
        let slices = Self { all: cx.informers.get(), manager };
        slices.add_event_handler(&cx.queue);
        slices
    }

    fn add_event_handler(&self, queue: &Queue) {
        let (queue, manager) = (queue.clone(), self.manager);
        self.all.on_change(move |old, new| {
            if let Some(slice) = new.or(old).filter(|slice| is_managed_by(slice, manager))
                && let Some(service) = slice.labels().get(SERVICE_NAME)
            {
                queue.add(Key::new(slice.namespace().unwrap_or_default(), &**service));
            }
        });
    }

    /// Returns once the cache has synced.
    pub(crate) async fn synced(&self) {
        self.all.synced().await;
    }

    /// Returns the slices of a Service, without those that are being deleted.
    pub(crate) fn for_service(&self, service: &Key) -> Vec<Arc<EndpointSlice>> {
        let labels =
            [(MANAGED_BY.to_owned(), self.manager.to_owned()), (SERVICE_NAME.to_owned(), service.name.clone())];
        let mut slices = self.all.labelled(&service.namespace, &Labels::from_map(&labels.into()));
        slices.retain(|slice| slice.metadata.deletion_timestamp.is_none());
        slices
    }

    /// Executes a plan and waits for the cache to reflect it.
    pub(crate) async fn execute(&self, cx: &Context, namespace: &str, plan: &Plan) -> Result<(), Error> {
        let api: Api<EndpointSlice> = Api::namespaced(cx.client.clone(), namespace);
        for slice in &plan.create {
            cx.record(&api.create(&PostParams::default(), slice).await?);
        }
        for slice in &plan.update {
            cx.replace(slice).await?;
        }
        for name in &plan.delete {
            ignore_not_found(api.delete(name, &DeleteParams::default()).await)?;
        }
        cx.wait_for_caches().await;
        Ok(())
    }
}

fn is_managed_by(slice: &EndpointSlice, manager: &str) -> bool {
    slice.labels().get(MANAGED_BY).is_some_and(|value| value == manager)
}
