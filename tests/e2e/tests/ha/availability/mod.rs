//! Availability at an outside client during machine failures, and during faults that resemble them.

use std::collections::BTreeSet;
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use corten_e2e::cluster::{TIMEOUT, kubectl};
use corten_e2e::failover::{self, Load, SERVERS, Target, WEB};
use corten_testkit::{Lan, Sandbox, eventually};

/// Long enough for a busy machine.
const STALL: Duration = Duration::from_secs(3);
/// Longer than failure detection and a missed heartbeat take, but within the node's grace period.
const OUTAGE: Duration = Duration::from_secs(20);

fn check(test: impl FnOnce(&Lan, [Target; 3]) -> Result<()>) {
    let Some(lan) = Lan::new(SERVERS) else { return };
    if let Err(error) = failover::start(&lan, STALL).and_then(|targets| test(&lan, targets)) {
        let state = lan.hosts.iter().find_map(|host| kubectl(host, &["get", "nodes,pods,events", "-owide"]).ok());
        panic!(
            "{error:?}\n{}\n{}",
            state.unwrap_or_default(),
            String::from_iter(lan.hosts.iter().map(Sandbox::log_tail))
        );
    }
}

/// Counts the replicas that answer the next requests.
fn replicas(load: &Load) -> Result<usize> {
    let start = Instant::now();
    load.recovery(start, TIMEOUT)?;
    Ok(load.since(start).into_iter().filter_map(|request| request.outcome.ok()).collect::<BTreeSet<_>>().len())
}

/// Counts the addresses that a machine's DNS has for the headless Service.
fn dns_records(host: &Sandbox) -> Result<usize> {
    Ok(host.testbox(["resolve", "replicas.demo.svc.cluster.local", "10.43.0.10"]).run()?.matches("10.42.").count())
}

fn echo(stream: &mut TcpStream) -> std::io::Result<()> {
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(b"a\n")?;
    stream.read_exact(&mut [0; 2])
}

mod smoke {
    use super::*;

    #[test]
    fn traffic_leaves_a_dead_node_and_its_stateless_pod_is_replaced() {
        check(|lan, targets| {
            let victim = (failover::announcer(lan, WEB)? + 1) % SERVERS;
            let survivor = &lan.hosts[(victim + 1) % SERVERS];
            failover::move_single_replica(lan, victim)?;
            let mut streams: Vec<TcpStream> = lan.outside.enter(|| {
                let connect = |_| TcpStream::connect((WEB, 7000)).and_then(|mut it| echo(&mut it).map(|()| it));
                Ok((0..40).map(connect).collect::<Result<_, _>>()?)
            })?;
            Load::during(&lan.outside, targets, |[service, ingress, single]| {
                [service, ingress, single]
                    .iter()
                    .try_for_each(|load| load.recovery(Instant::now(), TIMEOUT).map(drop))?;
                ensure!(dns_records(survivor)? == 3);
                let start = Instant::now();
                failover::power_off(lan, victim)?;
                ensure!([replicas(service)?, replicas(ingress)?, dns_records(survivor)?] == [2, 2, 2]);

                // Open connections to the dead replica are reset, instead of hanging. The others continue.
                let errors: Vec<ErrorKind> = streams.iter_mut().filter_map(|it| Some(echo(it).err()?.kind())).collect();
                ensure!((1..streams.len()).contains(&errors.len()), "{errors:?}");
                ensure!(errors.iter().all(|kind| *kind == ErrorKind::ConnectionReset), "{errors:?}");
                let name = lan.hosts[victim].node_name();
                let node = kubectl(survivor, &["get", "node", name, "--no-headers"])?;
                ensure!(node.contains(" Ready "), "the traffic waited for the node's condition: {node}");

                single.recovery(Instant::now(), 2 * TIMEOUT)?;
                let times = [service, ingress, single].map(|load| load.recovery(start, TIMEOUT));
                println!("the last failed requests: {times:?}");

                failover::power_on(lan, victim)?;
                failover::wait_for_pods(survivor)?;
                eventually("all replicas are used again", TIMEOUT, || {
                    let counts = [replicas(service)?, replicas(ingress)?, dns_records(survivor)?];
                    ensure!(counts == [3, 3, 3], "{counts:?}");
                    Ok(())
                })
            })
        });
    }
}

#[test]
fn a_stopped_corten_and_a_lost_quorum_move_no_traffic_and_no_pod() {
    check(|lan, [service, ..]| {
        let announcer = failover::announcer(lan, WEB)?;
        let stopped = [1, 2].map(|distance| &lan.hosts[(announcer + distance) % SERVERS]);
        let pods = || kubectl(&lan.hosts[announcer], &["get", "pods", "-oname"]);
        let before = pods()?;
        Load::during(&lan.outside, [service], |[service]| {
            service.recovery(Instant::now(), TIMEOUT)?;
            let start = Instant::now();
            for host in stopped {
                host.kill()?;
                std::thread::sleep(OUTAGE);
                ensure!([replicas(service)?, dns_records(&lan.hosts[announcer])?] == [3, 3]);
                // The first one must not stay away for the whole grace period.
                if host.node_name() == stopped[0].node_name() {
                    host.resume()?;
                    host.kill()?;
                }
            }
            stopped.iter().try_for_each(|host| host.resume().map(drop))?;
            let failures = service.failures_since(start);
            ensure!(failures.is_empty(), "{failures:?}");
            ensure!(pods()? == before);
            Ok(())
        })
    });
}

#[test]
fn traffic_leaves_a_dead_node_without_a_quorum() {
    check(|lan, [service, ingress, _]| {
        Load::during(&lan.outside, [service, ingress], |[service, ingress]| {
            ensure!([replicas(service)?, replicas(ingress)?] == [3, 3]);
            let survivor = (failover::announcer(lan, WEB)? + 1) % SERVERS;
            (0..SERVERS).filter(|host| *host != survivor).try_for_each(|host| failover::power_off(lan, host))?;
            ensure!([replicas(service)?, replicas(ingress)?, dns_records(&lan.hosts[survivor])?] == [1, 1, 1]);
            let health = format!("http://{}:10256/healthz", lan.hosts[survivor].address());
            ensure!(lan.outside.testbox(["get", &health]).run()?.contains(r#""healthy":true"#));
            Ok(())
        })
    });
}

#[test]
fn a_blocked_overlay_keeps_traffic_local_and_replaces_nothing() {
    check(|lan, [service, ingress, _]| {
        let before = kubectl(lan.server(), &["get", "pods", "-oname"])?;
        Load::during(&lan.outside, [service, ingress], |[service, ingress]| {
            ensure!([replicas(service)?, replicas(ingress)?] == [3, 3]);
            lan.drop_everywhere("udp dport 4789")?;
            std::thread::sleep(OUTAGE);
            ensure!([replicas(service)?, replicas(ingress)?] == [1, 1]);
            eventually("the node reports the fault", TIMEOUT, || {
                let conditions = kubectl(lan.server(), &["get", "node", "node-1", "-ojsonpath={.status.conditions}"])?;
                ensure!(conditions.contains("PeerUnreachable"), "{conditions}");
                Ok(())
            })?;
            ensure!(kubectl(lan.server(), &["get", "pods", "-oname"])? == before);
            lan.unblock_all()?;
            eventually("all replicas are used again", TIMEOUT, || {
                ensure!([replicas(service)?, replicas(ingress)?] == [3, 3]);
                Ok(())
            })
        })
    });
}
