//! An outside client that sends requests at a fixed rate, each on a new connection, and records their outcome.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use corten_testkit::{Sandbox, eventually};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::MissedTickBehavior;

use crate::servers::block_on;

/// Bounds the load if its test hangs.
const MAX_DURATION: Duration = Duration::from_mins(70);
/// Successes in a row that show that a target serves.
const STREAK: usize = 30;

/// A URL on port 80, and how it is loaded.
#[derive(Clone, Debug)]
pub struct Target {
    /// The address to connect to.
    pub address: Ipv4Addr,
    /// The `Host` header.
    pub host: &'static str,
    /// The path.
    pub path: String,
    /// The time between two requests.
    pub interval: Duration,
    /// A request that takes longer has stalled, and counts as failed.
    pub timeout: Duration,
}

/// A finished request.
#[derive(Clone, Debug)]
pub struct Request {
    /// When it was sent.
    pub started: Instant,
    /// The body, or why it failed.
    pub outcome: Result<String, String>,
}

/// The requests to one target so far.
pub struct Load {
    target: Target,
    requests: Mutex<Vec<Request>>,
}

impl Load {
    /// Loads the targets from a machine while `work` runs.
    pub fn during<T, const N: usize>(
        client: &Sandbox,
        targets: [Target; N],
        work: impl FnOnce(&[Arc<Self>; N]) -> Result<T>,
    ) -> Result<T> {
        let loads = targets.map(|target| Arc::new(Self { target, requests: Mutex::default() }));
        let is_over = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let send_all = async || {
                futures::future::join_all(loads.iter().map(|load| load.send_until(&is_over))).await;
                Ok(())
            };
            let sender = scope.spawn(move || block_on(client, send_all));
            let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| work(&loads)));
            is_over.store(true, Ordering::Relaxed);
            sender.join().map_err(|_| anyhow!("the load panicked"))??;
            result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    /// Returns the finished requests that were sent after a time, in that order.
    #[must_use]
    pub fn since(&self, start: Instant) -> Vec<Request> {
        let mut requests: Vec<Request> =
            self.requests.lock().iter().filter(|it| it.started >= start).cloned().collect();
        requests.sort_by_key(|request| request.started);
        requests
    }

    /// Returns the failed ones of [`Self::since`].
    #[must_use]
    pub fn failures_since(&self, start: Instant) -> Vec<Request> {
        self.since(start).into_iter().filter(|request| request.outcome.is_err()).collect()
    }

    /// Waits until requests succeed without exception. Returns how long after `start` the last failed one was sent.
    pub fn recovery(&self, start: Instant, timeout: Duration) -> Result<Duration> {
        eventually(&format!("{} at {} serves", self.target.host, self.target.address), timeout, || {
            let mut requests = self.since(start);
            // Later ones may be accompanied by requests that have yet to time out.
            requests.retain(|request| request.started.elapsed() > self.target.timeout + self.target.interval);
            let last = requests.iter().rposition(|request| request.outcome.is_err());
            let streak = requests.len() - last.map_or(0, |index| index + 1);
            ensure!(streak >= STREAK, "{streak} successes since {:?}", last.map(|index| &requests[index].outcome));
            Ok(last.map_or(Duration::ZERO, |index| requests[index].started - start))
        })
    }

    async fn send_until(self: &Arc<Self>, is_over: &AtomicBool) {
        let start = Instant::now();
        let mut ticks = tokio::time::interval(self.target.interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut pending = JoinSet::new();
        while !is_over.load(Ordering::Relaxed) && start.elapsed() < MAX_DURATION {
            ticks.tick().await;
            while pending.try_join_next().is_some() {}
            let load = Arc::clone(self);
            pending.spawn(async move {
                let started = Instant::now();
                let response = tokio::time::timeout(load.target.timeout, get(&load.target)).await;
                let outcome = response.context("stalled").flatten().map_err(|error| format!("{error:#}"));
                load.requests.lock().push(Request { started, outcome });
            });
        }
    }
}

async fn get(Target { address, host, path, .. }: &Target) -> Result<String> {
    let mut stream = TcpStream::connect((*address, 80)).await?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: {host}\r\nConnection: close\r\n\r\n").as_bytes()).await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    let (head, body) = response.split_once("\r\n\r\n").context("the response is incomplete")?;
    ensure!(head.split(' ').nth(1) == Some("200"), "{}", head.lines().next().unwrap_or_default());
    Ok(body.trim().to_owned())
}
