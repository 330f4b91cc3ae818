//! Relays a whole TLS connection to a backend that terminates it.

use std::net::IpAddr;

use super::affinity::Preference;
use super::prelude::Prelude;
use super::rule::Rule;
use super::upstream::{may_retry, next_endpoint};
use super::{Worker, auth};

/// Closes the connection if the client is not allowed, or if no endpoint accepts it.
pub(super) async fn relay(worker: &Worker, rule: &Rule, client: IpAddr, mut stream: Prelude) -> Option<()> {
    let access = &rule.route.access;
    auth::check_address(access, client).ok().filter(|_| access.user_checks() == 0)?;
    let _admission = rule.throttle(&worker.shared, client).ok()?;
    let backend = &rule.backends[rule.choose_backend()?];
    let mut failed = Vec::new();
    loop {
        let address = next_endpoint(worker, backend, Preference::Any, &failed).ok()?;
        match worker.pool.connect_tcp(address, rule.route.limits.connect).await {
            Ok(mut upstream) => return tokio::io::copy_bidirectional(&mut stream, &mut upstream).await.ok().map(drop),
            Err(_) => failed.push(address),
        }
        if !may_retry(worker, backend, failed.len(), address).await {
            return None;
        }
    }
}
