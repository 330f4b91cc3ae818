//! Pushes an image: uploads the blobs that the registry lacks, then the manifest.
//!
//! A manifest from a registry is pushed unchanged. In others, uncompressed layers are replaced by gzip streams without
//! a name or time, so the same image always gets the same digest.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufWriter, Read, Write};
use std::sync::Arc;

use corten_distribution::{Client, Error, Failover, Failure, ImageRef, Registries, Result, Upload, digest_of};
use flate2::Compression;
use flate2::write::GzEncoder;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tokio::sync::{OnceCell, oneshot};

use crate::blobs::{Blob, Hashing};
use crate::catalog::ImageDetails;
use crate::layers::Layer;
use crate::lease::Lease;
use crate::manifest;
use crate::references::Origin;
use crate::store::ImageStore;

const MAX_PARALLEL_UPLOADS: usize = 3;
const BUFFER_BYTES: usize = 256 << 10;
/// Cache key for the digest and size of a blob's gzip form.
const GZIP_KEY: &str = "gzip";

/// Settings of one push.
pub struct PushOptions<'a> {
    /// Credentials and TLS settings. Mirrors are not used.
    pub registries: Registries,
    /// Receives the diff ID and the state of each layer. All layers are announced before the first upload starts.
    pub progress: &'a (dyn Fn(&str, LayerState<'_>) + Sync),
}

/// The state of a layer in a push.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LayerState<'a> {
    /// Waiting, or being compressed.
    Preparing,
    /// Being uploaded.
    Uploading {
        /// Bytes so far.
        sent: u64,
        /// Bytes in total.
        size: u64,
    },
    /// Uploaded.
    Pushed,
    /// The repository already had it.
    Exists,
    /// The registry took it from this repository.
    Mounted(&'a str),
}

impl ImageStore {
    /// Pushes a tag to its registry. Returns the digest and size of the manifest there.
    pub async fn push(&self, name: &ImageRef, options: PushOptions<'_>) -> Result<Blob> {
        let failed = |why| push_error(name, why);
        let origins = options.registries.origins(name).map_err(failed)?;
        let clients = origins.into_iter().map(Client::for_push).collect::<Result<Vec<_>, _>>().map_err(failed)?;
        let (store, tag) = (self.clone(), name.clone());
        let plan = corten_base::blocking(move || plan_push(&store, &tag)).await;
        let plan = plan.map_err(|error| failed(error.to_string()))??;
        let pushed = Push { store: self, name, options: &options, clients, plan: &plan }.run().boxed().await;
        let (store, tag) = (self.clone(), name.clone());
        let recorded = corten_base::blocking(move || {
            // Moves the lease here, because releasing it blocks.
            let plan = plan;
            let pushed = pushed?;
            store.tagger().set_remote(&tag, &plan.image.manifest, &pushed.digest).map(|()| pushed)
        });
        recorded.await.map_err(|error| failed(error.to_string()))?
    }
}

fn plan_push(store: &ImageStore, name: &ImageRef) -> Result<Plan> {
    if name.digest().is_some() {
        return Err(push_error(name, "only a tag can be pushed, not a digest".to_owned()));
    }
    let target = store.references.get(&name.to_string()).ok_or_else(|| push_error(name, "no such image".to_owned()))?;
    let lease = store.leases.temporary()?;
    let image = lease.add_manifest(&target.manifest)?;
    let (mut is_from_registry, mut sources) = (false, BTreeMap::new());
    for other in store.references.all()? {
        is_from_registry |= other.manifest == image.manifest
            && (other.origin == Origin::Pulled || other.remote.as_ref() == Some(&other.manifest));
        let is_neighbour = |remote: &ImageRef| remote.registry() == name.registry() && !remote.is_same_repository(name);
        if let Some(remote) = other.remote_name().filter(is_neighbour) {
            let diff_ids = store.blobs.config(&other.config).map(|config| config.rootfs.diff_ids).unwrap_or_default();
            sources.extend(diff_ids.into_iter().map(|diff_id| (diff_id, remote.repository().to_owned())));
        }
    }
    let (manifest, config_size) = (store.blobs.read(&image.manifest)?, store.blobs.read(&image.id)?.len() as u64);
    Ok(Plan { _lease: lease, image, manifest, config_size, is_from_registry, sources })
}

