//! Replaces a stopped server's store with a snapshot, which may be from a backup.

use anyhow::{Context, anyhow};
use corten_admin_api::config::Value as OptionValue;
use corten_base::Clock;
use corten_cli::printable;
use corten_cluster_backup::{Edit, Rollback};
use corten_config::cluster::{CACHE_FILE, CONFIG_MAP, Cache, Document, NAMESPACE, Source};
use corten_config::options;
use corten_store::{Backup, offline};

use super::server_dir::ServerDir;
use crate::instance::DataLock;
use crate::other_servers::{Original, Survey};
use crate::{address, cluster_files};

const PASSIVE: &str = "passive";

/// The flags that decide whether a restored cluster replaces its original.
#[derive(clap::Args)]
pub(in crate::commands) struct Intent {
    /// Replace the original although its other servers still have a quorum; their data is abandoned
    #[arg(long)]
    pub(in crate::commands) force: bool,
    /// Make a passive copy, which takes no addresses or workers from the original, and sends no alerts or backups
    #[arg(long, conflicts_with = "force")]
    pub(in crate::commands) trial: bool,
}

/// A restore that has changed nothing yet. The server cannot start while it exists.
pub(in crate::commands) struct Replacement<'a> {
    server: &'a ServerDir,
    rollback: Rollback,
    is_passive: bool,
    _lock: DataLock,
}

impl<'a> Replacement<'a> {
    /// Checks that the snapshot may replace this server's data, and prints what that would turn off.
    pub(in crate::commands) fn prepare(
        server: &'a ServerDir,
        backup: &Backup,
        intent: &Intent,
    ) -> anyhow::Result<Self> {
        let data_dir = &server.settings.paths.data_dir;
        // Before the lock, which creates the directory, and again under it.
        cluster_files::check(data_dir, &backup.files)?;
        let _lock = DataLock::acquire(&server.settings)?;
        cluster_files::check(data_dir, &backup.files)?;
        let options = cluster_files::cluster_options(&backup.files)?;
        let was_passive = options.as_ref().and_then(|it| it.value(PASSIVE)) == Some(&OptionValue::Text("true".into()));
        let finds_original = !intent.force && finds_original(server, backup, intent)?;

        let now = Clock::system().now();
        let has_store = !server.uses_etcd() && offline::exists(&server.store);
        let replaced = has_store.then(|| offline::backup(&server.store, now).ok()).flatten();
        let rollback = Rollback::new(backup, replaced.as_ref().map(|(store, _)| store), now);
        let changed = server.cache.document.iter().zip(&options).flat_map(|(now, then)| changed_options(now, then));
        changed.chain(rollback.warnings(backup)).for_each(|warning| eprintln!("warning: {}", printable(&warning)));
        Ok(Self { server, rollback, is_passive: intent.trial || was_passive || finds_original, _lock })
    }

    /// Replaces the store and the cluster's files, after applying `edits` to the snapshot.
    pub(in crate::commands) fn install(&self, backup: &mut Backup, edits: Vec<Edit>) -> anyhow::Result<()> {
        let Self { server, .. } = self;
        let data_dir = &server.settings.paths.data_dir;
        apply(backup, edits)?;
        let (edits, notes) = self.rollback.edits(backup);
        apply(backup, edits)?;
        corten_alerts::reset(backup);
        corten_health::reset(backup);
        if self.is_passive {
            let saved = Some(server.settings.node.name.clone()).filter(|name| !name.is_empty());
            let given = cluster_files::options(&backup.files)?.first("node-name").map(str::to_owned);
            apply(backup, Rollback::isolate(backup, &saved.or(given).unwrap_or_else(address::node_name)))?;
            make_passive(backup)?;
        }
        let replaced = offline::restore(&server.store, backup, Clock::system().now())?;
        cluster_files::install(data_dir, &backup.files).context("the restore is incomplete: run this command again")?;
        let (objects, created) = (backup.keys(), backup.created);
        if cluster_files::has_later_keys(&server.settings.paths.pki_dir(), &backup.files)? {
            say!("Restored {objects} objects, as of {created:.0}, to {}.", data_dir.display());
            say!("The CA has been rotated since. This server keeps its current CA and keys.");
        } else {
            say!("Restored {objects} objects, the CA and the keys, as of {created:.0}, to {}.", data_dir.display());
        }
        if let Some(archive) = replaced.archive {
            say!("The previous store is in {}; delete it when you no longer need it.", archive.display());
        }
        notes.iter().for_each(|note| say!("{}", printable(note)));
        describe_revocations(server);
        Ok(())
    }

