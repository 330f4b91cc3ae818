//! Isolated environment for a real cluster: network namespace, directories and cgroup.

mod background;
mod capture;
mod cleanup;
mod faults;
mod lan;
mod topology;

use std::ffi::OsStr;
use std::fs;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

use crate::program::Program;
pub use background::Background;
pub use capture::Capture;
pub use cleanup::sweep;
pub use lan::Lan;

/// Directory of named network namespaces.
const NETNS: &str = "/run/netns";
/// Node address. It is the same in every sandbox that is not in a [`Lan`], since they are isolated.
const ADDRESS: &str = "172.30.0.1";
const START_TIMEOUT: Duration = Duration::from_secs(90);
const RESET_TIMEOUT: Duration = Duration::from_secs(60);

/// A test sandbox with no network access to the outside.
pub struct Sandbox {
    name: String,
    node_name: String,
    address: &'static str,
    corten: PathBuf,
    kubectl: PathBuf,
    testbox: PathBuf,
}

/// Reads a path from an environment variable set by `cargo xtask`.
/// Returns an address as the host of a URL.
#[must_use]
pub fn url_host(address: &str) -> String {
    if address.contains(':') { format!("[{address}]") } else { address.to_owned() }
}

fn path_from_env(variable: &str) -> Option<PathBuf> {
    std::env::var_os(variable).map(PathBuf::from)
}

/// Reports a skipped test, which then returns early. `cargo xtask test` filters such tests out instead, so that they do
/// not count as passed, and sets `CORTEN_MUST_RUN` to forbid skipping where sandboxes work.
fn skip<T>(why: &str) -> Result<Option<T>> {
    if path_from_env("CORTEN_MUST_RUN").is_some() {
        bail!("CORTEN_MUST_RUN forbids skipping this test: {why}");
    }
    eprintln!("skipped: {why}");
    Ok(None)
}

impl Sandbox {
    /// Creates a sandbox. Returns `None`, and prints why the test is skipped, if this machine cannot provide one.
    pub fn new() -> Option<Self> {
        match Self::create() {
            Ok(sandbox) => sandbox,
            // The machine supports sandboxes, so this is a failure and not a reason to skip.
            Err(error) => panic!("cannot create a sandbox: {error:#}"),
        }
    }

    /// A sandbox whose kubectl is version 1.20, `$CORTEN_KUBECTL_OLD`; `None` as in [`Sandbox::new`].
    pub fn with_old_kubectl() -> Option<Self> {
        let Some(kubectl) = path_from_env("CORTEN_KUBECTL_OLD") else {
            return skip("needs $CORTEN_KUBECTL_OLD (cargo xtask test fetches it)")
                .unwrap_or_else(|error| panic!("{error}"));
        };
        let mut sandbox = Self::new()?;
        sandbox.kubectl = kubectl;
        Some(sandbox)
    }

    /// Returns the path in an environment variable, for a tool that only some tests need; `None` as in
    /// [`Sandbox::new`].
    pub fn tool(variable: &str) -> Option<PathBuf> {
        match path_from_env(variable) {
            Some(path) => Some(path),
            None => {
                skip(&format!("needs ${variable} (cargo xtask test sets it)")).unwrap_or_else(|error| panic!("{error}"))
            }
        }
    }

    fn create() -> Result<Option<Self>> {
        if !rustix::process::geteuid().is_root() {
            return skip("needs root");
        }
        let all = (path_from_env("CORTEN_BIN"), path_from_env("CORTEN_KUBECTL"), path_from_env("CORTEN_TESTBOX"));
        let (Some(corten), Some(kubectl), Some(testbox)) = all else {
            return skip("needs $CORTEN_BIN, $CORTEN_KUBECTL and $CORTEN_TESTBOX (cargo xtask test sets them)");
        };
        let probe = Program::new(["unshare", "--net", "--mount", "true"]).output();
        if !probe.is_ok_and(|output| output.code == 0) {
            return skip("this machine cannot create namespaces");
        }
        static SWEPT: std::sync::Once = std::sync::Once::new();
        SWEPT.call_once(sweep);
        let sandbox = Self {
            name: cleanup::reserve_name()?,
            node_name: "node-1".to_owned(),
            address: ADDRESS,
            corten,
            kubectl,
            testbox,
        };
        let name = sandbox.name.as_str();
        cleanup::mount_run(name)?;
        Program::new(["ip", "netns", "add", name]).run()?;
        let address = format!("{ADDRESS}/24");
        for args in [
            &["link", "set", "lo", "up"][..],
            &["link", "add", "eth0", "type", "veth", "peer", "name", "eth0-peer"],
            &["link", "set", "eth0-peer", "up"],
            &["addr", "add", address.as_str(), "dev", "eth0"],
            &["link", "set", "eth0", "up"],
        ] {
            Program::new(["ip", "-n", name]).args(args).run()?;
        }
        Ok(Some(sandbox))
    }