/// Compresses a blob into a file without a name. Stops when `is_cancelled` returns true.
fn compress(store: &ImageStore, digest: &str, is_cancelled: impl Fn() -> bool) -> Result<(Blob, Arc<File>)> {
    let (mut input, temporary) = (store.blobs.open_blob(digest)?, store.scratch.temp_path());
    let output = BufWriter::with_capacity(BUFFER_BYTES, temporary.create()?);
    let mut encoder = GzEncoder::new(Hashing { sink: output, hash: Sha256::new() }, Compression::default());
    let compress = || {
        // The output may depend on the sizes of the writes, so they are fixed.
        let mut chunk = Vec::with_capacity(BUFFER_BYTES);
        while Read::by_ref(&mut input).take(BUFFER_BYTES as u64).read_to_end(&mut chunk)? > 0 {
            if is_cancelled() {
                return Err(io::Error::other("the push was cancelled"));
            }
            encoder.write_all(&chunk)?;
            chunk.clear();
        }
        let mut output = encoder.finish()?;
        output.flush()?;
        let file = File::open(temporary.path())?;
        let digest = format!("sha256:{}", hex::encode(output.hash.finalize()));
        Ok((Blob { digest, size: file.metadata()?.len() }, Arc::new(file)))
    };
    let (blob, file) = compress().map_err(Error::io("compress a layer into", temporary.path()))?;
    store.blobs.cache(digest, GZIP_KEY, &format!("{} {}", blob.digest, blob.size));
    Ok((blob, file))
}

/// Returns the result of an earlier [`compress`].
fn compressed(store: &ImageStore, digest: &str) -> Option<Blob> {
    let cached = store.blobs.cached(digest, GZIP_KEY)?;
    let (digest, size) = cached.split_once(' ')?;
    Some(Blob { digest: digest.to_owned(), size: size.parse().ok()? })
}

/// The image to push, and the store's knowledge of the registry.
struct Plan {
    _lease: Lease,
    image: ImageDetails,
    manifest: Vec<u8>,
    config_size: u64,
    is_from_registry: bool,
    /// Another repository of the registry that should have a layer, by diff ID.
    sources: BTreeMap<String, String>,
}

/// A blob to push.
struct Content<'a> {
    stored: Blob,
    /// `None` for the config.
    layer: Option<&'a Layer>,
    compress: bool,
    /// The form to send, once it is needed. It is kept for retries.
    opened: OnceCell<(Blob, Arc<File>)>,
}

struct Push<'a> {
    store: &'a ImageStore,
    name: &'a ImageRef,
    options: &'a PushOptions<'a>,
    clients: Vec<Client>,
    plan: &'a Plan,
}

