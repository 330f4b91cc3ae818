//! Corten or dockerd in a sandbox, with Docker's clients pointed at its socket.

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use corten_testkit::{Background, Lan, Program, Sandbox, eventually};

const DOCKERD_TIMEOUT: Duration = Duration::from_secs(120);
/// Starts dockerd without touching the host's /run, /opt and /etc. `$1` is a scratch directory.
const START_DOCKERD: &str = r#"mkdir "$1/upper" "$1/work"
echo {} > "$1/daemon.json"
mount -t tmpfs none /run
mount -t tmpfs none /opt
mount -t overlay none -o "lowerdir=/etc,upperdir=$1/upper,workdir=$1/work" /etc
PATH=$CORTEN_DOCKERD:$PATH exec dockerd --config-file "$1/daemon.json" --data-root "$1/data" -H "$DOCKER_HOST" \
    --cgroup-parent "/$2" --exec-opt native.cgroupdriver=cgroupfs --group root --insecure-registry "$3""#;
/// A registry without TLS on the second machine of a LAN, which dockerd accepts.
pub const LAN_REGISTRY: &str = "172.30.0.2:5000";

/// A running daemon that has the images `busybox:latest` and `localhost/testbox:v1`.
pub struct Host {
    dockerd: Option<Background>,
    /// The machine.
    pub sandbox: Sandbox,
    /// `$CORTEN_DOCKER`: docker, crane and oras in `bin`, buildx and compose in `cli-plugins`, and `busybox.tar`.
    pub tools: PathBuf,
}

impl Host {
    /// Starts Corten. Returns `None` as [`Sandbox::new`] does.
    pub fn start() -> Result<Option<Self>> {
        let Some(host) = Self::create()? else { return Ok(None) };
        host.import_images()?;
        host.sandbox.start()?;
        Ok(Some(host))
    }

    /// Starts Corten on a server and a worker. Only the server has the images. The rest of the LAN is the worker and
    /// the outside client. Returns `None` as [`Sandbox::new`] does.
    pub fn start_with_worker() -> Result<Option<(Self, Lan)>> {
        let Some((tools, mut lan)) = Sandbox::tool("CORTEN_DOCKER").zip(Lan::new(2)) else { return Ok(None) };
        lan.start(&[])?;
        let host = Self::on(lan.hosts.remove(0), tools)?;
        host.import_images()?;
        Ok(Some((host, lan)))
    }

    /// Starts Corten on three servers, and returns the last one, as [`Self::start_with_worker`] does.
    pub fn start_with_servers() -> Result<Option<(Self, Lan)>> {
        let Some((tools, mut lan)) = Sandbox::tool("CORTEN_DOCKER").zip(Lan::new(3)) else { return Ok(None) };
        lan.start_servers(3, &[])?;
        let host = Self::on(lan.hosts.remove(2), tools)?;
        host.import_images()?;
        Ok(Some((host, lan)))
    }

    /// Imports the two images.
    pub fn import_images(&self) -> Result<()> {
        let (busybox, data_dir) = (self.tools.join("busybox.tar"), self.sandbox.data_dir());
        self.sandbox.corten_image([Path::new("import"), &busybox, Path::new("--data-dir"), &data_dir]).run()?;
        self.sandbox.import("v1").map(drop)
    }

    /// Starts the dockerd in `$CORTEN_DOCKERD`. Returns `None` as [`Sandbox::new`] does.
    pub fn start_dockerd() -> Result<Option<Self>> {
        Sandbox::tool("CORTEN_DOCKERD").zip(Self::create()?).map(|(_, host)| Self::run_dockerd(host)).transpose()
    }

