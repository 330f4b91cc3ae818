//! The cleanup that runs while the load balancer controller is disabled.

use corten_api::api::core::v1::Service;
use corten_client::{Informer, Key, Next, Queue};

use super::{FINALIZER, has_finalizer, without_problems};
use crate::context::{Context, Error};
use crate::{finalizers, statuses};

/// Releases the finalizer, and retracts the reports about Services. Their addresses stay until a successor replaces
/// them.
pub(crate) async fn run_disabled(cx: Context) {
    let services = cx.informers.get::<Service>();
    services.synced().await;
    let handover = cx.with_queue("service-handover", Queue::default());
    services.find(has_finalizer).iter().for_each(|service| handover.queue.add(Key::from_object(&**service)));
    tokio::join!(
        handover.run_workers(1, move |cx, key| hand_over(cx, services.clone(), key)),
        finalizers::release::<Service>(cx, FINALIZER),
    );
}

async fn hand_over(cx: Context, services: Informer<Service>, key: Key) -> Result<Next, Error> {
    let Some(service) = services.by_key(&key) else { return Ok(Next::Wait) };
    let before = service.status.clone().unwrap_or_default();
    statuses::update_if_changed(&cx, &*service, &before, &without_problems(&before)).await?;
    // For `corten why`, this event ends the controller's earlier warnings.
    cx.normal(&*service, "ControllerDisabled", "The built-in load balancer controller is disabled");
    Ok(Next::Wait)
}
