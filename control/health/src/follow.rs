//! Follows the nodes' heartbeats. That of this server's own node also paces its checks.

use std::sync::Arc;

use tokio::time::Instant;

use crate::health::Health;

const NODE_LEASES: &str = "/registry/leases/kube-node-lease/";

pub(crate) async fn run(health: Arc<Health>) {
    let cx = &health.cx;
    loop {
        let Ok(mut watch) = cx.store.watch(NODE_LEASES.into(), cx.store.revision()) else {
            tokio::task::yield_now().await;
            continue;
        };
        health.heartbeats.lock().expect(cx.store.snapshot().below(NODE_LEASES).map(|(node, _)| node), Instant::now());
        while let Ok(events) = watch.next().await {
            for event in events.iter() {
                let node = String::from_utf8_lossy(&event.key[NODE_LEASES.len()..]);
                health.heartbeats.lock().record(&node, event, cx.clock.now(), Instant::now());
                if node == cx.name() {
                    check(&health).await;
                }
            }
        }
    }
}

async fn check(health: &Health) {
    if health.cx.store.status().is_disk_full {
        // This notices freed space.
        let _ = health.cx.store.check_disk().await;
    }
    health.problems();
    health.sources().iter().for_each(|source| source.on_heartbeat());
}
