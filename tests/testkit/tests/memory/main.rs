//! Memory overhead of cached objects beyond the store. A separate test binary, because it installs a counting
//! allocator.

#![expect(unsafe_code, reason = "GlobalAlloc is an unsafe trait; this allocator only delegates")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use corten_api::api::core::v1::{ConfigMap, Pod};
use corten_testkit::Cluster;
use futures::future::try_join_all;
use kube::api::PostParams;
use serde_json::{Value, json};

/// Bytes currently allocated.
static USED: AtomicUsize = AtomicUsize::new(0);

struct CountingAllocator;

// SAFETY: delegates to the system allocator; counting touches only an atomic.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        USED.fetch_add(layout.size(), Ordering::Relaxed);
        // SAFETY: the arguments are passed on unchanged.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        USED.fetch_sub(layout.size(), Ordering::Relaxed);
        // SAFETY: the arguments are passed on unchanged.
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

/// Held by each test, because `cargo test` runs them in one process.
static ALONE: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// Returns a typical Deployment pod, with a scheduling gate so that it is never scheduled.
fn pod(number: usize) -> Value {
    let settings: Vec<Value> =
        (0..20).map(|n| json!({"name": format!("SETTING_{n}"), "value": "of some length"})).collect();
    json!({
        "metadata": {"name": format!("web-{number}"), "labels": {"app": "web", "pod-template-hash": "5d8f9c7b6d"}},
        "spec": {"schedulingGates": [{"name": "corten.dev/never"}], "containers": [{
            "name": "main", "image": "registry.local/team/service:1.2.3", "env": settings,
            "resources": {"requests": {"cpu": "100m", "memory": "128Mi"}, "limits": {"memory": "256Mi"}},
            "readinessProbe": {"httpGet": {"path": "/ready", "port": 8080}},
        }]},
    })
}

/// Creates pods. Returns their total JSON size, and the growth of the process's heap once the cluster is idle.
async fn create_pods(cluster: &Cluster, numbers: std::ops::Range<usize>) -> (usize, usize) {
    let before = USED.load(Ordering::Relaxed);
    let mut encoded = 0;
    for start in numbers.clone().step_by(100) {
        let batch = start..numbers.end.min(start + 100);
        let created = try_join_all(batch.map(|number| cluster.create::<Pod>("default", pod(number)))).await;
        encoded += created.expect("pods").iter().map(|pod| serde_json::to_vec(pod).expect("JSON").len()).sum::<usize>();
    }
    cluster.advance(Duration::from_secs(600)).await;
    (encoded, USED.load(Ordering::Relaxed).saturating_sub(before))
}

/// The store holds each object once. Its history, which keeps the pod from before the scheduler's write, counts as
/// cache here.
#[tokio::test(start_paused = true)]
async fn caches_use_at_most_three_times_the_json_size() {
    let _alone = ALONE.lock().await;
    let cluster = Cluster::in_process(1).await.expect("a cluster");
    cluster.advance(Duration::from_secs(60)).await;
    // First as many pods as the caches keep decoded, then more, each of which costs less.
    for (numbers, max_factor) in [(0..1100, 3), (1100..1400, 2)] {
        let count = numbers.len();
        let (encoded, used) = create_pods(&cluster, numbers).await;
        let overhead = used.saturating_sub(encoded);
        println!("{count} pods: {} bytes of JSON each, {} outside the store", encoded / count, overhead / count);
        assert!(overhead <= max_factor * encoded, "{overhead} bytes in caches for {encoded} bytes of JSON");
    }
}

#[tokio::test(start_paused = true)]
async fn rewriting_a_large_object_takes_no_more_memory_once_the_history_is_full() {
    let _alone = ALONE.lock().await;
    let cluster = Cluster::in_process(0).await.expect("a cluster");
    cluster.advance(Duration::from_secs(60)).await;
    let mut map: ConfigMap = cluster.create("default", json!({"metadata": {"name": "large"}})).await.expect("created");
    let (api, mut used) = (cluster.api::<ConfigMap>("default"), Vec::new());
    for number in 0..50 {
        map.data = Some([("key".into(), format!("{number:010}").repeat(100_000))].into());
        map = api.replace("large", &PostParams::default(), &map).await.expect("replaced");
        cluster.advance(Duration::from_millis(10)).await;
        used.push(USED.load(Ordering::Relaxed) >> 20);
    }
    assert!(used[49] <= used[20] + 2, "{used:?} MiB");
}
