//! The Lease that keeps two deployments of a project apart.
//!
//! Invariant: no decision compares the clocks of two machines. A Lease is abandoned once it has not changed for its
//! duration, and its holder gives up before that.

use std::time::Duration;

use anyhow::{anyhow, bail};
use corten_api::api::coordination::v1::Lease;
use corten_base::Timestamp;
use corten_client::status_code;
use kube::api::{DeleteParams, Preconditions};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use super::app_command;
use crate::cluster::{Cluster, RECHECK, Watcher};
use crate::names;
use crate::object::{Kind, Object};

const NAME: &str = "compose-deploy";
pub(super) const DURATION: Duration = Duration::from_secs(20);
const RENEW_INTERVAL: Duration = Duration::from_secs(2);
const RENEW_TIMEOUT: Duration = Duration::from_secs(15);

pub(in crate::commands) struct Lock {
    cluster: Cluster,
    pub(super) lease: Object,
    /// The time of its creation, on the server and here.
    created: (Timestamp, Instant),
}

impl Lock {
    /// Takes the Lease, and creates the namespace if necessary. Fails if another deployment renews it.
    pub(in crate::commands) async fn acquire(cluster: &Cluster) -> anyhow::Result<Self> {
        let user = ["USER", "USERNAME"].into_iter().find_map(std::env::var_os).unwrap_or_else(|| "a user".into());
        let holder = format!("{} (process {})", user.display(), std::process::id());
        let lease =
            object(cluster, json!({"spec": {"holderIdentity": holder, "leaseDurationSeconds": DURATION.as_secs()}}))?;
        loop {
            match cluster.create(&lease).await {
                Ok(lease) => {
                    let created = (lease.created()?, Instant::now());
                    return Ok(Self { cluster: cluster.clone(), lease, created });
                }
                Err(error) => match status_code(&error) {
                    Some(404) => cluster.apply(&cluster.scope.namespace_object()?).await.map(drop)?,
                    Some(409) => wait_until_free(cluster, lease.name()).await?,
                    Some(403) => {
                        bail!("{error:#}\nhint: deploying needs the role `edit` in the namespace; -n chooses another")
                    }
                    _ => return Err(error),
                },
            }
        }
    }

    /// Returns the server's time.
    pub(super) fn now(&self) -> Timestamp {
        self.created.0 + self.created.1.elapsed()
    }

    /// Runs `work` for as long as the Lease can be renewed, and then releases it.
    pub(in crate::commands) async fn hold<T>(
        &self,
        work: impl Future<Output = anyhow::Result<T>>,
    ) -> anyhow::Result<T> {
        let result = tokio::select! {
            result = work => result,
            error = self.keep() => bail!(
                "{error:#}\nhint: the cluster continues an update that has begun; deploy again, or run `{}`",
                app_command(&self.cluster, "rollback")
            ),
        };
        let uid = Some(self.lease.uid().to_owned());
        let params = DeleteParams::background().preconditions(Preconditions { uid, resource_version: None });
        // Otherwise the next deployment takes it over.
        let _ = timeout(RENEW_TIMEOUT, self.cluster.delete_with(&self.lease, &params)).await;
        result
    }

    async fn keep(&self) -> anyhow::Error {
        loop {
            sleep(RENEW_INTERVAL).await;
            match timeout(RENEW_TIMEOUT, self.renew()).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => return error.context("lost the lock on the project"),
                Err(_) => return anyhow!("lost the connection to the cluster for {} s", RENEW_TIMEOUT.as_secs()),
            }
        }
    }

    async fn renew(&self) -> anyhow::Result<()> {
        let metadata = json!({"uid": self.lease.uid()});
        let patch = json!({"metadata": metadata, "spec": {"renewTime": format!("{:.6}", self.now())}});
        loop {
            match self.cluster.merge(&self.lease, &patch).await {
                Err(error) if matches!(status_code(&error), None | Some(429 | 500..)) => sleep(RECHECK).await,
                result => return result,
            }
        }
    }
}

/// Deletes the Lease, which ends a deployment and removes what a killed one has left.
pub(in crate::commands) async fn clear(cluster: &Cluster) -> anyhow::Result<()> {
    match cluster.delete(&object(cluster, json!({}))?).await {
        // The other commands need no permission for Leases.
        Err(error) if status_code(&error) == Some(403) => Ok(()),
        result => result,
    }
}

fn object(cluster: &Cluster, body: Value) -> anyhow::Result<Object> {
    cluster.object(Kind::Lease, &cluster.scope.record(NAME), body)
}

async fn wait_until_free(cluster: &Cluster, name: &str) -> anyhow::Result<()> {
    let Some(lease) = cluster.get(Kind::Lease, name).await? else { return Ok(()) };
    let holder = lease.typed::<Lease>().and_then(|lease| lease.spec.as_ref()?.holder_identity.as_deref());
    let holder = holder.unwrap_or_default().replace(char::is_control, " ");
    let project = lease.label(names::PROJECT);
    anyhow::ensure!(project == cluster.project, "Lease {name} is not part of the project: choose another name with -p");
    eprintln!("{holder} has locked the project; waiting up to {} s to see whether it still runs", DURATION.as_secs());
    let version = &lease.metadata().resource_version;
    let mut watcher = Watcher::start(cluster, &[Kind::Lease]).await?;
    let released = watcher.until(|watcher| match watcher.get(Kind::Lease, name) {
        Some(current) if current.metadata().resource_version != *version => {
            bail!("another deployment of {project} is in progress, by {holder}: try again when it has ended")
        }
        current => Ok(current.is_none().then_some(())),
    });
    if let Ok(result) = timeout(DURATION, released).await {
        return result;
    }
    let unchanged = Preconditions { uid: None, resource_version: version.clone() };
    match cluster.delete_with(&lease, &DeleteParams::background().preconditions(unchanged)).await {
        Err(error) if status_code(&error) == Some(409) => Ok(()),
        result => result,
    }
}
