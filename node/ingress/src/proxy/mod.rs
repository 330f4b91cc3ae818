//! The proxy: accepts connections and hands each to one of its worker threads.
//!
//! A worker has its own runtime and its own connections to backends, so a request never crosses threads.

mod access_log;
mod affinity;
mod assets;
mod auth;
mod body;
mod certificates;
mod compression;
mod connection;
mod cors;
mod exchange;
mod forwarded;
mod handler;
mod headers;
mod health;
mod hold;
mod limiter;
mod matcher;
mod metrics;
mod mirror;
mod outcome;
mod passthrough;
mod pool;
mod prelude;
mod recent;
mod request_line;
mod response;
mod rewrite;
mod router;
mod rule;
mod socket;
mod throttle;
mod upstream;
mod variables;

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use corten_base::{Clock, Random};
use corten_routes::{Table, Update};
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::{Notify, Semaphore};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use crate::protocol::{Problem, Traffic};
use access_log::AccessLog;
use assets::Assets;
use limiter::Limiter;
use metrics::Metrics;
use pool::Pool;
use router::Router;
use throttle::Throttles;

const MAX_THREADS: usize = 16;
/// Time for which a draining proxy still accepts a last request on an idle connection.
const DRAIN_NOTICE: Duration = Duration::from_secs(5);
/// Time for open requests and WebSockets to end after that.
const DRAIN_TIMEOUT: Duration = Duration::from_mins(1);

/// A running proxy. Dropping it closes all connections.
pub struct Proxy {
    table: Table,
    shared: Arc<Shared>,
    workers: Arc<[(Handle, Arc<Worker>)]>,
    listeners: Vec<Arc<TcpListener>>,
    acceptors: JoinSet<()>,
    traffic_taken: Instant,
    _stop_workers: DropGuard,
}

/// The state of all workers.
struct Shared {
    clock: Clock,
    random: Random,
    limiter: Arc<Limiter>,
    throttles: Arc<Throttles>,
    /// Permits to hash a password, to compress a response and to mirror a request.
    hashing: Arc<Semaphore>,
    compressing: Arc<Semaphore>,
    mirroring: Arc<Semaphore>,
    /// Permits to hold a request, and the event for which those wait.
    holding: Semaphore,
    table_changed: Notify,
    assets: Assets,
    metrics: Metrics,
    log: Option<Arc<AccessLog>>,
    connections: TaskTracker,
    /// Whether responses ask clients to reconnect.
    is_draining: AtomicBool,
    close_idle: CancellationToken,
}

/// The state of one thread.
struct Worker {
    shared: Arc<Shared>,
    router: Mutex<Arc<Router>>,
    pool: Arc<Pool>,
}

impl Worker {
    fn router(&self) -> Arc<Router> {
        Arc::clone(&self.router.lock())
    }
}

impl Proxy {
    /// Starts the worker threads, with an empty table. The access log is written to `log_directory`. Authentication
    /// services and identity providers cannot be in `internal_ranges`, unless the table gives their address.
    pub fn start(
        threads: usize,
        log_directory: Option<OwnedFd>,
        internal_ranges: &[ipnet::IpNet],
        clock: Clock,
    ) -> io::Result<Self> {
        let limiter = Limiter::for_this_machine();
        let shared = Arc::new(Shared {
            log: log_directory.map(|directory| AccessLog::start(directory, clock.clone())),
            clock,
            random: Random::system(),
            throttles: Arc::default(),
            hashing: Arc::new(Semaphore::new(threads.div_ceil(2))),
            compressing: Arc::new(Semaphore::new(compression::MAX_CONCURRENT)),
            mirroring: Arc::new(Semaphore::new(mirror::MAX_CONCURRENT)),
            holding: Semaphore::new(limiter.capacity / hold::SLOTS_PER_REQUEST),
            table_changed: Notify::new(),
            assets: Assets::for_this_machine(),
            limiter,
            metrics: Metrics::default(),
            connections: TaskTracker::new(),
            is_draining: AtomicBool::new(false),
            close_idle: CancellationToken::new(),
        });
        let stop = CancellationToken::new().drop_guard();
        let start_worker = |_| {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().max_blocking_threads(4).build()?;
            let (handle, stopped) = (runtime.handle().clone(), stop.token().clone().cancelled_owned());
            std::thread::Builder::new().spawn(move || runtime.block_on(stopped))?;
            let router = Mutex::new(Arc::new(Router::empty(internal_ranges)));
            let worker = Worker { shared: Arc::clone(&shared), router, pool: Pool::new() };
            io::Result::Ok((handle, Arc::new(worker)))
        };
        let workers = (0..threads.clamp(1, MAX_THREADS)).map(start_worker).collect::<io::Result<_>>()?;
        let (table, listeners, acceptors) = Default::default();
        Ok(Self { table, shared, workers, listeners, acceptors, traffic_taken: Instant::now(), _stop_workers: stop })
    }

