//! Operations on the directory of a store that is not open. All of them block.

use std::net::SocketAddr;
use std::path::PathBuf;

use corten_base::Timestamp;

use crate::backup::Backup;
use crate::disk::directory::{self, Format};
use crate::disk::manifest::{Identity, Manifest};
use crate::disk::recovery::Scan;
use crate::disk::{self, Disk, SIZES};
use crate::error::{Damage, OpenError};
use crate::history::Retention;
use crate::keyring::Keyring;
use crate::machine::StateMachine;
use crate::members::Peer;
use crate::model::{Directory, Revision};

/// The result of verifying a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// The last revision that can be read.
    pub revision: Revision,
    /// Number of keys at that revision.
    pub keys: usize,
    /// The Raft term and index of the last entry. Of two members, the one with the greater pair is more current.
    pub last_entry: (u64, u64),
    /// Whether the store has other members.
    pub has_peers: bool,
    /// The ID of this member.
    pub member: u64,
    /// The other members, as far as the readable data names them.
    pub peers: Vec<Peer>,
    /// See [`Store::epoch`](crate::Store::epoch).
    pub epoch: u64,
    /// The damage at which the data ends. Later writes are lost.
    pub damage: Option<Damage>,
    /// Damage that loses nothing.
    pub redundant: Vec<Damage>,
}

/// The result of replacing a store's data.
#[derive(Clone, Debug)]
pub struct Replaced {
    /// The new revision.
    pub revision: Revision,
    /// The directory that has the old files, if there were any.
    pub archive: Option<PathBuf>,
}

/// Whether the directory holds a store, intact or not.
#[must_use]
pub fn exists(directory: &Directory) -> bool {
    !matches!(directory::format(&directory.path), Ok(Format::Empty))
}

/// Whether the store was replicated when it last ran. Reads only the manifest.
#[must_use]
pub fn has_peers(directory: &Directory) -> bool {
    Manifest::read(&directory.path).is_ok_and(|(manifest, _)| manifest.is_replicated)
}

/// Checks every file. Changes nothing, and also works while the store is open.
pub fn verify(directory: &Directory) -> Result<Report, OpenError> {
    match read(directory) {
        Ok((_, report)) if report.damage.is_none() && report.redundant.is_empty() => Ok(report),
        // A concurrent write or checkpoint can look like damage, but only real damage is found twice.
        _ => read(directory).map(|(_, report)| report),
    }
}

/// Makes a damaged store usable. Returns the state before, and the replacement if writes were lost.
pub fn repair(directory: &Directory, now: Timestamp) -> Result<(Report, Option<Replaced>), OpenError> {
    let lock = directory::lock(&directory.path)?;
    let (scan, report) = read(directory)?;
    match &report.damage {
        None if report.redundant.is_empty() => Ok((report, None)),
        None => {
            drop((scan, lock));
            Disk::open(directory, Retention::default(), SIZES)?.0.close();
            Ok((report, None))
        }
        Some(damage) if report.has_peers => Err(OpenError::Refused(format!(
            "{damage}. The other servers have the data: run `corten join --server` here, which keeps the volumes. If all \
             of them are lost, run `corten member recover` here"
        ))),
        Some(_) => replace(directory, &scan.state.machine, now).map(|replaced| (report, Some(replaced))),
    }
}

/// Makes this member the only one of a new cluster, with all the readable entries in its log. Also returns the
/// state before.
pub fn recover(directory: &Directory, now: Timestamp) -> Result<(Report, Replaced), OpenError> {
    let _lock = directory::lock(&directory.path)?;
    let (scan, report) = read(directory)?;
    let refuse = |why: &str| Err(OpenError::Refused(why.to_owned()));
    match (report.has_peers, scan.last_index()) {
        (false, _) => refuse("this server is the only member already: start it with `corten up`"),
        (true, 0) => {
            refuse("this server never received the cluster's data: recover another one, or restore a snapshot")
        }
        (true, _) => replace(directory, &scan.state.machine, now).map(|replaced| (report, replaced)),
    }
}

