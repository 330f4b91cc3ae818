//! A cluster with Docker's clients pointed at its socket.

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;
use corten_testkit::{Program, Sandbox};

/// A running cluster that has the images `busybox:latest` and `localhost/testbox:v1`.
pub(crate) struct Host {
    pub(crate) sandbox: Sandbox,
    /// `$CORTEN_DOCKER`: docker, crane and oras in `bin`, buildx and compose in `cli-plugins`, and `busybox.tar`.
    pub(crate) tools: PathBuf,
}

impl Host {
    /// Returns `None` as [`Sandbox::new`] does.
    pub(crate) fn start() -> Result<Option<Self>> {
        let Some((tools, sandbox)) = Sandbox::tool("CORTEN_DOCKER").zip(Sandbox::new()) else { return Ok(None) };
        let host = Self { sandbox, tools };
        fs::create_dir_all(host.work_dir())?;
        fs::create_dir_all(host.config_dir())?;
        std::os::unix::fs::symlink(host.tools.join("cli-plugins"), host.config_dir().join("cli-plugins"))?;
        let (busybox, data_dir) = (host.tools.join("busybox.tar"), host.sandbox.data_dir());
        host.sandbox.corten_image([Path::new("import"), &busybox, Path::new("--data-dir"), &data_dir]).run()?;
        host.sandbox.import("v1")?;
        host.sandbox.start()?;
        Ok(Some(host))
    }

    pub(crate) fn socket(&self) -> PathBuf {
        self.sandbox.run_dir().join("docker.sock")
    }

    /// The working directory of all programs.
    pub(crate) fn work_dir(&self) -> PathBuf {
        self.sandbox.dir().join("work")
    }

    /// Writes a file below the working directory.
    pub(crate) fn write(&self, name: &str, content: &str) -> Result<()> {
        let path = self.work_dir().join(name);
        fs::create_dir_all(path.parent().unwrap_or(&path))?;
        Ok(fs::write(path, content)?)
    }

    /// A program in the sandbox, with the clients on its PATH and configured for the cluster.
    pub(crate) fn program<W: AsRef<OsStr>>(&self, argv: impl IntoIterator<Item = W>) -> Program {
        self.sandbox
            .inside([Path::new("env"), Path::new("--chdir"), &self.work_dir()])
            .args(argv)
            .env("PATH", format!("{}/bin:/usr/sbin:/usr/bin:/sbin:/bin", self.tools.display()))
            .env("DOCKER_HOST", format!("unix://{}", self.socket().display()))
            .env("DOCKER_CONFIG", self.config_dir())
            .env("KUBECONFIG", self.sandbox.kubeconfig())
            .env("HOME", self.sandbox.dir())
            .env("NO_PROXY", "*")
    }

    /// The real docker CLI, with buildx and compose.
    pub(crate) fn docker<W: AsRef<OsStr>>(&self, args: impl IntoIterator<Item = W>) -> Program {
        self.program(["docker"]).args(args)
    }

    /// Runs a shell script that must succeed, and returns its output without trailing white space.
    pub(crate) fn sh(&self, script: &str) -> Result<String> {
        Ok(self.program(["bash", "-euo", "pipefail", "-c", script]).run()?.trim_end().to_owned())
    }

    fn config_dir(&self) -> PathBuf {
        self.sandbox.dir().join("docker-config")
    }
}