    /// Changes the table for all later requests, also on open connections.
    pub fn update(&mut self, update: Update) {
        let previous = self.table.clone();
        self.table.apply(update);
        let router = Arc::new(Router::new(&self.table, &self.workers[0].1.router(), &self.shared.metrics));
        for (_, worker) in self.workers.iter() {
            *worker.router.lock() = Arc::clone(&router);
            worker.pool.endpoints_changed();
        }
        self.shared.table_changed.notify_waiters();
        self.shared.assets.record_changes(&previous, &self.table);
        self.shared.metrics.forget_unused();
        self.shared.metrics.record_changes(&previous, &self.table);
    }

    /// Replaces the addresses of the nodes that do not respond. Their endpoints are used only if there are no others.
    pub fn set_unreachable(&self, ranges: &[ipnet::IpNet]) {
        self.workers.iter().for_each(|(_, worker)| worker.pool.set_unreachable_nodes(ranges));
    }

    /// Replaces the listening sockets. Open connections continue.
    pub async fn listen(&mut self, sockets: Vec<std::net::TcpListener>) -> io::Result<()> {
        self.acceptors.shutdown().await;
        self.listeners.clear();
        for socket in sockets {
            socket.set_nonblocking(true)?;
            let (port, listener) = (socket.local_addr()?.port(), Arc::new(TcpListener::from_std(socket)?));
            self.listeners.push(Arc::clone(&listener));
            let (workers, mut next) = (Arc::clone(&self.workers), 0);
            let dispatch = move |stream: TcpStream| {
                next = (next + 1) % workers.len();
                let (runtime, worker) = &workers[next];
                connection::spawn(runtime, worker, port, stream);
            };
            let never = CancellationToken::new();
            self.acceptors.spawn(async move { corten_base::accept(&*listener, "the proxy", &never, dispatch).await });
        }
        Ok(())
    }

    pub(crate) fn sockets(&self) -> Vec<BorrowedFd<'_>> {
        self.listeners.iter().map(AsFd::as_fd).collect()
    }

    /// Returns the metrics in the Prometheus text format.
    #[must_use]
    pub fn metrics(&self) -> String {
        metrics::render(&self.shared)
    }

    pub(crate) fn take_traffic(&mut self) -> (Duration, BTreeMap<String, Traffic>) {
        (std::mem::replace(&mut self.traffic_taken, Instant::now()).elapsed(), self.shared.metrics.take_traffic())
    }

    /// Returns the current problems, and closes `watcher` when another one begins.
    pub(crate) fn problems(&self, watcher: Option<OwnedFd>) -> Vec<Problem> {
        self.shared.metrics.problems(watcher)
    }

    /// Stops accepting connections, and waits for the open ones to end.
    pub async fn drain(mut self) {
        let _ = self.listen(Vec::new()).await;
        self.shared.metrics.wake_watcher();
        let Shared { connections, is_draining, close_idle, log, .. } = &*self.shared;
        is_draining.store(true, Ordering::Relaxed);
        connections.close();
        let _ = timeout(DRAIN_NOTICE, connections.wait()).await;
        close_idle.cancel();
        let _ = timeout(DRAIN_TIMEOUT, connections.wait()).await;
        log.iter().for_each(|log| log.flush());
    }
}
