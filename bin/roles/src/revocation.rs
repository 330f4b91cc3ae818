//! A machine's revocation list: follows the servers, saves it, and replaces a server's own revoked certificates.
//!
//! The file outlives a restore of the store, and covers a start without a connection to the servers.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context;
use corten_admin_api::routes::REVOCATIONS;
use corten_base::{Random, Tasks, blocking};
use corten_client::Feed;
use corten_config::{files, formats};
use corten_jobs::{Job, Jobs, Next, RunsOn, async_trait};
use corten_pki::Pki;
use corten_revocation::certificate::{self, Holder};
use corten_revocation::{List, Revocations, Version};
use corten_server::{SERVERS, ServerContext};
use corten_store::Store;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

/// The name of the list in the PKI directory.
pub const REVOCATIONS_FILE: &str = "revocations.json";
const VERSION: u32 = 1;

#[derive(Serialize, Deserialize)]
struct Saved {
    version: u32,
    revocations: List,
}

/// Saves the administrator's credentials.
pub type SaveCredentials = Arc<dyn Fn(&Pki) -> anyhow::Result<()> + Send + Sync>;
type AfterChange = Arc<dyn Fn() -> anyhow::Result<()> + Send + Sync>;

/// Returns the list of a worker.
pub fn worker_revocations(pki_dir: &Path, jobs: &Jobs) -> anyhow::Result<Arc<Revocations>> {
    let list = Arc::<Revocations>::default();
    let path = pki_dir.join(REVOCATIONS_FILE);
    match load(&path) {
        Err(error) if error.is::<serde_json::Error>() => {
            tracing::warn!(%error, path = %path.display(), "the revocation list is damaged; will get it from a server");
        }
        result => list.merge(result.with_context(|| format!("cannot read {}", path.display()))?),
    }
    persist(&list, path, Arc::new(|| Ok(())), jobs);
    Ok(list)
}

/// Serves users and revocation. Returns an extension of `save`, because a renewed certificate has no generation.
pub(crate) fn start(cx: &ServerContext, save: SaveCredentials, random: Random) -> anyhow::Result<SaveCredentials> {
    let (server, clock) = (cx.api()?, cx.clock.clone());
    let list = Arc::clone(server.revocations());
    let is_unsaved = Mutex::new(false);
    let refresh = Arc::new(move |pki: &Pki, has_changed: bool| {
        let mut is_unsaved = is_unsaved.lock();
        let serial = |pem: &str| {
            let holder = Holder::from_pem(pem)?;
            let revocation = list.get(&holder.name).filter(|revocation| revocation.covers(holder.generation))?;
            Some(certificate::serial(revocation.generation, random.bytes16()))
        };
        let reissued = pki.reissue_clients(&serial, clock.now());
        *is_unsaved |= has_changed || matches!(reissued, Ok(true));
        if *is_unsaved {
            save(pki)?;
            *is_unsaved = false;
        }
        match reissued {
            // A full disk must not prevent the start.
            Err(error) if has_changed => {
                tracing::warn!(error = corten_base::chain(&error), "cannot replace admin.conf");
            }
            result => {
                result?;
            }
        }
        anyhow::Ok(())
    });
    let shared = Arc::clone(&refresh);
    let own = Arc::clone(&cx.pki);
    let after_change = Arc::new(move || refresh(&own, false).context("cannot replace admin.conf"));
    let path = cx.started().paths().pki_dir().join(REVOCATIONS_FILE);
    // After a restore, the file may be the only record of a revocation.
    let unusable = || format!("cannot read {}; copy it from another node, or delete it", path.display());
    server.revocations().merge(load(&path).with_context(unusable)?);
    persist(server.revocations(), path, after_change, &cx.jobs);
    server.serve_access(&cx.pki, |snapshot| SERVERS.names(snapshot).map(str::to_owned).collect());
    Ok(Arc::new(move |pki| shared(pki, true)))
}

/// Returns the serial number for an approved certificate request.
pub(crate) fn serial(store: &Store, request: &[u8], random: [u8; 16]) -> [u8; 16] {
    let name = certificate::requested_user(request);
    let revocation = name.and_then(|name| corten_apiserver::stored_revocation(&store.snapshot(), &name));
    revocation.map_or(random, |revocation| certificate::serial(revocation.generation, random))
}

/// Follows the servers' list. On a server, this matters while its node uses the other servers.
pub(crate) fn follow(list: Arc<Revocations>, client: kube::Client, tasks: &Tasks) {
    let mut feed = Feed::new(client, &[REVOCATIONS.path()]);
    tasks.spawn_until_stopped("revocations", async move {
        loop {
            if let Ok(received) = feed.next().await {
                list.merge(received);
            }
        }
    });
}

/// Saves each change.
fn persist(list: &Arc<Revocations>, path: PathBuf, after_change: AfterChange, jobs: &Jobs) {
    let file = File { list: Arc::clone(list), changes: list.subscribe(), path, after_change };
    jobs.add("revocation-file", RunsOn::Each, file);
}

fn load(path: &Path) -> anyhow::Result<List> {
    if !path.try_exists()? {
        return Ok(List::new());
    }
    let bytes = std::fs::read(path)?;
    formats::check_json(path, &bytes, VERSION)?;
    Ok(serde_json::from_slice::<Saved>(&bytes)?.revocations)
}

struct File {
    list: Arc<Revocations>,
    changes: watch::Receiver<Version>,
    path: PathBuf,
    after_change: AfterChange,
}

#[async_trait]
impl Job for File {
    async fn pass(&mut self) -> anyhow::Result<Next> {
        let version = *self.changes.borrow_and_update();
        let saved = Saved { version: VERSION, revocations: self.list.list() };
        if !saved.revocations.is_empty() {
            let (path, after_change) = (self.path.clone(), Arc::clone(&self.after_change));
            let save = move || after_change().and(files::update(&path, &serde_json::to_vec(&saved)?, 0o600));
            let result = blocking(save).await.map_err(anyhow::Error::from).flatten();
            self.list.report_saved(version, result.as_ref().err().map(|error| format!("{error:#}")));
            result.context("cannot save a revocation")?;
        }
        Ok(Next::OnChange)
    }

    async fn changed(&mut self) {
        // `list` holds the sender.
        let _ = self.changes.changed().await;
    }
}