    /// `has_key_option` is whether the user passed `--encryption-key-file`.
    pub(in crate::commands) fn print_next_steps(&self, has_key_option: bool) {
        if self.is_passive {
            say!(
                "This is a passive copy. Its applications run, but it announces no pool address, takes no workers, and sends"
            );
            say!(
                "no alerts, ACME requests, snapshots or backups. `corten config unset passive` makes it replace the original."
            );
        } else {
            say!("If the cluster had other servers, keep them stopped until this one runs.");
            say!("Then run `corten join --server` on each of them, which keeps their volumes and images.");
        }
        if self.server.uses_etcd() {
            say!("Delete the cluster's keys from etcd: the next start imports the restored data into an empty etcd.");
        }
        if has_key_option {
            say!("Start the server with `corten up --encryption-key-file {}`.", self.server.store.key_file.display());
        } else {
            say!("Start the server with `corten up`.");
        }
    }
}

/// Whether the snapshot's cluster runs elsewhere. Fails if this machine is one of its servers.
fn finds_original(server: &ServerDir, backup: &Backup, intent: &Intent) -> anyhow::Result<bool> {
    let original = Original::find(backup, &server.settings.paths.data_dir)?;
    if !server.uses_etcd() {
        let advice = "To roll the cluster back, first run `corten down` there. If only this server is damaged or lost, run \
                      `corten join --server` instead";
        Survey::take(&server.settings, &server.store)?.require_no_quorum(advice)?;
        original.require_no_vacancy(advice)?;
    }
    let url = original.alive_at();
    if let Some(url) = url.filter(|_| !intent.trial) {
        eprintln!("warning: the original cluster still runs at {url}, so this one will be a passive copy");
    }
    Ok(url.is_some())
}

/// Describes the cluster options that return to another value. Any of them may protect something.
fn changed_options(now: &Document, then: &Document) -> Vec<String> {
    let describe = |option: &options::Declaration| {
        let name = option.name();
        let [now, then] = [now, then].map(|document| document.entries.get(name).and_then(|entry| entry.text()));
        let [now, then] = [now, then].map(|text| text.or(option.default_value()).filter(|text| !text.is_empty()));
        let is_hidden = option.is_cluster_file() || option.policy.is_secret;
        match (now, then) {
            _ if now == then || name == PASSIVE => None,
            (_, None) => Some(format!("the restore unsets the option {name}")),
            (Some(now), Some(then)) if !is_hidden => {
                Some(format!("the restore changes {name} from {now} back to {then}"))
            }
            _ => Some(format!("the restore brings back an earlier value of the option {name}")),
        }
    };
    options::all().filter_map(describe).collect()
}

/// Sets the option in the store, and in the cache with which the server starts.
fn make_passive(backup: &mut Backup) -> anyhow::Result<()> {
    let key = format!("/registry/configmaps/{NAMESPACE}/{CONFIG_MAP}");
    let object = backup.values().find(|(found, _)| **found == key).map(|(_, value)| serde_json::from_slice(value));
    let (Some(mut document), Some(mut object)): (_, Option<serde_json::Value>) =
        (cluster_files::cluster_options(&backup.files)?, object.transpose()?)
    else {
        // The snapshot is from before cluster options were stored.
        return cluster_files::set_option(&mut backup.files, PASSIVE, "true");
    };
    document.apply(&[(PASSIVE.to_owned(), Some(OptionValue::Text("true".to_owned())))].into(), &Source::Edit);
    backup.files.insert(CACHE_FILE.to_owned(), Cache::of(Some(document)).encode().into());
    object["data"][PASSIVE] = "true".into();
    apply(backup, vec![(key.into(), Some(object))])
}

fn apply(backup: &mut Backup, edits: Vec<Edit>) -> anyhow::Result<()> {
    for (key, object) in edits {
        match object
            .as_ref()
            .map(corten_apiserver::encode_stored)
            .transpose()
            .map_err(|status| anyhow!(status.message))?
        {
            Some((value, stamp)) => backup.put(&key, value, stamp),
            None => backup.delete(&key),
        }
    }
    Ok(())
}

fn describe_revocations(server: &ServerDir) {
    let path = server.settings.paths.pki_dir().join(corten_roles::REVOCATIONS_FILE);
    if path.exists() {
        say!("The revocations that this machine knows stay in effect; `corten user list` shows them.");
    } else {
        say!("Users and nodes that were revoked after that time have access again, unless you first copy");
        say!("{} from another node.", path.display());
    }
}
