//! Decides which server runs the controllers and the scheduler.
//!
//! They always hold their Lease. With the built-in store only the Raft leader asks for it, and takes it without waiting
//! for it to expire: the previous leader cannot write until it learns of the election, and then it stops. Only the
//! requests that it had in flight can still take effect.

use std::sync::Arc;
use std::time::Duration;

use corten_admin_api::jobs::JobState;
use corten_api::api::coordination::v1::Lease;
use corten_api::status::Status;
use corten_apiserver::Identity;
use corten_client::{Api, Candidate};
use corten_store::Role;
use futures::future::{BoxFuture, FutureExt};
use kube::api::{Patch, PatchParams};
use tokio_util::sync::CancellationToken;

use crate::context::ServerContext;
use crate::objects::object;

/// The Lease of the controllers.
pub const CONTROLLERS_LEASE: &str = "kube-controller-manager";
const NAMESPACE: &str = "kube-system";
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Runs a component until its token is cancelled.
pub type Work = Box<dyn Fn(CancellationToken) -> BoxFuture<'static, ()> + Send + Sync>;

impl ServerContext {
    /// Starts a job that runs while this server holds a Lease in `kube-system`, and stops before that expires.
    pub fn add_elected_job(
        self: &Arc<Self>,
        name: &'static str,
        lease: &'static str,
        work: Work,
    ) -> Result<(), Status> {
        let (cx, client, report) =
            (Arc::clone(self), self.client(Identity::controller_manager())?, self.jobs.track(name));
        self.tasks.spawn(name, async move {
            let term = async |stop: CancellationToken| {
                if stop.run_until_cancelled(cx.informers.wait_for_relists()).await.is_some() {
                    report(JobState::Running);
                    work(stop).await;
                    report(JobState::Standby);
                }
            };
            cx.stand_for_election(client, lease, &|stop| term(stop).boxed()).await;
        });
        Ok(())
    }

    /// Returns the name of the server that holds a Lease in `kube-system`, according to this server's copy of the store.
    #[must_use]
    pub fn lease_holder(&self, lease: &str) -> Option<String> {
        let lease: Lease = object(&self.store.snapshot(), &format!("/registry/leases/{NAMESPACE}/{lease}"))?;
        lease.spec?.holder_identity
    }

    async fn stand_for_election<'a>(
        &self,
        client: kube::Client,
        lease: &'static str,
        work: &(dyn Fn(CancellationToken) -> BoxFuture<'a, ()> + Sync),
    ) {
        let is_eligible = |role: &Role| matches!(role, Role::Standalone | Role::Leader | Role::Client);
        let (cancel, mut role) = (self.tasks.cancelled(), self.store.role());
        while cancel.run_until_cancelled(role.wait_for(is_eligible)).await.is_some_and(|role| role.is_ok()) {
            let stop = cancel.child_token();
            let mut term = Box::pin(async {
                if *self.store.role().borrow() == Role::Leader {
                    stop.run_until_cancelled(take_over(client.clone(), lease, self.name())).await;
                }
                Candidate::new(client.clone(), lease, self.name(), self.clock.clone()).lead(stop.clone(), work).await;
            });
            tokio::select! {
                () = &mut term => return,
                () = async { drop(role.wait_for(|role| !is_eligible(role)).await) } => stop.cancel(),
            }
            term.await;
        }
    }
}

async fn take_over(client: kube::Client, lease: &str, identity: &str) {
    let leases = Api::<Lease>::namespaced(client, NAMESPACE);
    let patch = Patch::Merge(serde_json::json!({"spec": {"holderIdentity": identity}}));
    loop {
        match leases.patch(lease, &PatchParams::default(), &patch).await {
            Ok(_) => return,
            Err(kube::Error::Api(status)) if status.code == 404 => return,
            Err(error) => tracing::debug!(lease, %error, "cannot take over the lease"),
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}
