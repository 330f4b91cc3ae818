//! Obtains and renews certificates by ACME.
//!
//! `schedule` decides the next step for a namespace, `manager` takes it, and `state` records the progress.
//!
//! Invariant: a Secret is replaced only if this controller manages it, and only by a better certificate.
//! Invariant: an order and its key are stored before the certificate is issued, so none is lost.

mod cluster;
mod manager;
mod order;
mod renewal_info;
mod schedule;
#[cfg(test)]
mod simulation;
mod state;
mod transport;

use std::sync::Arc;

use corten_base::Clock;
use corten_client::{Client, Recorder};
use corten_oidc::HttpClient;

use crate::AcmeConfig;
use crate::plan::Plans;
use manager::Manager;

pub(crate) async fn run(config: Option<&AcmeConfig>, api: &Client, recorder: &Recorder, clock: &Clock, plans: Plans) {
    let Some(config) = config else { return };
    let client = HttpClient::new(&config.directory);
    let http: transport::Http = Arc::new(move |request| {
        let client = client.clone();
        Box::pin(async move { client?.send(request).await })
    });
    let cluster = cluster::ApiCluster { client: api, recorder, clock };
    Manager::new(config, &cluster, http, clock).run(plans).await;
}
