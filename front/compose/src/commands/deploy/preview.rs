//! Projects that remove themselves.
//!
//! A Job without pods owns all objects of a preview. It completes at once, the cluster deletes it after its
//! `ttlSecondsAfterFinished`, and the garbage collector deletes the rest. So a preview needs no permission beyond its
//! namespace.
//!
//! Invariant: only a project without workloads and volumes gets such a Job.

use std::time::Duration;

use anyhow::ensure;
use corten_base::{Timestamp, duration};
use serde_json::{Value, json};

use super::app_command;
use super::lock::Lock;
use super::site::Sites;
use crate::cluster::{Cluster, EXPIRY};
use crate::object::{Kind, Object};

const MAX_TTL: Duration = Duration::from_hours(365 * 24);
/// Added to the TTL during a deployment, so that the preview does not expire under it.
const DEPLOYMENT_TIME: Duration = Duration::from_hours(2);

pub(super) struct Preview<'a> {
    cluster: &'a Cluster,
    lock: &'a Lock,
    job: Object,
    ttl: Duration,
}

pub(super) fn parse_ttl(text: &str) -> Result<Duration, &'static str> {
    let ttl = duration::parse_with_days(text).filter(|ttl| ttl.as_secs() > 0 && *ttl <= MAX_TTL);
    ttl.ok_or("expected a time from 1s to 365d, such as 12h or 3d")
}

/// Returns the Job of a preview. Unlike [`Cluster::expiry`], it does not remember that there is none.
pub(super) async fn find(cluster: &Cluster) -> anyhow::Result<Option<Object>> {
    cluster.get(Kind::Job, &cluster.scope.name(EXPIRY)).await
}

impl<'a> Preview<'a> {
    /// Creates or extends a preview if there is a `ttl`. Call it before any object is applied.
    pub(super) async fn begin(
        cluster: &'a Cluster,
        lock: &'a Lock,
        job: Option<Object>,
        ttl: Option<Duration>,
    ) -> anyhow::Result<Option<Self>> {
        let project = &cluster.project;
        ensure!(
            !job.as_ref().is_some_and(Object::is_terminating),
            "the preview {project} is being removed: try again shortly"
        );
        let Some(ttl) = ttl else {
            ensure!(
                job.is_none(),
                "{project} is a preview: add --ttl, or remove it with `{}`",
                app_command(cluster, "remove")
            );
            return Ok(None);
        };
        let job = match job {
            Some(job) => job,
            None => create(cluster, ttl + DEPLOYMENT_TIME).await?,
        };
        let preview = Self { cluster, lock, job, ttl };
        preview.expire_after(ttl + DEPLOYMENT_TIME).await?;
        Ok(Some(preview))
    }

    /// Starts the TTL, also for the certificates that were issued for the preview.
    pub(super) async fn schedule(&self, sites: &Sites<'_>) -> anyhow::Result<()> {
        adopt_certificates(self.cluster, sites).await?;
        let end = self.expire_after(self.ttl).await?;
        eprintln!("the preview and its volumes will be removed at {end:.0}");
        Ok(())
    }

    async fn expire_after(&self, time: Duration) -> anyhow::Result<Timestamp> {
        let end = self.lock.now() + time;
        let seconds = end.duration_since(self.job.created()?).as_secs().max(0);
        self.cluster.merge(&self.job, &json!({"spec": {"ttlSecondsAfterFinished": seconds}})).await?;
        Ok(end)
    }
}

/// Has the certificates that were issued for a preview expire with it.
pub(in crate::commands) async fn adopt_certificates(cluster: &Cluster, sites: &Sites<'_>) -> anyhow::Result<()> {
    let Some(job) = cluster.expiry().await? else { return Ok(()) };
    for name in sites.secrets() {
        if let Some(secret) = cluster.get(Kind::Secret, name).await?
            && secret.created()? >= job.created()?
        {
            cluster.merge(&secret, &json!({"metadata": {"ownerReferences": job.as_owner()}})).await?;
        }
    }
    Ok(())
}

async fn create(cluster: &Cluster, ttl: Duration) -> anyhow::Result<Object> {
    let project = &cluster.project;
    ensure!(
        cluster.scope.is_shared(),
        "a preview cannot have the name of its namespace {project}: choose another with -p"
    );
    if let Some(object) = cluster.list(&[&Kind::WORKLOADS[..], &[Kind::Claim]].concat()).await?.first() {
        ensure!(!object.is_terminating(), "{project} is being removed: try again shortly");
        anyhow::bail!(
            "{project} exists and is not a preview, so --ttl would delete {} {}: choose another name with -p",
            object.kind().name(),
            object.name()
        );
    }
    let pod = json!({"restartPolicy": "Never", "containers": [{"name": "none", "image": "localhost/none"}]});
    let spec = json!({"completions": 0, "ttlSecondsAfterFinished": ttl.as_secs(), "template": {"spec": pod}});
    let job = cluster.object(Kind::Job, &cluster.scope.name(EXPIRY), json!({"spec": spec}))?;
    // It is not a service.
    cluster.create(&job.edited(|job| job["metadata"]["labels"] = Value::Null)?).await
}
