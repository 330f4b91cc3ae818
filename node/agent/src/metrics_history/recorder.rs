//! The sampling loop.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use corten_base::{blocking, if_found};
use kube::ResourceExt;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::files::Writer;
use super::reading::{Reading, uplinks};
use super::segment::{Kind, Subject, Values};
use crate::config::Config;
use crate::lookup::PodView;
use crate::ports::RouteTraffic;
use crate::stats::Stats;

/// Seconds between samples. All nodes sample at its multiples, so that their series add up.
const INTERVAL: u64 = 15;
/// A pod's disk usage is measured at every this many samples.
const DISK_USAGE_SAMPLES: u32 = 8;
/// A proxy that hangs must not cost the other subjects their sample.
const PROXY_TIMEOUT: Duration = Duration::from_secs(1);
/// Labels beyond this total size are not recorded.
const MAX_LABEL_BYTES: usize = 8 << 10;

/// The last reading of a pod or the node.
struct Previous {
    reading: Reading,
    at: Instant,
    samples: u32,
}

/// Records the history of the node and its pods until dropped.
pub(crate) async fn record(config: &Config, stats: &Stats) {
    let (dir, max_bytes) = (super::dir(config), config.node.metrics_history_bytes);
    if max_bytes == 0 {
        if let Err(error) = if_found(fs::remove_dir_all(&dir)) {
            tracing::warn!(%error, "cannot remove the metrics history");
        }
        return std::future::pending().await;
    }
    let writer = Arc::new(Mutex::new(Writer::new(dir, max_bytes)));
    let (mut previous, mut is_failing) = (HashMap::new(), false);
    // The first reading is only the baseline of the rates.
    sample(config, stats, &mut previous).await;
    loop {
        let now = u64::try_from(config.clock.now().as_millisecond()).unwrap_or(0);
        // At least a second ahead: a rate needs an interval, and a timer may fire early by the wall clock.
        let time = (now / 1000 + 2).next_multiple_of(INTERVAL);
        tokio::time::sleep(Duration::from_millis(time * 1000 - now)).await;
        let mut samples = sample(config, stats, &mut previous).await;
        samples.extend(sample_routes(stats).await);
        samples.extend(sample_claims(stats));
        let writer = Arc::clone(&writer);
        let result = blocking(move || writer.lock().append(time, &samples)).await.map_err(io::Error::from).flatten();
        if let Err(error) = &result
            && !is_failing
        {
            tracing::warn!(%error, "cannot write the metrics history; retrying at every sample");
        }
        is_failing = result.is_err();
    }
}

/// Measures the node and its running pods. `previous` is keyed by pod UID, and by the empty string for the node.
async fn sample(config: &Config, stats: &Stats, previous: &mut HashMap<String, Previous>) -> Vec<(Subject, Values)> {
    let (before, mut all) = (std::mem::take(previous), Vec::new());
    let mut add = |key: &str, subject: Subject, reading: Reading, at: Instant| {
        let earlier = before.get(key);
        all.push((subject, reading.values(earlier.map(|earlier| (&earlier.reading, at - earlier.at)))));
        let samples = earlier.map_or(1, |earlier| earlier.samples.wrapping_add(1));
        previous.insert(key.to_owned(), Previous { reading, at, samples });
    };
    if let Ok(usage) = config.runtime.machine().await {
        let table = if config.node_ip.is_ipv4() { "route" } else { "ipv6_route" };
        let routes = fs::read_to_string(format!("/proc/thread-self/net/{table}")).unwrap_or_default();
        add("", Subject::default(), Reading::of_node(&usage, &uplinks(&routes, config.node_ip)), Instant::now());
    }
    for view in stats.running_pods() {
        // The pod may just have been removed.
        let Ok(usage) = config.runtime.usage(&view.uid).await else { continue };
        let at = Instant::now();
        let disk_used = match before.get(&view.uid) {
            Some(earlier) if earlier.samples % DISK_USAGE_SAMPLES != 0 => earlier.reading.disk_used,
            _ => stats.cheap_pod_disk_usage(&view).await,
        };
        add(&view.uid, subject(&view), Reading::of_pod(&usage, disk_used), at);
    }
    all
}

async fn sample_routes(stats: &Stats) -> Vec<(Subject, Values)> {
    let Some(proxy) = stats.ingress_proxy.get() else { return Vec::new() };
    let (elapsed, routes) = tokio::time::timeout(PROXY_TIMEOUT, proxy.take_traffic()).await.unwrap_or_default();
    // The sample of a new proxy also stands for a whole interval.
    let millis = elapsed.max(Duration::from_secs(INTERVAL)).as_millis();
    let rate = |billionths: u128| u64::try_from(billionths * 1000 / millis).ok();
    let count_rate = |count: u64| rate(u128::from(count) * 1_000_000_000);
    let sample = |traffic: &RouteTraffic| {
        let (kind, key) = match traffic.route.split_once('/')? {
            ("Ingress", key) => (Kind::Ingress, key),
            ("HTTPRoute", key) => (Kind::HttpRoute, key),
            _ => return None,
        };
        let (namespace, name) = key.split_once('/')?;
        let rates = [count_rate(traffic.requests), count_rate(traffic.errors), rate(traffic.duration.as_nanos())];
        Some(object_sample(kind, namespace, name, &rates))
    };
    routes.iter().filter_map(sample).collect()
}

fn sample_claims(stats: &Stats) -> Vec<(Subject, Values)> {
    let claims = stats.claim_bytes.lock();
    claims.iter().map(|(key, bytes)| object_sample(Kind::Claim, &key.namespace, &key.name, &[Some(*bytes)])).collect()
}

fn object_sample(kind: Kind, namespace: &str, name: &str, values: &[Option<u64>]) -> (Subject, Values) {
    let subject = Subject { kind, namespace: namespace.to_owned(), name: name.to_owned(), ..Subject::default() };
    (subject, std::array::from_fn(|index| *values.get(index)?))
}

fn subject(view: &PodView) -> Subject {
    let mut bytes = 0;
    let labels = view.pod.labels().iter().take_while(|(key, value)| {
        bytes += key.len() + value.len();
        bytes <= MAX_LABEL_BYTES
    });
    Subject {
        kind: Kind::Usage,
        namespace: view.pod.namespace().unwrap_or_default(),
        name: view.pod.name_any(),
        labels: labels.map(|(key, value)| (key.clone(), value.clone())).collect(),
    }
}
