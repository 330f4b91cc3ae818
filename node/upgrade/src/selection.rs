//! `selection.json`, which says what becomes of the staged binary.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::{fs, io};

use corten_release::Content;
use serde::{Deserialize, Serialize};

const FORMAT: u32 = 1;

/// The staged release. The previous binary and the new one both read it, so fields are only added.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Selection {
    format: u32,
    /// The installed binary at the time of staging. Whoever replaces that ends the selection.
    installed: Stamp,
    /// The staged binary.
    pub binary: Content,
    /// The cluster version that a server must not exceed while it can return to the installed binary.
    pub cluster_version: u32,
    /// The number of trials that ended without a result, as in a power failure.
    pub interruptions: u32,
    /// The reasons of the problems that the node had before, which do not fail a trial.
    pub known_problems: Vec<String>,
    /// Its phase.
    pub phase: Phase,
}

/// The phase of a [`Selection`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Phase {
    /// The binary is verified, and unused.
    Staged,
    /// The next restart tries it.
    TrialRequested,
    /// A trial is running, or was interrupted.
    TrialStarted,
    /// The installed binary executes it in its place.
    Selected,
    /// Its trial failed, with this cause.
    Failed(String),
}

/// Identifies a file without reading it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Stamp {
    size: u64,
    modified: (i64, i64),
}

impl Stamp {
    fn of(path: &Path) -> io::Result<Self> {
        fs::metadata(path).map(|file| Self { size: file.len(), modified: (file.mtime(), file.mtime_nsec()) })
    }
}

impl Selection {
    pub(crate) fn new(installed: &Path, binary: Content, cluster_version: u32) -> io::Result<Self> {
        Ok(Self {
            format: FORMAT,
            installed: Stamp::of(installed)?,
            binary,
            cluster_version,
            interruptions: 0,
            known_problems: Vec::new(),
            phase: Phase::Staged,
        })
    }

    /// Returns `None` for a file that is damaged, of another format, or from before `installed` was replaced.
    pub(crate) fn parse(json: &[u8], installed: &Path) -> Option<Self> {
        let selection: Self = serde_json::from_slice(json).ok()?;
        (selection.format == FORMAT && selection.installed == Stamp::of(installed).ok()?).then_some(selection)
    }
}