    /// Returns the name of its network namespace, its cgroups and its directory under /tmp.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Address of the node.
    #[must_use]
    pub fn address(&self) -> &'static str {
        self.address
    }

    /// Name of the node.
    #[must_use]
    pub fn node_name(&self) -> &str {
        &self.node_name
    }

    /// Returns the sandbox's root directory.
    #[must_use]
    pub fn dir(&self) -> PathBuf {
        cleanup::root_dir(&self.name)
    }

    /// Returns the data directory.
    #[must_use]
    pub fn data_dir(&self) -> PathBuf {
        self.dir().join("data")
    }

    /// The run directory, on a `noexec` tmpfs like Debian's `/run`.
    #[must_use]
    pub fn run_dir(&self) -> PathBuf {
        self.dir().join(cleanup::RUN_DIR)
    }

    /// The administrator's kubeconfig.
    #[must_use]
    pub fn kubeconfig(&self) -> PathBuf {
        self.dir().join("admin.conf")
    }

    /// Returns the image archive of the test application, version `v1` or `v2`.
    #[must_use]
    pub fn image(&self, version: &str) -> PathBuf {
        self.testbox.join(format!("testbox-{version}.tar"))
    }

    /// Returns the path of the test application.
    #[must_use]
    pub fn testbox_program(&self) -> PathBuf {
        self.testbox.join("testbox")
    }

    /// The test application, run in the node's network namespace.
    pub fn testbox<W: AsRef<OsStr>>(&self, args: impl IntoIterator<Item = W>) -> Program {
        self.inside([self.testbox_program()]).args(args)
    }

    /// A program in the network namespace.
    pub fn inside<W: AsRef<OsStr>>(&self, argv: impl IntoIterator<Item = W>) -> Program {
        Program::new(["nsenter", &format!("--net={NETNS}/{}", self.name)]).args(argv)
    }

    /// The program under test.
    #[must_use]
    pub fn program(&self) -> &Path {
        &self.corten
    }

    /// `corten VERB …` with this sandbox's directories.
    pub fn corten<W: AsRef<OsStr>>(&self, verb: &str, args: impl IntoIterator<Item = W>) -> Program {
        let (data, run) = (self.data_dir(), self.run_dir());
        self.inside([&self.corten])
            .args([verb])
            .args([OsStr::new("--data-dir"), data.as_os_str(), OsStr::new("--run-dir"), run.as_os_str()])
            .args(args)
    }

    /// `corten image …`
    pub fn corten_image<W: AsRef<OsStr>>(&self, args: impl IntoIterator<Item = W>) -> Program {
        self.inside([&self.corten]).args(["image"]).args(args)
    }

    /// `corten image import` of a version of the test application.
    pub fn import(&self, version: &str) -> Result<String> {
        let (file, data) = (self.image(version), self.data_dir());
        self.corten_image(["import"]).args([file.as_os_str(), OsStr::new("--data-dir"), data.as_os_str()]).run()
    }

    /// `corten up` with the options that confine it to this sandbox.
    pub fn up(&self) -> Program {
        self.up_with_logs(&self.dir().join("log/pods"))
    }

    /// [`Sandbox::up`] with another `--pod-logs-dir`.
    pub fn up_with_logs(&self, pod_logs_dir: &Path) -> Program {
        self.node_command("up", pod_logs_dir).args([OsStr::new("--kubeconfig"), self.kubeconfig().as_os_str()])
    }

    /// `corten join URL --detach` with the options that confine it to this sandbox.
    pub fn join(&self, url: &str) -> Program {
        self.node_command("join", &self.dir().join("log/pods")).args([url, "--detach"]).timeout(START_TIMEOUT)
    }

    /// `corten join --server` through a running server, with a new token from it.
    pub fn join_as_server(&self, server: &Self) -> Result<Program> {
        let token = server.token(["create", "--server"]).run()?;
        Ok(self
            .join(&server.url())
            .args(["--server", "--token", token.trim(), "--kubeconfig"])
            .args([self.kubeconfig()]))
    }

    /// Restarts a worker or a server from its saved settings, and waits until its node is Ready.
    pub fn resume(&self) -> Result<String> {
        self.corten("up", ["--detach"]).timeout(START_TIMEOUT).run()
    }

    fn node_command(&self, verb: &str, pod_logs_dir: &Path) -> Program {
        let root = format!("/{}", self.name);
        self.corten(verb, ["--config=/dev/null", "--node-name", &self.node_name, "--cgroup-root", &root])
            .args([OsStr::new("--pod-logs-dir"), pod_logs_dir.as_os_str()])
    }

    /// Runs later commands with another build of corten. Returns the previous one.
    pub fn set_program(&mut self, program: &Path) -> PathBuf {
        std::mem::replace(&mut self.corten, program.to_owned())
    }

    /// Returns the path of kubectl.
    #[must_use]
    pub fn kubectl_program(&self) -> &Path {
        &self.kubectl
    }

    /// Runs later commands from a copy of the program, so that this machine shares no memory pages with the others.
    pub fn copy_program(&mut self) -> Result<()> {
        let copy = self.dir().join("corten");
        fs::copy(&self.corten, &copy).context("cannot copy the program")?;
        self.corten = copy;
        Ok(())
    }

    /// Sets the node name for later starts.
    pub fn rename(&mut self, node_name: &str) {
        node_name.clone_into(&mut self.node_name);
    }

    /// Returns the URL of the API server that [`Sandbox::up`] starts.
    #[must_use]
    pub fn url(&self) -> String {
        format!("https://{}:6443", url_host(self.address))
    }

    /// `corten token …`
    pub fn token<W: AsRef<OsStr>>(&self, args: impl IntoIterator<Item = W>) -> Program {
        self.inside([&self.corten])
            .args(["token"])
            .args(args)
            .args([OsStr::new("--data-dir"), self.data_dir().as_os_str()])
    }

    /// Starts the cluster in the background and waits until its node is Ready.
    pub fn start(&self) -> Result<()> {
        self.up().args(["--detach"]).timeout(START_TIMEOUT).run().map(drop)
    }

    /// Returns the PID of the running cluster.
    pub fn pid(&self) -> Result<i32> {
        let path = self.run_dir().join("corten.pid");
        let text = fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
        text.trim().parse().with_context(|| format!("{} does not contain a PID", path.display()))
    }

    /// Starts the cluster without `--detach`, with its output in `run.log` in the sandbox directory.
    pub fn start_in_foreground(&self) -> Result<Background> {
        self.in_background(&self.up(), &self.dir().join("run.log"))
    }

    /// Starts a program in the background, with its output in a file.
    pub fn in_background(&self, program: &Program, output: &Path) -> Result<Background> {
        let file = fs::File::create(output).with_context(|| format!("cannot create {}", output.display()))?;
        let other = file.try_clone().context("cannot duplicate a file descriptor")?;
        let prepare = move |command: &mut Command| {
            command.stdin(std::process::Stdio::null()).stdout(file).stderr(other);
        };
        Background::start(program, prepare)
    }

    /// Creates a directory and exports it as the root of an NFS 4 server.
    pub fn serve_nfs(&self, export: &Path) -> Result<Background> {
        fs::create_dir(export)?;
        // The kernel runs one NFS server per network namespace, controlled through an nfsd mount created there.
        let serve = "mount -t nfsd nfsd /proc/fs/nfsd && mount -t tmpfs none /var/lib/nfs && touch /var/lib/nfs/etab \
                     && exportfs -o rw,no_root_squash,fsid=0 \"*:$0\" && rpc.nfsd -N 3 --grace-time 10 1 \
                     && touch \"$0.ready\" && exec rpc.mountd --foreground -N 3";
        let serve = self.inside(["unshare", "--mount", "sh", "-c", serve]).args([export]);
        let server = self.in_background(&serve, &self.dir().join("nfs.log"))?;
        eventually("the NFS server listens", START_TIMEOUT, || Ok(fs::metadata(export.with_extension("ready"))?))?;
        Ok(server)
    }

    /// The real kubectl.
    pub fn kubectl<W: AsRef<OsStr>>(&self, args: impl IntoIterator<Item = W>) -> Program {
        self.inside([&self.kubectl])
            .env("KUBECONFIG", self.kubeconfig())
            .env("HOME", self.dir())
            .env("NO_PROXY", "*")
            // Most runs are too short to need the garbage collector, which takes a sixth of their CPU time.
            .env("GOGC", "off")
            .env("GOMEMLIMIT", "128MiB")
            .args(args)
    }

    /// Starts kubectl in the background, with its output in a file.
    pub fn kubectl_in_background<W: AsRef<OsStr>>(
        &self,
        args: impl IntoIterator<Item = W>,
        output: &Path,
    ) -> Result<Background> {
        self.in_background(&self.kubectl(args), output)
    }

    /// Runs a function on a thread in the network namespace.
    pub fn enter<T: Send>(&self, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        let path = Path::new(NETNS).join(&self.name);
        thread::scope(|scope| {
            let thread = scope.spawn(|| {
                let namespace = fs::File::open(&path).context("the sandbox has no network namespace")?;
                let kind = rustix::thread::LinkNameSpaceType::Network;
                rustix::thread::move_into_link_name_space(namespace.as_fd(), Some(kind))
                    .context("cannot enter the sandbox")?;
                work()
            });
            thread.join().map_err(|_| anyhow::anyhow!("the thread in the sandbox panicked"))?
        })
    }

    /// Returns the log of the cluster's process.
    #[must_use]
    pub fn log(&self) -> String {
        fs::read_to_string(self.run_dir().join("corten.log")).unwrap_or_default()
    }

    /// Returns the end of the log, with a heading.
    #[must_use]
    pub fn log_tail(&self) -> String {
        let log = self.log();
        let lines: Vec<&str> = log.lines().collect();
        format!(
            "the end of corten's log on {}:\n{}",
            self.node_name,
            lines[lines.len().saturating_sub(60)..].join("\n")
        )
    }

    /// Lists the cluster's remaining resources on the host: processes, mounts, cgroups, links, rules and files.
    #[must_use]
    pub fn leftovers(&self) -> Vec<String> {
        cleanup::find(&self.name)
    }

    fn reset(&self) -> Result<String> {
        self.corten("reset", ["--yes"]).timeout(RESET_TIMEOUT).run()
    }
}

impl Sandbox {
    /// Removes everything, whatever state it is in. Dropping it does the same.
    pub fn clear(&self) {
        if let Err(error) = self.reset() {
            eprintln!("{}: {error:#}", self.name);
        }
        cleanup::remove(&self.name);
    }
}

impl Drop for Sandbox {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("{}", self.log_tail());
        }
        self.clear();
    }
}

/// Retries until success. Returns the last error after `timeout`.
pub fn eventually<T>(what: &str, timeout: Duration, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let start = Instant::now();
    loop {
        match attempt() {
            Ok(value) => return Ok(value),
            Err(error) if start.elapsed() > timeout => {
                return Err(error).with_context(|| format!("{what}: timed out after {timeout:?}"));
            }
            // Most attempts start a client, so a long wait at a fixed interval would take a core from the clusters.
            Err(_) => {
                thread::sleep((start.elapsed() / 20).clamp(Duration::from_millis(20), Duration::from_millis(250)));
            }
        }
    }
}
