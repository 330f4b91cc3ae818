//! Pulls an image: resolves its name, selects a manifest, downloads and unpacks the missing layers, and names it.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use corten_distribution::{Client, Error, Failover, ImageRef, Registries, Resolved, Result, STALL_TIMEOUT, digest_hex};
use futures::{StreamExt, TryStreamExt, stream};
use tracing::Instrument;

use crate::catalog::Image;
use crate::download::{Download, DownloadError};
use crate::layers::check_layer_count;
use crate::limits;
use crate::locks::PULL_LOCK;
use crate::manifest::{Descriptor, Manifest};
use crate::pipeline::{Feed, Pipeline};
use crate::platform::Platform;
use crate::progress::Progress;
use crate::provenance::BlobSource;
use crate::references::{Offer, Origin, Target};
use crate::selection::{self, DocumentRequest, Selected};
use crate::store::ImageStore;
use crate::tagger::Source;

/// Times that blobs are downloaded if the removal of another image deletes them during the pull.
const MAX_ROUNDS: usize = 3;
const MAX_PARALLEL_DOWNLOADS: usize = 3;
const MAX_EXTERNAL_URLS: usize = 4;

/// Settings of one pull.
pub struct PullOptions<'a> {
    /// Mirrors, credentials and TLS settings.
    pub registries: Registries,
    /// Username and password for the image's registry. They override those in `registries`.
    pub login: Option<(String, String)>,
    /// The platform to select from an index, instead of this machine's.
    pub platform: Option<Platform>,
    /// Leaves the name with an image that was built or imported here and is yet to be pushed. The pulled image is then
    /// found with [`crate::Catalog::find_superseding`].
    pub keeps_unpushed: bool,
    /// Stores the image only under the digest of its manifest, so that its name and index keep the image that they have.
    pub by_digest_only: bool,
    /// Time without data after which a request is retried.
    pub stall_timeout: Duration,
    /// Receives progress updates.
    pub progress: &'a (dyn Fn(Progress<'_>) + Sync),
}

impl Default for PullOptions<'_> {
    fn default() -> Self {
        Self {
            registries: Registries::default(),
            login: None,
            platform: None,
            keeps_unpushed: false,
            by_digest_only: false,
            stall_timeout: STALL_TIMEOUT,
            progress: &|_| {},
        }
    }
}

impl ImageStore {
    /// Pulls and unpacks an image. The registry is always asked, so success proves that the credentials give access.
    pub async fn pull(&self, reference: &ImageRef, options: PullOptions<'_>) -> Result<Image> {
        Pull::new(self, reference, &options).run_with_registry().await
    }

    /// Pulls an image of the cluster's registry by its digest, and serves it to other nodes like an imported one. It may
    /// be collected once no workload names it.
    pub async fn keep_copy(&self, reference: &ImageRef, registries: Registries) -> Result<Image> {
        let options = PullOptions { registries, ..PullOptions::default() };
        Pull { is_shared: true, ..Pull::new(self, reference, &options) }.run_with_registry().await
    }

    /// Pulls an imported image from other nodes that all offer it.
    pub(crate) async fn copy(&self, reference: &ImageRef, offer: Offer, clients: Vec<Client>) -> Result<Image> {
        let options = PullOptions::default();
        let mut pull = Pull { clients, copy: Some(offer), is_shared: true, ..Pull::new(self, reference, &options) };
        // The copy is served in turn, so a node could otherwise obtain a private layer by naming its digest.
        pull.reusable = pull.with_store(|store| store.catalog.shared_blobs()).await?;
        pull.run_in_span().await
    }
}

struct Pull<'a> {
    store: &'a ImageStore,
    reference: &'a ImageRef,
    options: &'a PullOptions<'a>,
    clients: Vec<Client>,
    /// Set for a pull from other nodes.
    copy: Option<Offer>,
    /// Whether the image will be served to other nodes, which need its index to verify its name.
    is_shared: bool,
    /// Stored content that this pull is known to have access to.
    reusable: BTreeSet<String>,
}

impl<'a> Pull<'a> {
    fn new(store: &'a ImageStore, reference: &'a ImageRef, options: &'a PullOptions<'a>) -> Self {
        Self { store, reference, options, clients: Vec::new(), copy: None, is_shared: false, reusable: BTreeSet::new() }
    }

    async fn run_with_registry(mut self) -> Result<Image> {
        let repository = self.reference.clone();
        self.reusable = self.with_store(move |store| store.provenance().readable_with(&repository)).await?;
        let PullOptions { registries, login, stall_timeout, .. } = self.options;
        let clients = registries.clients(self.reference, login.as_ref(), *stall_timeout);
        self.clients = Box::pin(clients).await.map_err(|why| self.error(why))?;
        self.run_in_span().await
    }

