//! Reports the node's built and imported images to the cluster, and makes the copies that the cluster assigns to it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use corten_admin_api::images::{Assignment, HeldImage, ImageCopy, Inventory, MAX_INVENTORY_BYTES, Receipt};
use corten_admin_api::routes::IMAGE_COPIES;
use corten_base::{Backoff, FileWatch, Tasks, blocking};
use corten_client::Feed;
use corten_image::{PeerPull, SharedName};
use corten_jobs::{Job, Jobs, Next, RunsOn, async_trait};
use futures::future::{BoxFuture, FutureExt, OptionFuture};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

use crate::cluster::ClusterImages;
use crate::local::Images;

const MAX_FAILED: usize = 256;
/// Leaves room for the failed digests, and for the digits that the server may add to the times.
const MAX_IMAGES_BYTES: usize = MAX_INVENTORY_BYTES - (128 << 10);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// Time for which a failed copy is left to other nodes.
const COPY_RETRY: Backoff = Backoff::new(Duration::from_secs(5), 2, Duration::from_secs(10 * 60));

/// Starts to follow the node's assignments.
pub fn start(images: Arc<Images>, cluster: Arc<ClusterImages>, client: kube::Client, jobs: &Jobs, tasks: &Tasks) {
    let (sender, assignments) = watch::channel(None);
    let mut feed = Feed::new(client.clone(), &[IMAGE_COPIES.path()]);
    tasks.spawn_until_stopped("image-assignments", async move {
        loop {
            if let Ok(assignment) = feed.next().await {
                sender.send_replace(assignment);
            }
        }
    });
    let (names, reported, copying, failed) = Default::default();
    let (retry_at, copy_retry) = (Instant::now(), COPY_RETRY);
    let holder =
        Holder { images, cluster, client, assignments, names, reported, copying, failed, retry_at, copy_retry };
    jobs.add("image-holder", RunsOn::Each, holder);
}

struct Holder {
    images: Arc<Images>,
    cluster: Arc<ClusterImages>,
    client: kube::Client,
    /// `None` while the cluster has no use for inventories.
    assignments: watch::Receiver<Option<Assignment>>,
    /// Watches the names, which other processes change too.
    names: Option<FileWatch>,
    /// The inventory in the store, and the revision of its record.
    reported: Option<(Inventory, u64)>,
    copying: Option<Copying>,
    /// The digests that this node has failed to copy, and when it may try again.
    failed: BTreeSet<String>,
    retry_at: Instant,
    copy_retry: Backoff,
}

/// A copy in progress.
type Copying = BoxFuture<'static, (ImageCopy, anyhow::Result<()>)>;

#[async_trait]
impl Job for Holder {
    async fn pass(&mut self) -> anyhow::Result<Next> {
        let is_new = self.assignments.has_changed().unwrap_or(false);
        let Some(assignment) = self.assignments.borrow_and_update().clone() else { return Ok(Next::OnChange) };
        // The record was lost in a restore or with the Node, or is of an earlier machine with this name.
        self.reported.take_if(|(_, revision)| is_new && *revision != assignment.revision);
        let inventory = self.report().await.context("cannot report the node's images")?;
        if self.copying.is_none() {
            self.copying = self.next_copy(&assignment, &inventory);
        }
        Ok(Next::OnChange)
    }

    /// The copy in progress runs here.
    async fn changed(&mut self) {
        tokio::select! {
            Ok(()) = self.assignments.changed() => self.assignments.mark_changed(),
            Some(()) = OptionFuture::from(self.names.as_mut().map(FileWatch::changed)) => {}
            Some((copy, result)) = OptionFuture::from(self.copying.as_mut()) => {
                self.copying = None;
                self.finish(copy, result);
            }
            () = sleep_until(self.retry_at), if !self.failed.is_empty() => self.failed.clear(),
            else => std::future::pending().await,
        }
    }
}

