//! Decides which server runs the controllers and the scheduler.
//!
//! They always hold their Lease. With the built-in store only the Raft leader asks for it, and takes it without waiting
//! for it to expire: the previous leader cannot write until it learns of the election, and then it stops. Only the
//! requests that it had in flight can still take effect.

use std::time::Duration;

use corten_api::api::coordination::v1::Lease;
use corten_base::Clock;
use corten_client::{Api, Candidate, Informers};
use corten_store::Role;
use futures::future::BoxFuture;
use kube::api::{Patch, PatchParams};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

pub(crate) const NAMESPACE: &str = "kube-system";
const RETRY_DELAY: Duration = Duration::from_millis(200);

type Work = Box<dyn Fn(CancellationToken) -> BoxFuture<'static, ()> + Send + Sync>;

/// One component's election.
pub(crate) struct Election {
    pub(crate) client: kube::Client,
    pub(crate) informers: Informers,
    pub(crate) lease: &'static str,
    pub(crate) identity: String,
    pub(crate) clock: Clock,
    pub(crate) role: watch::Receiver<Role>,
}

impl Election {
    /// Runs `work` whenever this server leads, until `cancel` fires.
    pub(crate) async fn lead(self, cancel: CancellationToken, work: Work) {
        let is_eligible = |role: &Role| matches!(role, Role::Standalone | Role::Leader | Role::Client);
        let mut role = self.role.clone();
        while cancel.run_until_cancelled(role.wait_for(is_eligible)).await.is_some_and(|role| role.is_ok()) {
            let stop = cancel.child_token();
            let mut term = Box::pin(async {
                if *self.role.borrow() == Role::Leader {
                    stop.run_until_cancelled(self.take_over()).await;
                }
                let candidate = Candidate::new(self.client.clone(), self.lease, &self.identity, self.clock.clone());
                let (informers, work) = (&self.informers, &work);
                let run = |stop: CancellationToken| async move {
                    if stop.run_until_cancelled(informers.wait_for_relists()).await.is_some() {
                        work(stop).await;
                    }
                };
                candidate.lead(stop.clone(), run).await;
            });
            tokio::select! {
                () = &mut term => return,
                () = async { drop(role.wait_for(|role| !is_eligible(role)).await) } => stop.cancel(),
            }
            term.await;
        }
    }

    async fn take_over(&self) {
        let leases = Api::<Lease>::namespaced(self.client.clone(), NAMESPACE);
        let patch = Patch::Merge(serde_json::json!({"spec": {"holderIdentity": self.identity}}));
        loop {
            match leases.patch(self.lease, &PatchParams::default(), &patch).await {
                Ok(_) => return,
                Err(kube::Error::Api(status)) if status.code == 404 => return,
                Err(error) => tracing::debug!(lease = self.lease, %error, "cannot take over the lease"),
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}
