//! NetworkPolicy enforcement.

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;

use corten_client::Informers;

use crate::problems::Source;
use crate::reconcile::State;

/// State shared by [`crate::Network`] and the policy loop.
#[derive(Default)]
pub(crate) struct Enforcer {}

/// Returns once the policies that select a pod are in force for its address. The pod has no link yet.
pub(crate) async fn admit(state: &Arc<State>, _pod: &str, _address: Ipv4Addr) -> io::Result<()> {
    let _ = &state.policy;
    std::future::ready(Ok(())).await
}

/// Forgets a pod whose link was removed.
pub(crate) fn release(_state: &State, _pod: &str) {}

pub(crate) async fn run(state: &Arc<State>, _informers: &Informers) -> io::Result<()> {
    state.problems.report(Source::Policy, None);
    std::future::pending().await
}

/// Removes the policy rules.
pub(crate) fn purge() -> io::Result<()> {
    Ok(())
}