impl Holder {
    /// Records the inventory if it has changed, and returns it.
    async fn report(&mut self) -> anyhow::Result<Inventory> {
        let mut inventory = Inventory::default();
        if self.images.peers.get().is_some() {
            if self.names.is_none() {
                let watch = FileWatch::directory(&self.images.store.catalog().names_dir());
                let failed = |error: &_| tracing::warn!(%error, "cannot watch the node's images, so none is copied");
                self.names = Some(watch.inspect_err(failed)?);
            }
            inventory.architecture = Some(corten_image::architecture().to_owned());
            inventory.images = held_images(&self.images).await?;
            inventory.failed = self.failed.clone();
        }
        if self.reported.as_ref().is_some_and(|(reported, _)| *reported == inventory) {
            return Ok(inventory);
        }
        // A request that fails may still take effect.
        self.reported = None;
        let request = http::Request::post(IMAGE_COPIES.path()).header(http::header::CONTENT_TYPE, "application/json");
        let response = self.client.request_text(request.body(serde_json::to_vec(&inventory)?)?);
        let Receipt { revision, confirmed } = serde_json::from_str(&timeout(REQUEST_TIMEOUT, response).await??)?;
        for image in confirmed {
            let Some(held) = inventory.images.iter_mut().find(|held| held.name == image.name) else { continue };
            let store = self.images.store.clone();
            let reported_time = held.time;
            *held = HeldImage { pending_time: None, ..image.clone() };
            blocking(move || store.tagger().confirm_import(&image.name, reported_time, image.time)).await??;
        }
        self.reported = Some((inventory.clone(), revision));
        Ok(inventory)
    }

    fn next_copy(&self, assignment: &Assignment, inventory: &Inventory) -> Option<Copying> {
        let is_missing = |copy: &&ImageCopy| {
            !self.failed.contains(&copy.digest) && !inventory.images.iter().any(|image| copy.is_met_by(image))
        };
        let copy = assignment.copies.iter().find(is_missing).filter(|_| self.failed.len() < MAX_FAILED)?.clone();
        let images = Arc::clone(&self.images);
        let cluster = Arc::clone(&self.cluster);
        let run = async move {
            let result = make_copy(&images, &cluster, &copy).await;
            (copy, result)
        };
        Some(run.boxed())
    }

    fn finish(&mut self, copy: ImageCopy, result: anyhow::Result<()>) {
        match result {
            Ok(()) => {
                tracing::info!(image = copy.name, "copied an image that workloads name");
                self.copy_retry.reset();
            }
            Err(error) => {
                tracing::warn!(
                    image = copy.name,
                    error = format!("{error:#}"),
                    "cannot copy an image that workloads name"
                );
                if self.failed.is_empty() {
                    self.retry_at = Instant::now() + self.copy_retry.next_delay();
                }
                self.failed.insert(copy.digest);
            }
        }
    }
}

async fn make_copy(images: &Images, cluster: &ClusterImages, copy: &ImageCopy) -> anyhow::Result<()> {
    let peers = images.peers.get().context("image sharing is disabled")?;
    let name = copy.name.parse()?;
    let store = images.pull_store();
    if copy.sources.is_empty() {
        Box::pin(store.keep_copy(&name, cluster.registries_for(&name).await)).await?;
    } else {
        let mut sources = peers.ready().await.unwrap_or_default();
        sources.retain(|peer| copy.sources.contains(&peer.name));
        if let PeerPull::Missing(why) = Box::pin(peers.client.pull(&store, &name, sources)).await? {
            bail!(why);
        }
    }
    ensure!(held_images(images).await?.iter().any(|image| copy.is_met_by(image)), "the name has a newer import");
    Ok(())
}

/// Returns the images that the node serves: the most recent ones, if not all fit into a record.
async fn held_images(images: &Images) -> anyhow::Result<Vec<HeldImage>> {
    let store = images.store.clone();
    let names = blocking(move || store.catalog().shared_names()).await??;
    let held = |SharedName { name, manifest, architecture, time, is_pending, .. }| {
        let pending_time = (is_pending && !name.contains('@')).then_some(time);
        HeldImage { name, digest: manifest, architecture, time, pending_time }
    };
    let mut held: Vec<HeldImage> = names.into_iter().map(held).collect();
    held.sort_by_key(|image| std::cmp::Reverse(image.time));
    let mut bytes = 0;
    let fitting = held.iter().take_while(|image| {
        bytes += serde_json::json!(image).to_string().len() + 1;
        bytes <= MAX_IMAGES_BYTES
    });
    let count = fitting.count();
    if count < held.len() {
        tracing::warn!(omitted = held.len() - count, "the oldest imported images get no copies; remove unused ones");
        held.truncate(count);
    }
    held.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(held)
}
