//! Deletes expired API server identity leases.
//!
//! Behaviour: pkg/controlplane/controller/apiserverleasegc of Kubernetes v1.36. Invariant: a lease without a renew time
//! or duration is kept.

use std::time::Duration;

use corten_api::api::coordination::v1::Lease;
use corten_base::Timestamp;
use corten_client::{Api, Key, Next};
use kube::api::{DeleteParams, ListParams};

use crate::context::{Context, Error};

const NAMESPACE: &str = "kube-system";
const IDENTITY_SELECTOR: &str = "apiserver.kubernetes.io/identity=kube-apiserver";
/// Leases last an hour, and their expiry causes no watch event.
const GC_INTERVAL: Duration = Duration::from_secs(3600);

pub(crate) async fn run(cx: Context) {
    cx.queue.add(Key::default());
    cx.run_workers(1, |cx, _| sync(cx)).await;
}

fn is_expired(lease: &Lease, now: Timestamp) -> bool {
    let end = lease.spec.as_ref().and_then(|spec| {
        let seconds = u64::try_from(spec.lease_duration_seconds?).ok()?;
        spec.renew_time.as_ref()?.0.checked_add(Duration::from_secs(seconds)).ok()
    });
    end.is_some_and(|end| end < now)
}

async fn sync(cx: Context) -> Result<Next, Error> {
    let api: Api<Lease> = Api::namespaced(cx.client.clone(), NAMESPACE);
    let now = cx.config.clock.now();
    for lease in
        api.list(&ListParams::default().labels(IDENTITY_SELECTOR)).await?.iter().filter(|lease| is_expired(lease, now))
    {
        // The precondition fails if the lease has been renewed in the meantime.
        cx.delete_unchanged(lease, DeleteParams::default()).await?;
    }
    Ok(Next::RequeueAfter(GC_INTERVAL))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn lease_expires_one_duration_after_its_last_renewal() {
        let now = "2026-01-01T02:00:00Z".parse().expect("a time");
        for (spec, expired) in [
            (json!({"renewTime": "2026-01-01T00:59:59.000000Z", "leaseDurationSeconds": 3600}), true),
            (json!({"renewTime": "2026-01-01T01:00:01.000000Z", "leaseDurationSeconds": 3600}), false),
            (json!({"renewTime": "2025-01-01T00:00:00.000000Z"}), false),
            (json!({"leaseDurationSeconds": 3600}), false),
        ] {
            let lease = json!({"metadata": {"name": "a"}, "spec": spec});
            assert_eq!(is_expired(&serde_json::from_value(lease).expect("a lease"), now), expired, "{spec}");
        }
    }
}
