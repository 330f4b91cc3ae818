//! Availability at an outside client during power-offs, restarts, drains and overload.
//!
//! A request stalls after a second.

use std::hint::spin_loop;
use std::sync::Arc;
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use corten_e2e::cluster::{TIMEOUT, kubectl};
use corten_e2e::failover::{self, Load, SERVERS};
use corten_testkit::Lan;

use super::figures::{Figure, Figures};
use super::machine;

const LAST_FAILURE: [Figure; 3] = [
    Figure::at_most(0, "power-off, three replicas, Service: last failed or stalled request", "s", 5.0),
    Figure::at_most(1, "power-off, three replicas, Ingress: last failed or stalled request", "s", 5.0),
    Figure::at_most(2, "power-off, one replica of a built image: last failed or stalled request", "s", 30.0),
];
const POWER_ON: Figure = Figure::without_goal(3, "power-on: failed requests", "");
const RESTART: Figure = Figure::at_most(4, "restart of corten: failed requests", "", 0.0);
const DRAIN: Figure = Figure::at_most(5, "drain: failed requests", "", 0.0);
const ROLLOUT: Figure = Figure::at_most(6, "rollout: failed requests", "", 0.0);
const DAEMONS: [(&str, Figure); 2] = [
    ("Cluster", Figure::without_goal(7, "five rollouts without probes, Cluster policy: failed requests", "")),
    ("Local", Figure::without_goal(8, "five rollouts without probes, Local policy: failed requests", "")),
];
const EVICTIONS: Figure = Figure::at_most(9, "busy CPUs and 1 % packet loss: evictions", "", 0.0);
const SUSPICIONS: Figure = Figure::at_most(10, "busy CPUs and 1 % packet loss: nodes taken for dead", "", 0.0);
/// The goal is 0.2 % of a core for failure detection alone.
const IDLE_CPU: Figure = Figure::at_most(11, "idle worker, failure detection included: CPU in 60 s", "ms", 120.0);

const IDLE_TIME: Duration = Duration::from_secs(60);
const STALL: Duration = Duration::from_secs(1);
/// The single replica's image is copied to a second node in the background.
const SETTLE_TIME: Duration = Duration::from_secs(5);
const REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(120);

/// Returns a Markdown table, with one run for each machine.
pub(crate) fn failover(stress: Duration) -> Result<String> {
    let mut figures = Figures::default();
    idle_workers(&mut figures)?;
    let lan = Lan::new(SERVERS).context("the benchmark cannot run here")?;
    Load::during(&lan.outside, failover::start(&lan, STALL)?, |loads| {
        for host in 0..SERVERS {
            power_cycle(&lan, host, loads, &mut figures)?;
            maintain(&lan, host, &loads[..2], &mut figures)?;
            eprintln!("{} is done", lan.hosts[host].node_name());
        }
        overload(&lan, stress, &mut figures)
    })?;
    for (policy, figure) in DAEMONS {
        let failed = failover::roll_out_daemons(&lan, policy, 5, STALL)?;
        failed.iter().take(5).for_each(|request| eprintln!("{:?}", request.outcome));
        figures.add(figure, failed.len() as f64);
    }
    Ok(figures.table())
}

/// Measures an empty cluster of four nodes, each of which monitors as many peers as a node of a larger one.
fn idle_workers(figures: &mut Figures) -> Result<()> {
    let lan = Lan::new(4).context("the benchmark cannot run here")?;
    lan.start(&[])?;
    sleep(2 * SETTLE_TIME);
    let cpu = || -> Result<Vec<Duration>> {
        lan.hosts[1..].iter().map(|worker| machine::cpu(u32::try_from(worker.pid()?)?)).collect()
    };
    let before = cpu()?;
    sleep(IDLE_TIME);
    for (after, before) in cpu()?.into_iter().zip(before) {
        figures.add(IDLE_CPU, after.saturating_sub(before).as_secs_f64() * 1000.0);
    }
    Ok(())
}

fn power_cycle(lan: &Lan, host: usize, loads: &[Arc<Load>; 3], figures: &mut Figures) -> Result<()> {
    failover::move_single_replica(lan, host)?;
    sleep(SETTLE_TIME);
    loads.iter().try_for_each(|load| load.recovery(Instant::now(), TIMEOUT).map(drop))?;
    let start = Instant::now();
    failover::power_off(lan, host)?;
    // The single replica comes first, so that the others are watched throughout its replacement.
    loads[2].recovery(Instant::now(), REPLACEMENT_TIMEOUT)?;
    for (load, figure) in loads.iter().zip(LAST_FAILURE) {
        figures.add(figure, load.recovery(start, TIMEOUT)?.as_secs_f64());
    }
    figures.add(POWER_ON, failures(lan, loads, || failover::power_on(lan, host))?);
    Ok(())
}

fn maintain(lan: &Lan, host: usize, loads: &[Arc<Load>], figures: &mut Figures) -> Result<()> {
    let (machine, server) = (&lan.hosts[host], lan.server());
    let restart = || machine.terminate().and_then(|()| machine.resume()).map(drop);
    let drain = || {
        kubectl(server, &["drain", machine.node_name()])?;
        kubectl(server, &["uncordon", machine.node_name()]).map(drop)
    };
    let roll_out = || {
        kubectl(server, &["rollout", "restart", "deployment/web"])?;
        kubectl(server, &["rollout", "status", "deployment/web"]).map(drop)
    };
    figures.add(RESTART, failures(lan, loads, restart)?);
    figures.add(DRAIN, failures(lan, loads, drain)?);
    figures.add(ROLLOUT, failures(lan, loads, roll_out)?);
    Ok(())
}

/// Counts the requests that fail from the start of `work` until all pods are back.
fn failures(lan: &Lan, loads: &[Arc<Load>], work: impl FnOnce() -> Result<()>) -> Result<f64> {
    let start = Instant::now();
    work()?;
    failover::wait_for_pods(lan.server())?;
    sleep(SETTLE_TIME);
    let failed: Vec<_> = loads.iter().flat_map(|load| load.failures_since(start)).collect();
    for request in failed.iter().take(5) {
        eprintln!("after {:.1?}: {:?}", request.started - start, request.outcome);
    }
    Ok(failed.len() as f64)
}

fn overload(lan: &Lan, duration: Duration, figures: &mut Figures) -> Result<()> {
    let pods = || kubectl(lan.server(), &["get", "pods", "-oname"]);
    let suspicions =
        || lan.hosts.iter().map(|host| host.log().matches("a node does not respond").count()).sum::<usize>();
    let (pods_before, suspicions_before) = (pods()?, suspicions());
    lan.drop_everywhere("numgen random mod 100 0")?;
    let end = Instant::now() + duration;
    let threads = 2 * thread::available_parallelism()?.get();
    thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                while Instant::now() < end {
                    spin_loop();
                }
            });
        }
    });
    lan.unblock_all()?;
    let evicted = pods()?.lines().filter(|pod| !pods_before.contains(pod)).count();
    figures.add(EVICTIONS, evicted as f64);
    figures.add(SUSPICIONS, (suspicions() - suspicions_before) as f64);
    Ok(())
}
