//! The metrics of the cluster itself. They come from this server's state, so a scrape waits for no other machine.

use corten_base::metrics::{Exposition, MetricType};
use corten_server::SERVERS;
use corten_why::Redundancy;

use crate::client_certificates;
use crate::health::Health;

pub(super) fn collect(health: &Health, out: &mut Exposition) {
    let snapshot = health.cx.store.snapshot();
    let available = health.cx.registered().len();
    let servers = SERVERS.names(&snapshot).count().max(available);
    let tolerated = Redundancy::new(servers, available, health.cx.has_external_etcd()).tolerated_failures;
    gauge(out, "corten_servers", "Servers of the cluster.", servers);
    gauge(out, "corten_servers_available", "Servers that can use the store.", available);
    gauge(out, "corten_server_failures_tolerated", "Servers that may fail before the API does.", tolerated);
    store(health, out);

    health.sources().iter().for_each(|source| source.add_metrics(&snapshot, out));

    out.family("corten_certificate_expiration_timestamp_seconds", MetricType::Gauge, "When a certificate expires.");
    health.certificates().iter().for_each(|it| out.count(&[("name", it.name)], it.expiry.as_second()));
    let help = "Expiry of a client certificate that is in use and expires soon.";
    out.family("corten_client_certificate_expiration_timestamp_seconds", MetricType::Gauge, help);
    for certificate in client_certificates::expiring(&snapshot, health.cx.clock.now()) {
        out.count(&[("user", &certificate.user)], certificate.expiry.as_second());
    }
    out.family("corten_node_clock_offset_seconds", MetricType::Gauge, "How far a node's clock is ahead of the median.");
    health.heartbeats.lock().clock_offsets().iter().for_each(|(node, offset)| out.count(&[("node", node)], *offset));
    out.family("corten_build_info", MetricType::Gauge, "The version of this server.");
    out.count(&[("version", env!("CARGO_PKG_VERSION"))], 1);
}

fn store(health: &Health, out: &mut Exposition) {
    let status = health.cx.store.status();
    gauge(out, "corten_store_has_quorum", "Whether this server can use the store.", !health.cx.is_disconnected());
    gauge(out, "corten_store_revision", "The revision that this server has.", status.revision);
    if !health.cx.has_external_etcd() {
        gauge(out, "corten_store_disk_full", "Whether the store has run out of space.", status.is_disk_full);
        gauge(out, "corten_raft_is_leader", "Whether this server leads.", status.leader == Some(status.id));
        gauge(out, "corten_raft_term", "The term, which rises with each election.", status.term);
        gauge(out, "corten_raft_applied_index", "The last log entry that this server has applied.", status.applied);
    }
}

/// Adds a gauge without labels.
pub fn gauge(out: &mut Exposition, name: &str, help: &str, value: impl TryInto<i64>) {
    out.family(name, MetricType::Gauge, help);
    out.count(&[], value);
}