    async fn run_in_span(&self) -> Result<Image> {
        let span = tracing::debug_span!("pull", image = %self.reference);
        tracing::debug!(parent: &span, endpoints = self.clients.len(), from_nodes = self.copy.is_some(), "starting pull");
        let result = Box::pin(self.run()).instrument(span.clone()).await;
        match &result {
            Ok(image) => tracing::debug!(parent: &span, id = image.id, "pull finished"),
            Err(_) => tracing::debug!(parent: &span, "pull failed"),
        }
        result
    }

    async fn run(&self) -> Result<Image> {
        self.reference.digest().map(digest_hex).transpose()?;
        let _lock = self.with_store(|store| store.locks.shared(PULL_LOCK)).await?;
        let mut root = self.resolve().await?;
        if self.is_shared && root.content.is_none() {
            root.content = Some(self.manifest(&root.digest).await?);
        }
        // A registry's indexes are not stored, but the manifest that was selected from one is named after it.
        let by_digest = self.reference.with_digest(&root.digest);
        let name = by_digest.clone();
        let wanted = self.options.platform.clone().unwrap_or_else(Platform::native);
        let known = self.with_store(move |store| {
            Ok(store
                .references
                .selected_manifest(&name)?
                .filter(|digest| store.catalog.is_for_platform(digest, &wanted)))
        });
        let known = known.await?;
        let known = known.filter(|_| !self.is_shared);
        let start = Descriptor { digest: known.unwrap_or_else(|| root.digest.clone()), ..Descriptor::default() };
        let (name, wanted) = (self.reference.to_string(), self.options.platform.as_ref());
        let Selected { digest, manifest, content } =
            selection::select(&name, vec![start], wanted, |request| self.load(request, &root)).await?;
        check_layer_count(manifest.layers.len())?;
        tracing::debug!(digest, layers = manifest.layers.len(), "selected manifest");
        (self.options.progress)(Progress::Resolved { digest: &root.digest, id: &manifest.config.digest });
        if let Some(image) = self.pushed_image(&root.digest, &manifest).await? {
            return Ok(image);
        }
        let mut remote = self.copy.is_none().then(|| root.digest.clone());
        let mut names = vec![(self.reference.clone(), digest.clone())];
        if self.options.by_digest_only {
            names[0].0 = self.reference.with_digest(&digest).parse()?;
            remote = Some(digest.clone());
        } else if digest != root.digest {
            names.insert(0, (by_digest.parse()?, digest.clone()));
        }
        let source = match &self.copy {
            Some(offer) => Source::Peer(offer.time),
            None if self.is_shared => Source::RegistryForPeers,
            None if self.options.keeps_unpushed => Source::RegistryForPods,
            None => Source::Registry,
        };
        let mut documents = vec![(digest, content)];
        if self.is_shared {
            documents.extend(root.content.map(|content| (root.digest, content)));
        }
        for _ in 0..MAX_ROUNDS {
            let unpacked = self.fetch_all(&manifest).await?;
            tracing::debug!(unpacked = unpacked.len(), "all blobs are stored; verifying layers");
            if !self.verify(&manifest, unpacked).await? {
                continue;
            }
            let (names, documents, remote) = (names.clone(), documents.clone(), remote.clone());
            let tagged = self.with_store(move |store| {
                for (digest, content) in documents {
                    if !store.blobs.contains(&digest) {
                        store.blobs.write(&mut content.as_slice())?;
                    }
                }
                let images = store.tagger().tag(&names, source)?;
                if let Some(remote) = remote.filter(|_| images.is_some()) {
                    names.iter().try_for_each(|(name, manifest)| store.tagger().set_remote(name, manifest, &remote))?;
                }
                Ok(images)
            });
            if let Some(image) = tagged.await?.and_then(|mut images| images.pop()) {
                return Ok(image);
            }
        }
        Err(self.error("its blobs were removed while it was pulled".to_owned()))
    }

    /// Returns the name's image if it was pushed from here as `digest`. The push compressed its layers, so a download
    /// would store them twice. The cluster's registry is excluded: pods should report the digest that it has.
    async fn pushed_image(&self, digest: &str, manifest: &Manifest) -> Result<Option<Image>> {
        if self.copy.is_some() || self.options.registries.is_cluster() {
            return Ok(None);
        }
        let (name, digest, id) = (self.reference.to_string(), digest.to_owned(), manifest.config.digest.clone());
        self.with_store(move |store| {
            let is_pushed = |target: &Target| {
                target.origin == Origin::Imported && target.config == id && target.remote.as_ref() == Some(&digest)
            };
            let is_complete = |target: &Target| store.catalog.details_of(&target.manifest).is_ok();
            store
                .references
                .get(&name)
                .filter(is_pushed)
                .filter(is_complete)
                .map(|target| store.catalog.describe(&target))
                .transpose()
        })
        .await
    }

