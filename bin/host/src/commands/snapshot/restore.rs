//! `corten snapshot restore`.

use anyhow::Context;
use corten_backup::Destination;
use corten_base::Clock;
use corten_config::options::BackupConfig;
use corten_store::{Backup, offline};

use super::server_dir::ServerDir;
use crate::cluster_files;
use crate::instance::DataLock;
use crate::other_servers::{self, Survey};

/// `has_key_option` is whether the user passed `--encryption-key-file`.
pub(super) fn run(server: &ServerDir, config: &BackupConfig, has_key_option: bool, force: bool) -> anyhow::Result<()> {
    let file = &config.schedule.location;
    let (directory, name) = file.split()?;
    let source = Destination::open(&directory, &config.schedule.s3)?;
    let refused = || format!("cannot restore {file}");
    let mut backup = Backup::read(&mut source.read(&name)?, config.passphrase()?.as_deref()).with_context(refused)?;
    let _lock = lock(server, &backup, force).with_context(refused)?;
    install(server, &mut backup).with_context(refused)?;
    if config.passphrase_file.is_some() && !backup.has_passphrase {
        say!("The passphrase was not used: this snapshot has none, so anyone with access could read or change it.");
    }
    say!("A snapshot has no volume data, images or registry content. Those on this machine are unchanged.");
    print_next_steps(server, has_key_option);
    Ok(())
}

/// Checks that the snapshot may replace this server's data, and keeps the server from starting.
pub(in crate::commands) fn lock(server: &ServerDir, backup: &Backup, force: bool) -> anyhow::Result<DataLock> {
    let data_dir = &server.settings.paths.data_dir;
    // Before the lock, which creates the directory, and again under it.
    cluster_files::check(data_dir, &backup.files)?;
    let lock = DataLock::acquire(&server.settings)?;
    cluster_files::check(data_dir, &backup.files)?;
    if !force && !server.uses_etcd() {
        let advice = "To roll the cluster back, first run `corten down` there. If only this server is damaged or lost, run \
                      `corten join --server` instead";
        Survey::take(&server.settings, &server.store)?.require_no_quorum(advice)?;
        other_servers::require_no_vacancy(backup, data_dir, advice)?;
    }
    Ok(lock)
}

/// Replaces the store and the cluster's files.
pub(in crate::commands) fn install(server: &ServerDir, backup: &mut Backup) -> anyhow::Result<()> {
    let data_dir = &server.settings.paths.data_dir;
    corten_roles::reset_alerts(backup);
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
    describe_revocations(server);
    warn_of_alert_targets(backup)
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

/// A trial cannot be told from a recovery, which needs its alerts. The URLs are credentials, and are not printed.
fn warn_of_alert_targets(backup: &Backup) -> anyhow::Result<()> {
    let Some(options) = cluster_files::cluster_options(&backup.files)? else { return Ok(()) };
    for (option, effect) in [
        ("alert-url", "Alerts go to the original's targets"),
        ("alert-heartbeat-url", "The heartbeat goes to the original's URL, and would hide its failure"),
    ] {
        if options.value(option).is_some() {
            say!("{effect}. If this is a trial, run `corten config unset {option}` after the start.");
        }
    }
    Ok(())
}

pub(in crate::commands) fn print_next_steps(server: &ServerDir, has_key_option: bool) {
    say!("If the cluster had other servers, keep them stopped until this one runs.");
    say!("Then run `corten join --server` on each of them, which keeps their volumes and images.");
    if server.uses_etcd() {
        say!("Delete the cluster's keys from etcd: the next start imports the restored data into an empty etcd.");
    }
    if has_key_option {
        say!("Start the server with `corten up --encryption-key-file {}`.", server.store.key_file.display());
    } else {
        say!("Start the server with `corten up`.");
    }
}