impl Push<'_> {
    async fn run(self) -> Result<Blob> {
        let mut contents: Vec<Content<'_>> = Vec::new();
        for layer in self.plan.image.layers.iter().rev() {
            if !contents.iter().any(|content| content.stored.digest == layer.digest) {
                (self.options.progress)(&layer.diff_id, LayerState::Preparing);
                let stored = Blob { digest: layer.digest.clone(), size: layer.size };
                let compress = !self.plan.is_from_registry && layer.digest == layer.diff_id;
                contents.push(Content { stored, layer: Some(layer), compress, opened: OnceCell::new() });
            }
        }
        let stored = Blob { digest: self.plan.image.id.clone(), size: self.plan.config_size };
        contents.push(Content { stored, layer: None, compress: false, opened: OnceCell::new() });
        let uploads: Vec<_> = contents.into_iter().map(|content| self.push_blob(content).boxed()).collect();
        let pushed = stream::iter(uploads).buffer_unordered(MAX_PARALLEL_UPLOADS).try_collect().await?;
        let (media_type, content) = with_blobs(&self.plan.manifest, &pushed)?;
        let (tag, endpoints) = (self.name.version(), Failover::new(&self.clients));
        let stored = endpoints.run(|client| client.put_manifest(tag, &media_type, &content)).await;
        stored.map_err(|why| push_error(self.name, format!("manifest: {why}")))?;
        Ok(Blob { digest: digest_of(&content), size: content.len() as u64 })
    }

    /// Returns the digest of the stored blob, and the blob that the registry has for it.
    async fn push_blob(&self, content: Content<'_>) -> Result<(String, Blob)> {
        let pushed = Failover::new(&self.clients).run(|client| self.attempt(client, &content)).await;
        let digest = content.stored.digest;
        let pushed = pushed.map_err(|why| push_error(self.name, format!("blob {digest}: {why}")))?;
        Ok((digest, pushed))
    }

    async fn attempt(&self, client: &Client, content: &Content<'_>) -> Result<Blob, Failure> {
        let report = |state: LayerState<'_>| {
            content.layer.inspect(|layer| (self.options.progress)(&layer.diff_id, state));
        };
        let known = if content.compress { compressed(self.store, &content.stored.digest) } else { None };
        let blob = match known {
            Some(blob) => blob,
            None => self.open(content).await?.0.clone(),
        };
        if client.has_blob(&blob.digest).await? {
            report(LayerState::Exists);
            return Ok(blob);
        }
        let from = content.layer.and_then(|layer| self.plan.sources.get(&layer.diff_id)).map(String::as_str);
        let Upload::Started(url) = client.start_upload(&blob.digest, from).await? else {
            report(LayerState::Mounted(from.unwrap_or_default()));
            return Ok(blob);
        };
        let (blob, file) = self.open(content).await?;
        client
            .upload(url, &blob.digest, blob.size, Arc::clone(file), |sent| {
                report(LayerState::Uploading { sent, size: blob.size });
            })
            .await?;
        report(LayerState::Pushed);
        Ok(blob.clone())
    }

    async fn open<'a>(&self, content: &'a Content<'_>) -> Result<&'a (Blob, Arc<File>), Failure> {
        let (store, stored, compress) = (self.store.clone(), content.stored.clone(), content.compress);
        let (cancellation, _keeps_running) = oneshot::channel::<()>();
        let open = move || {
            if compress {
                return self::compress(&store, &stored.digest, || cancellation.is_closed());
            }
            store.blobs.open_blob(&stored.digest).map(|file| (stored, Arc::new(file)))
        };
        let opened = content.opened.get_or_try_init(|| async {
            let opened = corten_base::blocking(open).await.map_err(|error| error.to_string())?;
            opened.map_err(|error| corten_base::chain(&error))
        });
        opened.await.map_err(Failure::permanent)
    }
}

/// Returns the media type and content of a manifest whose layers refer to the `pushed` blobs.
fn with_blobs(content: &[u8], pushed: &BTreeMap<String, Blob>) -> Result<(String, Vec<u8>)> {
    let mut document: Value = manifest::parse("manifest", content)?;
    let media_type = corten_distribution::media_type(&document).to_owned();
    let layer_type = if media_type.starts_with("application/vnd.docker.") {
        "application/vnd.docker.image.rootfs.diff.tar.gzip"
    } else {
        "application/vnd.oci.image.layer.v1.tar+gzip"
    };
    let mut is_changed = false;
    for layer in document["layers"].as_array_mut().into_iter().flatten() {
        let digest = layer["digest"].as_str().unwrap_or_default();
        if let Some(blob) = pushed.get(digest).filter(|blob| blob.digest != digest) {
            (layer["mediaType"], layer["digest"], layer["size"]) =
                (json!(layer_type), json!(blob.digest), json!(blob.size));
            is_changed = true;
        }
    }
    Ok((media_type, if is_changed { document.to_string().into_bytes() } else { content.to_vec() }))
}

fn push_error(name: &ImageRef, why: String) -> Error {
    Error::Registry { action: format!("push {name}"), why }
}
