//! A machine's revocation list: follows the servers, saves it, and replaces a server's own revoked certificates.
//!
//! The file outlives a restore of the store, and covers a start without a connection to the servers.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use corten_admin_api::routes::REVOCATIONS;
use corten_apiserver::Server;
use corten_base::{Backoff, Tasks, blocking};
use corten_config::{files, formats};
use corten_pki::Pki;
use corten_revocation::certificate::{self, Holder};
use corten_revocation::{List, Revocations};
use corten_store::Store;
use futures::FutureExt;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::ControlPlaneConfig;
use crate::config::SERVER_RECORDS;
use crate::json_lines::next_line;
use crate::records::below;

/// The name of the list in the PKI directory.
pub const REVOCATIONS_FILE: &str = "revocations.json";
const VERSION: u32 = 1;
const RECONNECT: Backoff = Backoff::new(Duration::from_millis(100), 2, Duration::from_secs(1));
const SAVE_RETRY_DELAY: Duration = Duration::from_secs(10);

#[derive(Serialize, Deserialize)]
struct Saved {
    version: u32,
    revocations: List,
}

type AfterChange = Arc<dyn Fn() -> anyhow::Result<()> + Send + Sync>;

/// Returns the list of a worker.
pub fn worker_revocations(pki_dir: &Path, tasks: &Tasks) -> anyhow::Result<Arc<Revocations>> {
    let list = Arc::<Revocations>::default();
    let path = pki_dir.join(REVOCATIONS_FILE);
    match load(&path) {
        Err(error) if error.is::<serde_json::Error>() => {
            tracing::warn!(%error, path = %path.display(), "the revocation list is damaged; will get it from a server");
        }
        result => list.merge(result.with_context(|| format!("cannot read {}", path.display()))?),
    }
    persist(&list, path, Arc::new(|| Ok(())), tasks);
    Ok(list)
}

/// Serves users and revocation. It extends `save_credentials`, because a renewed certificate has no generation.
pub(crate) fn start(
    server: &Arc<Server>,
    config: &mut ControlPlaneConfig,
    pki: &Arc<Pki>,
    tasks: &Tasks,
) -> anyhow::Result<()> {
    let list = Arc::clone(server.revocations());
    let clock = config.clock.clone();
    let random = config.random.clone();
    let save = Arc::clone(&config.save_credentials);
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
    config.save_credentials = Arc::new(move |pki| shared(pki, true));
    let own = Arc::clone(pki);
    let after_change = Arc::new(move || refresh(&own, false).context("cannot replace admin.conf"));
    let path = config.paths().pki_dir().join(REVOCATIONS_FILE);
    // After a restore, the file may be the only record of a revocation.
    let unusable = || format!("cannot read {}; copy it from another node, or delete it", path.display());
    server.revocations().merge(load(&path).with_context(unusable)?);
    persist(server.revocations(), path, after_change, tasks);
    server.serve_access(pki, |snapshot| below(snapshot, SERVER_RECORDS).map(|(name, _)| name.to_owned()).collect());
    Ok(())
}

/// Returns the serial number for an approved certificate request.
pub(crate) fn serial(store: &Store, request: &[u8], random: [u8; 16]) -> [u8; 16] {
    let name = certificate::requested_user(request);
    let revocation = name.and_then(|name| corten_apiserver::stored_revocation(&store.snapshot(), &name));
    revocation.map_or(random, |revocation| certificate::serial(revocation.generation, random))
}

/// Follows the servers' list. On a server, this matters while its node uses the other servers.
pub(crate) fn follow(list: Arc<Revocations>, client: kube::Client, tasks: &Tasks) {
    let follow = async move {
        let mut backoff = RECONNECT;
        loop {
            if let Err(error) = read(&list, &client, &mut backoff).await {
                tracing::debug!(error = format!("{error:#}"), "cannot follow the revocation list");
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    };
    tasks.spawn("revocations", tasks.cancelled().run_until_cancelled_owned(follow.boxed()).map(|_: Option<()>| ()));
}

async fn read(list: &Revocations, client: &kube::Client, backoff: &mut Backoff) -> anyhow::Result<()> {
    let mut body = Box::pin(client.request_stream(http::Request::get(REVOCATIONS.path()).body(Vec::new())?).await?);
    loop {
        list.merge(next_line(&mut body).await?);
        backoff.reset();
    }
}

/// Saves each change.
fn persist(list: &Arc<Revocations>, path: PathBuf, after_change: AfterChange, tasks: &Tasks) {
    let task = save_changes(Arc::clone(list), path, after_change);
    tasks.spawn("revocation-file", tasks.cancelled().run_until_cancelled_owned(task).map(drop));
}

fn load(path: &Path) -> anyhow::Result<List> {
    if !path.try_exists()? {
        return Ok(List::new());
    }
    let bytes = std::fs::read(path)?;
    formats::check_json(path, &bytes, VERSION)?;
    Ok(serde_json::from_slice::<Saved>(&bytes)?.revocations)
}

async fn save_changes(list: Arc<Revocations>, path: PathBuf, after_change: AfterChange) {
    let mut changes = list.subscribe();
    loop {
        let version = *changes.borrow_and_update();
        let saved = Saved { version: VERSION, revocations: list.list() };
        if !saved.revocations.is_empty() {
            let path = path.clone();
            let after_change = Arc::clone(&after_change);
            let result =
                blocking(move || after_change().and(files::update(&path, &serde_json::to_vec(&saved)?, 0o600))).await;
            let error = result.map_err(anyhow::Error::from).flatten().err().map(|error| format!("{error:#}"));
            list.report_saved(version, error.clone());
            if let Some(error) = error {
                tracing::warn!(error, "cannot save a revocation; will retry");
                let _ = tokio::time::timeout(SAVE_RETRY_DELAY, changes.changed()).await;
                continue;
            }
        }
        // `list` holds the sender.
        let _ = changes.changed().await;
    }
}