    async fn resolve(&self) -> Result<Resolved> {
        if let Some(Offer { digest, .. }) = &self.copy {
            return Ok(Resolved { digest: digest.clone(), content: None });
        }
        let mut endpoints = Failover::new(&self.clients);
        loop {
            let client =
                endpoints.next().await.map_err(|why| self.error(format!("failed to resolve reference: {why}")))?;
            match client.resolve(self.reference.version()).await {
                Ok(resolved) => {
                    endpoints.log_skipped();
                    tracing::debug!(endpoint = %client, digest = resolved.digest, "resolved name");
                    return Ok(resolved);
                }
                Err(failure) => endpoints.failed(failure),
            }
        }
    }

    async fn load(&self, request: DocumentRequest, root: &Resolved) -> Result<Vec<u8>> {
        let digest = match request {
            DocumentRequest::Manifest(digest) => digest,
            DocumentRequest::Config(config) => {
                self.download_config(&config).await?;
                return self.with_store(move |store| store.blobs.read(&config.digest)).await;
            }
        };
        let content = match &root.content {
            Some(content) if digest == root.digest => content.clone(),
            _ => self.manifest(&digest).await?,
        };
        limits::check_manifest(&format!("manifest {digest}"), &content).map(|()| content)
    }

    async fn manifest(&self, digest: &str) -> Result<Vec<u8>> {
        digest_hex(digest)?;
        if let Some(content) = self.stored_document(digest).await?.filter(|_| self.reusable.contains(digest)) {
            return Ok(content);
        }
        let mut endpoints = Failover::new(&self.clients);
        loop {
            let client = endpoints.next().await.map_err(|why| self.error(format!("manifest {digest}: {why}")))?;
            match client.manifest(digest).await {
                Ok(content) => return Ok(content),
                Err(failure) => endpoints.failed(failure),
            }
        }
    }

    async fn stored_document(&self, digest: &str) -> Result<Option<Vec<u8>>> {
        let digest = digest.to_owned();
        self.with_store(move |store| Ok(store.blobs.read_or_evict(&digest))).await
    }

    /// Downloads the missing blobs, and unpacks the layers meanwhile. Returns the directories that it created.
    async fn fetch_all(&self, manifest: &Manifest) -> Result<BTreeSet<PathBuf>> {
        self.stored_document(&manifest.config.digest).await?;
        for blob in manifest.blobs() {
            if !self.store.blobs.path(&blob.digest)?.exists() {
                self.report(blob, 0);
            } else if blob.digest != manifest.config.digest {
                (self.options.progress)(Progress::Exists { digest: &blob.digest });
            }
        }
        // The layers are downloaded even if this fails, for the next attempt.
        let config = self.download_config(&manifest.config).await;
        let has_config = config.is_ok();
        if has_config {
            self.check_config(&manifest.config).await?;
        }
        let pipeline = Pipeline::new(&self.store.layers, manifest);
        let downloads = async {
            let download = |index| self.download(&manifest.layers[index], Some(pipeline.feed(index)));
            let downloads = stream::iter(0..manifest.layers.len()).map(download);
            let result = downloads.buffer_unordered(MAX_PARALLEL_DOWNLOADS).try_collect::<()>().await.and(config);
            match result {
                Ok(()) => (self.options.progress)(Progress::Unpacking),
                Err(_) => pipeline.abort(),
            }
            result
        };
        let unpack = async { if has_config { pipeline.unpack(self.options.progress).await } else { BTreeSet::new() } };
        match futures::join!(downloads, unpack) {
            (Ok(()), directories) => Ok(directories),
            (Err(error), directories) => {
                self.with_store(move |store| store.collector.discard(directories)).await.and(Err(error))
            }
        }
    }

    /// Verifies the layers, and discards an invalid image. Returns false if a blob was removed meanwhile.
    async fn verify(&self, manifest: &Manifest, mut unpacked: BTreeSet<PathBuf>) -> Result<bool> {
        let manifest = manifest.clone();
        self.with_store(move |store| match store.provenance().verify_layers(&manifest, &unpacked) {
            Ok(()) => Ok(true),
            Err(Error::Io { source, .. }) if source.kind() == std::io::ErrorKind::NotFound => Ok(false),
            Err(error) => {
                unpacked.extend(manifest.blobs().filter_map(|blob| store.blobs.path(&blob.digest).ok()));
                store.collector.discard_leftovers(unpacked);
                Err(error)
            }
        })
        .await
    }

