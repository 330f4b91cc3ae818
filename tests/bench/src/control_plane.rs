//! Starts Corten or upstream's control plane, and measures the time and CPU that work costs it.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use corten_e2e::upstream::Upstream;
use corten_testkit::Sandbox;
use http::Method;
use serde_json::json;

use super::load::{JSON, Protocol, Target};
use super::machine;

/// Timeout of a step, sized for upstream on a busy machine.
pub(super) const TIMEOUT: Duration = Duration::from_secs(1200);
/// A control plane is idle once it uses less than a sixth of a core during this time.
const IDLE_WINDOW: Duration = Duration::from_millis(500);

/// Options for nodes that are API objects only, and send no heartbeats.
pub(super) const WITHOUT_HEARTBEATS: &[&str] = &["--disable-controllers=node-lifecycle", "--cluster-cidr=10.64.0.0/10"];

/// The programs to measure.
#[derive(Clone, Copy)]
pub(super) enum Server<'a> {
    Corten,
    /// Another build of Corten.
    Baseline(&'a Path),
    /// kube-apiserver on etcd.
    UpstreamApi,
    /// The same with kube-scheduler and kube-controller-manager.
    Upstream,
}

/// A running control plane.
pub(super) struct ControlPlane<'a> {
    pub(super) sandbox: &'a Sandbox,
    pub(super) target: Target,
    /// All its processes, the API server first.
    pub(super) pids: Vec<u32>,
}

/// The cost of some operations.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cost {
    /// Operations per second.
    pub(super) rate: f64,
    /// CPU time of the control plane per operation, in microseconds.
    pub(super) cpu: f64,
}

impl Server<'_> {
    /// Starts a fresh control plane, and runs `work` in its network namespace. `options` are for `corten up`.
    pub(super) fn run<T: Send>(
        self,
        options: &[&str],
        work: impl AsyncFnOnce(&mut ControlPlane<'_>) -> Result<T> + Send,
    ) -> Result<T> {
        if let Self::Upstream | Self::UpstreamApi = self {
            let upstream = if let Self::Upstream = self { Upstream::with_controllers() } else { Upstream::start() }?;
            return enter(&upstream.sandbox, upstream.pids(), work).context("upstream");
        }
        let mut sandbox = Sandbox::new().context("the benchmark cannot run here")?;
        if let Self::Baseline(program) = self {
            sandbox.set_program(&program.canonicalize().with_context(|| format!("cannot find {}", program.display()))?);
        }
        sandbox.up().args(["--detach"]).args(options).run()?;
        enter(&sandbox, vec![sandbox.pid()?.try_into()?], work).with_context(|| sandbox.log_tail())
    }
}

/// Runs `work` in the network namespace of a running control plane, once that is idle.
pub(super) fn enter<T: Send>(
    sandbox: &Sandbox,
    pids: Vec<u32>,
    work: impl AsyncFnOnce(&mut ControlPlane<'_>) -> Result<T> + Send,
) -> Result<T> {
    sandbox.enter(|| {
        // One thread keeps the client's share of the CPU small.
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
            let mut plane =
                ControlPlane { sandbox, target: Target::from_sandbox(sandbox, Protocol::Http2).await?, pids };
            plane.wait_until_idle().await?;
            work(&mut plane).await
        })
    })
}

impl ControlPlane<'_> {
    pub(super) fn cpu(&self) -> Result<Duration> {
        self.pids.iter().map(|pid| machine::cpu(*pid)).sum()
    }

    /// Waits for background work to end, and returns the CPU time used until then.
    pub(super) async fn wait_until_idle(&self) -> Result<Duration> {
        let start = Instant::now();
        loop {
            let before = self.cpu()?;
            tokio::time::sleep(IDLE_WINDOW).await;
            let after = self.cpu()?;
            if after - before < IDLE_WINDOW / 6 {
                return Ok(after);
            }
            ensure!(start.elapsed() < TIMEOUT, "the control plane does not become idle");
        }
    }

    /// Measures `work`, which returns its number of operations. The CPU time includes the background work that follows.
    pub(super) async fn measure(&self, work: impl Future<Output = Result<usize>>) -> Result<Cost> {
        let (cpu, start) = (self.wait_until_idle().await?, Instant::now());
        let operations = work.await? as f64;
        let rate = operations / start.elapsed().as_secs_f64();
        Ok(Cost { rate, cpu: (self.wait_until_idle().await? - cpu).as_secs_f64() * 1e6 / operations })
    }

    /// Creates a namespace, and waits until it admits pods.
    pub(super) async fn create_namespace(&self, name: &str) -> Result<()> {
        let (mut connection, start) = (self.target.connect().await?, Instant::now());
        connection.json(Method::POST, "/api/v1/namespaces", &json!({"metadata": {"name": name}})).await?;
        for object in ["serviceaccounts/default", "configmaps/kube-root-ca.crt"] {
            let path = format!("/api/v1/namespaces/{name}/{object}");
            while let Err(error) = connection.fetch(Method::GET, &path, JSON, Bytes::new()).await {
                ensure!(start.elapsed() < Duration::from_secs(120), error);
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
        Ok(())
    }
}
