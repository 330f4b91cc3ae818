//! Keeps a pod's ConfigMap, Secret, downward API and projected volumes up to date.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use corten_api::api::core::v1::{Pod, Volume};
use corten_base::{Backoff, Clock, Random, chain, try_blocking};
use futures::future::OptionFuture;
use kube::Client;
use tokio::sync::watch;

use super::payload::{Owner, Payload};
use super::tokens::Tokens;
use super::{VolumeError, render, writer};
use crate::node_info::NodeInfo;
use crate::sources::{Changes, PodSources};

/// Renders the files of a pod's volumes, initially and on every change.
pub(super) struct Updater {
    pub(super) pod: watch::Receiver<Arc<Pod>>,
    pub(super) node: Arc<NodeInfo>,
    pub(super) client: Client,
    pub(super) used: PodSources,
    pub(super) changes: Changes,
    pub(super) clock: Clock,
    pub(super) random: Random,
    pub(super) tokens: Tokens,
    /// Volumes whose files the agent writes, with their directories.
    pub(super) volumes: Vec<(Volume, PathBuf)>,
}

impl Updater {
    /// Renders the current files of all volumes. Fails on the first volume that cannot be rendered.
    pub(super) async fn render(&mut self) -> Result<Vec<(PathBuf, Payload)>, VolumeError> {
        self.render_each().await?.into_iter().map(|(dir, payload)| Ok((dir, payload?))).collect()
    }

    async fn render_each(&mut self) -> Result<Vec<(PathBuf, Result<Payload, VolumeError>)>, VolumeError> {
        let pod = self.pod.borrow_and_update().clone();
        let objects = self.used.objects().await.map_err(VolumeError::Pod)?;
        let (client, now) = (&self.client, self.clock.now());
        let context = render::RenderContext { client, pod: &pod, node: &self.node, objects: &objects, now };
        let mut files = Vec::new();
        for (volume, dir) in &self.volumes {
            files.push((dir.clone(), render::files(volume, &context, &mut self.tokens).await));
        }
        Ok(files)
    }

    /// Returns a unique name for a timestamped data directory.
    pub(super) fn stamp(&self) -> String {
        format!("{}.{}", self.clock.now().strftime("%Y_%m_%d_%H_%M_%S"), self.random.suffix(10))
    }

    /// Applies changes until the task is aborted.
    pub(super) async fn run(mut self) {
        let mut backoff = Backoff::new(Duration::from_secs(1), 2, Duration::from_secs(60));
        let mut failed = false;
        loop {
            let now = self.clock.now();
            let until_renewal =
                self.tokens.next_renewal().map(|at| Duration::try_from(at.duration_since(now)).unwrap_or_default());
            // After a failure a token is already due, so the backoff determines the next attempt.
            let wait = if failed { Some(backoff.next_delay()) } else { until_renewal };
            tokio::select! {
                () = self.changes.next() => {}
                changed = self.pod.changed() => {
                    if changed.is_err() {
                        return;
                    }
                }
                Some(()) = OptionFuture::from(wait.map(tokio::time::sleep)) => {}
            }
            failed = Box::pin(self.update()).await;
            if !failed {
                backoff.reset();
            }
        }
    }

    /// Writes changed files and returns whether anything failed. A volume that cannot be rendered keeps its current
    /// files.
    async fn update(&mut self) -> bool {
        let rendered = match self.render_each().await {
            Ok(rendered) => rendered,
            Err(error) => {
                tracing::warn!(error = chain(&error), "cannot update pod volumes");
                return true;
            }
        };
        let (stamp, group) = (self.stamp(), Owner::from_pod(&self.pod.borrow()).group);
        let mut failed = false;
        let mut jobs = Vec::new();
        for (dir, payload) in rendered {
            match payload {
                Ok(payload) => jobs.push((dir, payload)),
                Err(error) => {
                    tracing::debug!(error = chain(&error), "cannot render volume; keeping its current files");
                    failed = true;
                }
            }
        }
        let written = try_blocking(move || -> Result<(), VolumeError> {
            for (dir, payload) in &jobs {
                writer::write(dir, payload, &stamp, group).map_err(VolumeError::io("write", dir))?;
            }
            Ok(())
        });
        if let Err(error) = written.await {
            tracing::warn!(error = chain(&error), "cannot update pod volumes");
            failed = true;
        }
        failed
    }
}