    async fn download_config(&self, config: &Descriptor) -> Result<()> {
        if self.copy.is_none() {
            limits::check_size(&format!("image config {}", config.digest), config.size)?;
        }
        self.download(config, None).await
    }

    /// Discards a config that exceeds a limit. An image that root has imported on another node is exempt.
    async fn check_config(&self, config: &Descriptor) -> Result<()> {
        if self.copy.is_some() || self.reusable.contains(&config.digest) {
            return Ok(());
        }
        let digest = config.digest.clone();
        self.with_store(move |store| {
            let check = |content: &[u8]| limits::check_config(&format!("image config {digest}"), content);
            let path = store.blobs.path(&digest)?;
            store.blobs.parse(&digest, check).inspect_err(|_| store.collector.discard_leftovers([path].into()))
        })
        .await
    }

    async fn download(&self, blob: &Descriptor, feed: Option<&Feed>) -> Result<()> {
        // By registry, so that a slow one does not hold up the pulls from others.
        let registry = self.reference.registry();
        let _guard = self.store.downloads.lock(&format!("{registry} {}", blob.digest)).await;
        let path = self.store.blobs.path(&blob.digest)?;
        let is_cluster = self.options.registries.is_cluster();
        if path.exists() && self.may_reuse(blob).await {
            tracing::debug!(digest = blob.digest, "reusing stored blob");
            feed.inspect(|feed| feed.complete(&path));
            return Ok(());
        }
        let urls = blob.urls.iter().filter(|_| self.copy.is_none() && !is_cluster).take(MAX_EXTERNAL_URLS);
        let external: Vec<_> = urls.filter_map(|url| Client::external(url, self.options.stall_timeout)).collect();
        let mut endpoints = Failover::new(self.clients.iter().chain(&external));
        let temporary = self.store.scratch.temp_path();
        let mut download = Download::new(&self.store.layers.space, blob, temporary.create()?);
        loop {
            let client = endpoints.next().await.map_err(|why| self.error(format!("blob {}: {why}", blob.digest)))?;
            let progress = |received| {
                feed.inspect(|feed| feed.grow(temporary.path(), received));
                self.report(blob, received);
            };
            match download.attempt(client, progress).await {
                Ok(()) => {
                    self.store.blobs.commit(&temporary, &blob.digest)?;
                    tracing::debug!(digest = blob.digest, bytes = blob.size, "downloaded blob");
                    let is_private = self.options.login.is_some() || is_cluster || self.is_shared;
                    let private = is_private.then(|| BlobSource::Registry(registry.to_owned()));
                    self.store.provenance().record_source(&blob.digest, &private.unwrap_or(BlobSource::Public));
                    feed.inspect(|feed| feed.complete(&path));
                    return Ok(());
                }
                Err(DownloadError::Remote(failure)) => endpoints.failed(failure),
                Err(DownloadError::Disk(error)) => return Err(Error::io("write", temporary.path())(error)),
            }
        }
    }

    /// Whether this pull could download a stored blob anyway.
    async fn may_reuse(&self, blob: &Descriptor) -> bool {
        // The cluster's registry accepts only manifests whose blobs were uploaded, except for layers with URLs.
        if self.options.registries.is_cluster() {
            return blob.urls.is_empty();
        }
        if self.reusable.contains(&blob.digest) {
            return true;
        }
        match self.store.provenance().source_of(&blob.digest).filter(|_| self.copy.is_none()) {
            Some(BlobSource::Public) => true,
            // Any other registry could claim to have it.
            Some(BlobSource::Registry(registry)) if registry == self.reference.registry() => {
                let Some(client) = self.clients.iter().find(|client| client.has_worked()) else { return false };
                Box::pin(client.confirms_blob(&blob.digest)).await
            }
            _ => false,
        }
    }

    fn report(&self, blob: &Descriptor, received: u64) {
        (self.options.progress)(Progress::Downloading { digest: &blob.digest, received, size: blob.size });
    }

    /// Runs blocking work on the image store.
    async fn with_store<T: Send + 'static>(
        &self,
        work: impl FnOnce(ImageStore) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let store = self.store.clone();
        corten_base::blocking(move || work(store)).await.map_err(|error| self.error(error.to_string()))?
    }

    fn error(&self, why: String) -> Error {
        Error::Pull { reference: self.reference.to_string(), why: self.options.registries.explain(why) }
    }
}
