//! A server's data directory, as `corten snapshot` and `corten store` see it: they also work if corten.json is damaged.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use corten_cli::DataDir;
use corten_config::cluster::{Cache, Own};
use corten_config::options::file;
use corten_config::paths::{DATA_DIR, RUN_DIR};
use corten_config::{Configuration, Settings, Values, formats};
use corten_store::{Directory, offline};

use crate::instance::{self, DataLock};
use crate::machine;

#[derive(clap::Args)]
#[group(id = "server")]
pub(in crate::commands) struct ServerArguments {
    #[command(flatten)]
    data: DataDir,
    /// Directory for runtime state [default: the one that the cluster was started with]
    #[arg(long, value_name = "DIR")]
    run_dir: Option<PathBuf>,
    /// File with the keys that encrypt the store [default: the one that the cluster was started with]
    #[arg(long, value_name = "FILE")]
    pub(in crate::commands) encryption_key_file: Option<PathBuf>,
}

pub(in crate::commands) struct ServerDir {
    /// The saved settings, or defaults for this directory.
    pub(in crate::commands) settings: Settings,
    /// The options of `corten up`, as far as they are known.
    pub(in crate::commands) options: Values,
    pub(super) cache: Cache,
    pub(in crate::commands) store: Directory,
    /// `None` if it is unknown; the default may be another cluster's.
    pub(in crate::commands) run_dir: Option<PathBuf>,
}

/// Whether a process runs on a data directory.
pub(in crate::commands) enum State {
    /// Holds the run directory.
    Running(PathBuf),
    Stopped(DataLock),
}

impl ServerArguments {
    /// Loads what is known about the server. Fails on a worker.
    pub(in crate::commands) fn load(&self) -> anyhow::Result<ServerDir> {
        let data_dir = machine::data_dir(&self.data)?;
        formats::check(&data_dir)?;
        let saved = match Settings::load(&data_dir) {
            Err(error) if error.is::<serde_json::Error>() => {
                eprintln!("warning: continuing without the saved options: {error:#}");
                None
            }
            saved => saved?,
        };
        let sources = saved.as_ref().map(|saved| saved.sources.clone()).unwrap_or_default();
        let given = match &saved {
            Some(_) if self.data.config.is_none() => sources.given(),
            _ => file::load(self.data.config.as_deref())?.over(&sources.given()),
        };
        let options = given.over(&sources.inherited);
        let run_dir = (self.run_dir.clone().or_else(|| Some(saved.as_ref()?.paths.run_dir.clone())))
            .or_else(|| options.path("run-dir"))
            .or_else(|| (data_dir == Path::new(DATA_DIR)).then(|| RUN_DIR.into()));
        let settings = saved.unwrap_or_else(|| Settings::with_dirs(&data_dir, Path::new(RUN_DIR)));
        settings.node.require_server()?;
        let mut store = settings.store_directory();
        if let Some(path) = self.encryption_key_file.clone().or_else(|| options.path("encryption-key-file")) {
            store.key_file = std::path::absolute(path).context("cannot resolve --encryption-key-file")?;
        }
        let cache = match Cache::load(&data_dir) {
            Err(error) if error.is::<serde_json::Error>() => {
                eprintln!("warning: continuing without the cluster's options: {error:#}");
                Cache::default()
            }
            cache => cache?,
        };
        let (effective, _) = Configuration::resolve(&settings, &Own::read(&given, &sources.inherited), &cache);
        Ok(ServerDir { options: effective.over(&options), settings, cache, store, run_dir })
    }
}

impl ServerDir {
    /// Finds the running process, or else keeps one from starting.
    pub(in crate::commands) fn state(&self) -> anyhow::Result<State> {
        let data_dir = &self.settings.paths.data_dir;
        ensure!(data_dir.is_dir(), "there is no cluster in {}: pass its --data-dir", data_dir.display());
        match (DataLock::acquire(&self.settings), &self.run_dir) {
            (Ok(lock), _) => Ok(State::Stopped(lock)),
            (Err(_), Some(run_dir)) if instance::find(run_dir)?.is_some() => Ok(State::Running(run_dir.clone())),
            (Err(error), Some(_)) => Err(error),
            (Err(error), None) => Err(error.context("cannot find the cluster's process: pass its --run-dir")),
        }
    }

    pub(in crate::commands) fn uses_etcd(&self) -> bool {
        self.options.first("datastore-endpoint").is_some_and(|endpoint| !endpoint.is_empty())
    }

    /// Fails unless the data is in this directory. `remedy` is for a cluster on external etcd.
    pub(in crate::commands) fn require_store(&self, remedy: &str) -> anyhow::Result<()> {
        ensure!(!self.uses_etcd(), "this cluster's data is in an external etcd: {remedy}");
        ensure!(
            offline::exists(&self.store),
            "there is no store in {}: pass the cluster's --data-dir, or run `corten snapshot restore`",
            self.store.path.display()
        );
        Ok(())
    }
}
