//! Finds the cluster on this machine from the options of a command.

use std::path::PathBuf;

use anyhow::{Context, ensure};
use corten_cli::{ClusterDirs, DataDir, LocalServer, Machine};
use corten_config::Settings;
use corten_config::options::file;
use corten_config::paths::{DATA_DIR, Paths, RUN_DIR};
use corten_dashboard::Application;

use crate::instance;

/// The machine on which the program runs.
pub struct ThisMachine;

impl Machine for ThisMachine {
    fn has_cluster(&self, dirs: &ClusterDirs) -> bool {
        let is_named = dirs.run_dir.is_some() || dirs.data.data_dir.is_some() || dirs.data.config.is_some();
        // Damaged settings must not send root's commands to another cluster.
        let settings = || data_dir(&dirs.data).and_then(|dir| Settings::load(&dir));
        is_named
            || rustix::process::geteuid().is_root() && !matches!(settings(), Ok(None))
            || self.docker_socket(dirs).is_ok_and(|socket| std::os::unix::net::UnixStream::connect(socket).is_ok())
    }

    fn run_dir(&self, dirs: &ClusterDirs) -> anyhow::Result<PathBuf> {
        Ok(directories(dirs)?.1)
    }

    fn docker_socket(&self, dirs: &ClusterDirs) -> anyhow::Result<PathBuf> {
        let (data_dir, run_dir) = directories(dirs)?;
        Ok(Paths::new(&data_dir, &run_dir).docker_socket())
    }

    fn running_server(&self, dirs: &ClusterDirs) -> anyhow::Result<LocalServer> {
        let (settings, run_dir) = server(dirs)?;
        ensure!(instance::find(&run_dir)?.is_some(), "the cluster is not running: start it with `corten up`");
        Ok(LocalServer { url: settings.node.url(), external_url: settings.node.external_url(), run_dir })
    }

    fn missing_dashboard(&self) -> Option<String> {
        match corten_dashboard::EMBEDDED {
            Application::Missing(reason) => Some(reason.to_owned()),
            Application::Built { .. } => None,
        }
    }
}

/// Returns the absolute path of the data directory.
pub(crate) fn data_dir(DataDir { data_dir, config }: &DataDir) -> anyhow::Result<PathBuf> {
    let path = match data_dir {
        Some(path) => path.clone(),
        None => file::data_dir(config.as_deref())?.unwrap_or(DATA_DIR.into()),
    };
    std::path::absolute(path).context("cannot resolve --data-dir")
}

/// Returns the absolute paths of the data directory and the run directory.
pub(crate) fn directories(dirs: &ClusterDirs) -> anyhow::Result<(PathBuf, PathBuf)> {
    let data_dir = data_dir(&dirs.data)?;
    let run_dir = match &dirs.run_dir {
        Some(path) => std::path::absolute(path).context("cannot resolve --run-dir")?,
        None => Settings::load(&data_dir)?.map_or(RUN_DIR.into(), |settings| settings.paths.run_dir),
    };
    Ok((data_dir, run_dir))
}

/// Returns the settings of the server on this machine, and its run directory.
pub(crate) fn server(dirs: &ClusterDirs) -> anyhow::Result<(Settings, PathBuf)> {
    let (data_dir, run_dir) = directories(dirs)?;
    let settings = Settings::load(&data_dir)?.with_context(|| {
        format!("there is no cluster in {}: start one with `corten up`, or pass its --data-dir", data_dir.display())
    })?;
    settings.node.require_server().map(|()| (settings, run_dir))
}