    /// Like [`Self::start_with_worker`], with dockerd on a third machine of the LAN, which is the second result.
    pub fn start_beside_dockerd() -> Result<Option<(Self, Self, Lan)>> {
        let tools = Sandbox::tool("CORTEN_DOCKERD").and(Sandbox::tool("CORTEN_DOCKER"));
        let Some((tools, mut lan)) = tools.zip(Lan::new(3)) else { return Ok(None) };
        let dockerd = Self::run_dockerd(Self::on(lan.hosts.remove(2), tools.clone())?)?;
        lan.start(&[])?;
        let host = Self::on(lan.hosts.remove(0), tools)?;
        host.import_images()?;
        Ok(Some((host, dockerd, lan)))
    }

    /// Starts dockerd on a machine.
    pub fn run_dockerd(mut host: Self) -> Result<Self> {
        let (dir, log) = (host.sandbox.dir().join("dockerd"), host.sandbox.dir().join("dockerd.log"));
        [&dir, &host.sandbox.run_dir()].into_iter().try_for_each(fs::create_dir_all)?;
        let private = ["unshare", "--mount", "--propagation", "private", "sh", "-ec", START_DOCKERD, "sh"];
        let dockerd =
            host.program(private).args([dir.as_os_str(), OsStr::new(host.sandbox.name()), OsStr::new(LAN_REGISTRY)]);
        host.dockerd = Some(host.sandbox.in_background(&dockerd, &log)?);
        eventually("dockerd responds", DOCKERD_TIMEOUT, || host.docker(["version"]).run())
            .with_context(|| fs::read_to_string(&log).unwrap_or_default())?;
        for image in [host.tools.join("busybox.tar"), host.sandbox.image("v1")] {
            host.docker(["load", "--input"]).args([image]).run()?;
        }
        Ok(host)
    }

    /// Returns a machine without a daemon or images, or `None` as [`Sandbox::new`] does.
    pub fn create() -> Result<Option<Self>> {
        let Some((tools, sandbox)) = Sandbox::tool("CORTEN_DOCKER").zip(Sandbox::new()) else { return Ok(None) };
        Self::on(sandbox, tools).map(Some)
    }

    /// Prepares Docker's clients on a machine, and starts no daemon.
    pub fn on(sandbox: Sandbox, tools: PathBuf) -> Result<Self> {
        let host = Self { dockerd: None, sandbox, tools };
        fs::create_dir_all(host.work_dir())?;
        fs::create_dir_all(host.config_dir().join("cli-plugins"))?;
        for plugin in ["cli-plugins/docker-buildx", "cli-plugins/docker-compose"] {
            std::os::unix::fs::symlink(host.tools.join(plugin), host.config_dir().join(plugin))?;
        }
        Ok(host)
    }

    /// Uninstalls buildx, so that `docker build` uses `POST /build`.
    pub fn remove_buildx(&self) -> Result<()> {
        Ok(fs::remove_file(self.config_dir().join("cli-plugins/docker-buildx"))?)
    }

    /// The daemon's socket.
    #[must_use]
    pub fn socket(&self) -> PathBuf {
        self.sandbox.run_dir().join("docker.sock")
    }

    /// The working directory of all programs.
    #[must_use]
    pub fn work_dir(&self) -> PathBuf {
        self.sandbox.dir().join("work")
    }

    /// Writes a file below the working directory.
    pub fn write(&self, name: &str, content: &str) -> Result<()> {
        let path = self.work_dir().join(name);
        fs::create_dir_all(path.parent().unwrap_or(&path))?;
        Ok(fs::write(path, content)?)
    }

    /// A program in the sandbox, with the clients on its PATH and configured for the cluster.
    pub fn program<W: AsRef<OsStr>>(&self, argv: impl IntoIterator<Item = W>) -> Program {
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
    pub fn docker<W: AsRef<OsStr>>(&self, args: impl IntoIterator<Item = W>) -> Program {
        self.program(["docker"]).args(args)
    }

    /// Runs a shell script that must succeed, and returns its output without trailing white space.
    pub fn sh(&self, script: &str) -> Result<String> {
        Ok(self.program(["bash", "-euo", "pipefail", "-c", script]).run()?.trim_end().to_owned())
    }

    fn config_dir(&self) -> PathBuf {
        self.sandbox.dir().join("docker-config")
    }
}
