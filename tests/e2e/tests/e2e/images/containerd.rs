//! Debian's containerd as the reference for pulls and unpacked trees.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use corten_testkit::{Background, Program, Sandbox, eventually};
use serde_json::Value;

use super::content::digest;

pub(crate) struct Containerd<'a> {
    sandbox: &'a Sandbox,
    programs: PathBuf,
    socket: String,
    _process: Background,
}

/// Runs a test with a containerd in its sandbox.
pub(crate) fn compare(test: impl FnOnce(&Sandbox, &Containerd<'_>) -> Result<()>) {
    let Some(programs) = Sandbox::tool("CORTEN_CONTAINERD") else { return };
    super::check(|sandbox| {
        let directory = sandbox.dir().join("containerd").display().to_string();
        let socket = format!("{directory}/socket");
        let config = format!(
            "version = 2\nroot = '{directory}/root'\nstate = '{directory}/state'\n\
             disabled_plugins = ['io.containerd.grpc.v1.cri', 'io.containerd.internal.v1.opt']\n\
             [grpc]\naddress = '{socket}'\n"
        );
        let config = super::write(sandbox, "containerd/config.toml", config)?;
        let program = sandbox.inside([programs.join("bin/containerd")]).args(["--config", &config]);
        let process = sandbox.in_background(&program, &sandbox.dir().join("containerd/log"))?;
        let containerd = Containerd { sandbox, programs, socket, _process: process };
        eventually("containerd starts", Duration::from_secs(30), || containerd.ctr(&["version"]).run())?;
        test(sandbox, &containerd)
    });
}

impl Containerd<'_> {
    pub(crate) fn ctr(&self, args: &[&str]) -> Program {
        self.sandbox.inside([self.programs.join("bin/ctr")]).args(["--address", &self.socket]).args(args)
    }

    pub(crate) fn pull(&self, image: &str) -> Program {
        self.ctr(&["images", "pull", "--plain-http", image])
    }

    /// Directories of unpacked layers, topmost first.
    pub(crate) fn directories(&self, layers: &[Vec<u8>]) -> Result<Vec<PathBuf>> {
        let diff_ids = layers.iter().map(|layer| digest(layer));
        let chain = diff_ids.reduce(|chain, id| digest(format!("{chain} {id}").as_bytes())).context("no layers")?;
        let mounts = self.ctr(&["snapshots", "prepare", "--mounts", &format!("on-{chain}"), &chain]).run()?;
        let mounts: Value = serde_json::from_str(&mounts)?;
        let mut options = mounts[0]["Options"].as_array().into_iter().flatten();
        let lower = options.find_map(|option| option.as_str()?.strip_prefix("lowerdir=")).context("no lowerdir")?;
        Ok(lower.split(':').map(PathBuf::from).collect())
    }
}
