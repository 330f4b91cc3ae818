//! Connectivity probe: sends real packets from temporary pods, to detect faults that no reconcile loop recognizes.
//!
//! It runs at startup and after changes of the firewall or the routing rules. It repeats only while it fails.

mod pods;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use self::pods::Failure;
pub(crate) use self::pods::remove_links;
use crate::links::PREFIX;
use crate::netlink::Events;
use crate::problems::Source;
use crate::service_cache::ServiceCache;
use crate::state::State;
use crate::{Config, IpFamily, Overlay, Problem, firewall};
use corten_base::{blocking, try_blocking};

/// Limits the rate on hosts whose firewall changes all the time.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
const MIN_RETRY: Duration = Duration::from_secs(5);
const MAX_RETRY: Duration = Duration::from_secs(300);

/// Returns only if it cannot subscribe to changes.
pub(crate) async fn run(state: &Arc<State>) -> io::Result<()> {
    let groups = state.config.families().iter().map(|it| it.select(libc::RTNLGRP_IPV4_RULE, libc::RTNLGRP_IPV6_RULE));
    let (mut rules, mut problems) = (Events::route(&Vec::from_iter(groups))?, state.problems.subscribe());
    let (mut reconciles, mut retry) = (state.firewall.reconciled.subscribe(), MIN_RETRY);
    loop {
        problems.mark_unchanged();
        // The report of a reconcile loop names the cause, so it is the better one.
        let is_healthy = state.problems.loops_are_healthy().await;
        reconciles.mark_unchanged();
        let problem = if is_healthy { check(state).await? } else { None };
        let failed = problem.is_some();
        state.problems.report(Source::Probe, problem);
        tokio::time::sleep(MIN_INTERVAL).await;
        tokio::select! {
            _ = reconciles.changed() => {}
            _ = problems.changed() => {}
            () = rules.changed(|_| true) => {}
            () = tokio::time::sleep(retry), if failed => {}
        }
        retry = if failed { MAX_RETRY.min(retry * 2) } else { MIN_RETRY };
    }
}

/// A first failure may be a repair in progress, or a deny rule that the firewall loop can get past.
async fn check(state: &Arc<State>) -> io::Result<Option<Problem>> {
    let probe = || {
        let (state, api) = (Arc::clone(state), api_service(&state.config, &state.services.read()));
        blocking(move || pods::probe(&state.config, api).err())
    };
    match probe().await? {
        None => return Ok(None),
        Some(Failure::Unreachable { is_service: true, .. }) => _ = state.firewall.services_blocked.send_replace(true),
        Some(_) => {}
    }
    let families = state.config.families();
    let Some(failure) = probe().await? else { return Ok(None) };
    Ok(Some(describe(failure, &try_blocking(|| firewall::foreign_tables(families)).await.unwrap_or_default())))
}

/// The address of the `kubernetes` Service, if it has an endpoint.
fn api_service(config: &Config, cache: &ServiceCache) -> Option<SocketAddr> {
    let (key, service) = cache.service("default", "kubernetes")?;
    let endpoints = || cache.endpoints(key, IpFamily::V4).into_iter().map(|(endpoint, _)| endpoint);
    endpoints().find(|endpoint| endpoint.ready)?;
    // The connection would test the tunnel, whose own checks name the cause of a failure.
    let takes_tunnel = config.overlay == Overlay::Wireguard || config.node_ip.is_ipv6();
    if takes_tunnel && endpoints().any(|endpoint| endpoint.address != config.node_ip) {
        return None;
    }
    Some((service.cluster_ip(IpFamily::V4)?, service.ports.first()?.port).into())
}

fn describe(failure: Failure, tables: &[String]) -> Problem {
    match failure {
        Failure::Setup(error) => Problem {
            reason: "PodLinksUnavailable",
            message: format!("cannot connect a test pod to the network: {error}"),
            remedy: "run `modprobe veth`; after a kernel upgrade, reboot first".to_owned(),
        },
        Failure::Unreachable { path, error, .. } => Problem {
            reason: "PodTrafficBlocked",
            message: format!("a test connection {path} failed: {error}"),
            remedy: if tables.is_empty() {
                "look for routes, routing rules (`ip rule`) or traffic filters (`tc`) that affect pods".to_owned()
            } else {
                let tables = tables.join(", ");
                format!("accept the traffic of interfaces {PREFIX}+ in the firewall; its tables are: {tables}")
            },
        },
    }
}