/// Reads the state for a backup. Also returns whether it is current, which is unknown if there are other members.
pub fn backup(directory: &Directory, now: Timestamp) -> Result<(Backup, bool), OpenError> {
    let _lock = directory::lock(&directory.path)?;
    let (scan, report) = read(directory)?;
    match report.damage {
        Some(damage) => Err(OpenError::Corrupt(damage)),
        None if report.has_peers && scan.last_index() == 0 => {
            Err(OpenError::Refused("this server never received the cluster's data: use another one".to_owned()))
        }
        None => Ok((Backup::new(scan.state.machine, now), !report.has_peers)),
    }
}

/// Makes the directory the only member of a new cluster with the data of a backup.
pub fn restore(directory: &Directory, backup: &Backup, now: Timestamp) -> Result<Replaced, OpenError> {
    let _lock = directory::lock(&directory.path)?;
    // Clients have seen the revision of the current data, which may itself come from a restore.
    let current = match read(directory) {
        Err(newer @ OpenError::Version { .. }) => return Err(newer),
        result => result.map_or(0, |(_, report)| report.revision),
    };
    let machine = StateMachine { revision: backup.machine.revision.max(current), ..backup.machine.clone() };
    replace(directory, &machine, now)
}

/// Empties the directory, so that it can join a cluster. Returns the subdirectory that has the old files, if any.
pub fn set_aside(directory: &Directory, now: Timestamp) -> Result<Option<PathBuf>, OpenError> {
    let _lock = directory::lock(&directory.path)?;
    let is_empty = directory::format(&directory.path)? == Format::Empty;
    usable_keyring(directory)?;
    let archive = (!is_empty).then(|| directory::archive(&directory.path, now)).transpose()?;
    directory::clear(&directory.path).map(|()| archive)
}

/// Sets addresses at which this member looks for the others, in addition to those in its data.
pub fn set_seeds(directory: &Directory, seeds: Vec<SocketAddr>) -> Result<(), OpenError> {
    let dir = &directory.path;
    let _lock = directory::lock(dir)?;
    let (mut manifest, _) = Manifest::read(dir)?;
    manifest.update(dir, |manifest| manifest.identity.seeds = seeds).map_err(OpenError::io("update the store in", dir))
}

/// Reads everything. An entry that is not known to be committed may have been acknowledged, so all are applied.
pub(crate) fn read(directory: &Directory) -> Result<(Scan, Report), OpenError> {
    let mut scan = disk::scan(directory, &Keyring::load(&directory.key_file)?, Retention::default())?;
    scan.commit(u64::MAX);
    let member = scan.manifest.identity.member;
    let peers = scan.membership().members.iter().filter(|(id, _)| **id != member);
    let report = Report {
        member,
        peers: peers.map(|(_, peer)| peer.clone()).collect(),
        epoch: scan.state.machine.epoch(),
        revision: scan.state.machine.revision,
        keys: scan.state.machine.objects().count(),
        last_entry: (scan.state.machine.applied.term, scan.state.machine.applied.index),
        has_peers: !scan.is_standalone(),
        damage: scan.damage.clone(),
        redundant: scan.redundant.clone(),
    };
    Ok((scan, report))
}

fn replace(directory: &Directory, machine: &StateMachine, now: Timestamp) -> Result<Replaced, OpenError> {
    let keyring = usable_keyring(directory)?;
    let archive = exists(directory).then(|| directory::archive(&directory.path, now)).transpose()?;
    let machine = machine.restarted(now.as_microsecond());
    directory::rewrite(&directory.path, &keyring, &machine, Identity::generate(), SIZES.segment)?;
    Ok(Replaced { revision: machine.revision, archive })
}

/// Loads the keys for new data. A damaged key file is moved away.
fn usable_keyring(directory: &Directory) -> Result<Keyring, OpenError> {
    match Keyring::load(&directory.key_file) {
        // A file elsewhere was named by the user, and may be something else.
        Err(OpenError::Key { key_file, .. }) if key_file.parent() == directory.path.parent() => {
            let aside = key_file.with_extension("damaged");
            std::fs::rename(&key_file, &aside).map_err(OpenError::io("move a damaged key file to", aside))?;
            Keyring::load(&key_file)
        }
        keyring => keyring,
    }
}
