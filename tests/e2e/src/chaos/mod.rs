//! Consistency test of three servers under load and faults.
//!
//! Clients record every request to a few ConfigMaps (`load`) and every watch event (`watch`), while one server at a
//! time suffers a fault (`faults`). Afterwards `events` checks the watches and `linearizability` the requests. A seed
//! determines the faults and the requests, as far as a real machine allows.
//!
//! `application` is a second run, which judges what the clients of an application see, and `alerts` a third.
//! `procedures` combines an operator's commands with faults.

mod alerts;
mod application;
mod events;
mod faults;
mod history;
mod linearizability;
mod load;
pub mod procedures;
mod watch;

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use corten_base::Random;
use corten_testkit::{Lan, Sandbox};
use futures::future::try_join_all;
use http::Method;
use serde_json::{Value, json};

use crate::cluster::TIMEOUT;
use crate::servers::{Api, block_on, leader};
pub use alerts::{LastingFault, run_alert_chaos};
pub use application::run_application_chaos;
pub use faults::exhaust_disk;
use history::{History, Outcome, Record, Request};
use load::Client;

/// Number of machines that [`run_chaos`] needs.
pub const SERVERS: usize = 3;

const DISK_MIB: u32 = 256;
/// Shorter than the server's timeout, so that clients abandon requests that may still take effect.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(1500);
const WRITERS_PER_SERVER: usize = 2;
/// Minimum number of successful requests of each kind, and to each server.
const MIN_SUCCESSES: usize = 5;

/// Parameters of a run.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Minimum duration. A run also lasts until each kind of fault has occurred or, with stale reads, the first.
    pub duration: Duration,
    /// Seed of the faults and the requests.
    pub seed: u64,
    /// Reads bypass the read barrier, and the run passes only if the checker finds a violation.
    pub stale_reads: bool,
}

/// State shared by the clients and the fault injector.
struct Run {
    start: Instant,
    acknowledged_writes: AtomicUsize,
    is_over: AtomicBool,
}

/// Starts three servers, runs the load and the faults, and checks the history. Returns a summary.
pub fn run_chaos(lan: &Lan, options: Options) -> Result<String> {
    lan.hosts.iter().try_for_each(|host| host.limit_disk(DISK_MIB))?;
    lan.start_servers(SERVERS, &[])?;
    leader(&lan.hosts)?;
    lan.server().kubectl(["create", "namespace", history::NAMESPACE]).run()?;
    let (history, faults) = record(lan, options)?;
    Ok(format!("faults: {faults}\n{}", check(&history, options)?))
}

/// Returns what the clients saw, and the number of faults.
fn record(lan: &Lan, options: Options) -> Result<(History, usize)> {
    let run = &Run { start: Instant::now(), acknowledged_writes: 0.into(), is_over: false.into() };
    let (started, has_started) = mpsc::channel();
    thread::scope(|scope| {
        let clients = scope.spawn(move || {
            let history = block_on(&lan.outside, async move || run_clients(&lan.hosts, run, options, started).await);
            run.is_over.store(true, Ordering::Relaxed);
            history
        });
        let faults = has_started.recv().map_or(Ok(0), |()| faults::inject(lan, run, options));
        run.is_over.store(true, Ordering::Relaxed);
        match (clients.join().map_err(|_| anyhow!("the clients panicked"))?, faults) {
            (Ok(history), Ok(faults)) => Ok((history, faults)),
            (Err(clients), Err(faults)) => bail!("{faults:#}\nthe clients: {clients:#}"),
            (Err(error), _) | (_, Err(error)) => Err(error),
        }
    })
}

async fn run_clients(servers: &[Sandbox], run: &Run, options: Options, started: mpsc::Sender<()>) -> Result<History> {
    let apis = try_join_all(servers.iter().map(|server| Api::new(server, REQUEST_TIMEOUT))).await?;
    let admins = try_join_all(servers.iter().map(|server| Api::new(server, TIMEOUT))).await?;
    let first = history::revision(&admins[0].call(Method::GET, history::PATH, &Value::Null).await?)?;
    started.send(())?;

    let clients = (0..SERVERS * (WRITERS_PER_SERVER + 1)).map(|id| {
        let (server, random) = (id % SERVERS, Random::seeded(options.seed.wrapping_add(id as u64 + 1)));
        // A client that only reads is not held up by writes that time out, so it keeps probing a lagging server.
        let is_writer = id < SERVERS * WRITERS_PER_SERVER;
        Client { id, server, api: &apis[server], random, is_writer, stale_reads: options.stale_reads, run }.work()
    });
    let load = async {
        let records: Vec<Record> = try_join_all(clients).await?.into_iter().flatten().collect();
        let marker = json!({"metadata": {"name": history::END_MARKER}});
        let last = history::revision(&admins[0].call(Method::POST, history::PATH, &marker).await?)?;
        let path = format!("{}?resourceVersion={last}&resourceVersionMatch=Exact", history::PATH);
        let lists = try_join_all(admins.iter().map(|api| api.call(Method::GET, &path, &Value::Null))).await?;
        anyhow::Ok((records, lists.iter().map(history::objects).collect::<Result<_>>()?))
    };
    let pinned = try_join_all((0..SERVERS).map(|server| watch::pinned(&apis[server], server, first, run)));
    let deadline = async {
        while !run.is_over.load(Ordering::Relaxed) {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        tokio::time::sleep(TIMEOUT).await;
    };
    tokio::select! {
        all = async { tokio::try_join!(load, watch::roaming(&apis, first, run), pinned) } => {
            let ((records, replicas), events, watches) = all?;
            Ok(History { records, events, watches: watches.into_iter().flatten().collect(), replicas })
        }
        () = deadline => bail!("a watch did not reach the last write within {TIMEOUT:?}"),
    }
}

fn check(history: &History, options: Options) -> Result<String> {
    events::check(history)?;
    let records = linearizability::resolve_unknown(&history.records, &history.events);
    let verdict = if options.stale_reads {
        let writes: Vec<Record> = records.iter().filter(|record| record.request != Request::Get).copied().collect();
        linearizability::require(&writes).context("the writes alone must be linearizable")?;
        let key = linearizability::find_violation(&records)?.context("the checker found no stale read")?;
        format!("not linearizable, as expected without the read barrier: {}", history::name(key))
    } else {
        linearizability::require(&records)?;
        "linearizable".to_owned()
    };
    let unknown = history.records.iter().filter(|record| record.outcome == Outcome::Unknown).count();
    Ok(format!(
        "{} requests, {unknown} with unknown outcome; successful: {}\n{} events in order and without gaps on {} \
         watches; the replicas agree\n{verdict}",
        history.records.len(),
        count_successes(&history.records)?,
        history.events.len(),
        history.watches.len() + 1,
    ))
}

/// Describes the successful requests. Fails if they are too few to prove anything.
fn count_successes(records: &[Record]) -> Result<String> {
    let successes = || records.iter().filter(|record| record.is_success());
    for server in 0..SERVERS {
        let count = successes().filter(|record| record.server == server && record.request != Request::Get).count();
        ensure!(count >= MIN_SUCCESSES, "only {count} writes succeeded on node-{}", server + 1);
    }
    let counts = Request::VERBS.map(|verb| {
        let count = successes().filter(|record| record.request.verb() == verb).count();
        ensure!(count >= MIN_SUCCESSES, "only {count} requests of the kind `{verb}` succeeded");
        Ok(format!("{count} {verb}"))
    });
    Ok(counts.into_iter().collect::<Result<Vec<_>>>()?.join(", "))
}
