//! The reconcile loops. Each runs once at the start, then whenever the API or the kernel reports a change.

use std::io;
use std::sync::Arc;

use corten_base::blocking;
use corten_client::Informers;

use crate::problems::{RETRY_DELAY, Source};
use crate::service_cache::ServiceCache;
use crate::services::{self, ServiceProxy};
use crate::state::State;
use crate::{firewall, host, overlay, policy, policy_routing, probe};

/// Runs all loops. Returns only if one cannot subscribe to the kernel's notifications.
pub(crate) async fn run(state: &Arc<State>, enforcer: &Arc<policy::Enforcer>, informers: &Informers) -> io::Result<()> {
    // A write of the previous run would otherwise see the emptied cache, and remove the rules of all Services.
    drop(state.rule_sync.lock().await);
    state.resolvers.suspend();
    *state.services.write() = ServiceCache::default();
    let table = ServiceProxy::new(&state.config)?;
    let port_id = table.port_id()?;
    tokio::select! {
        result = services::run(state, informers, table) => result,
        result = overlay::run(state, informers, port_id) => result,
        result = policy::run(state, enforcer, informers) => result,
        result = reconcile_links_and_routes(state) => result,
        result = firewall::run(&state.config, port_id, &state.firewall, &state.problems) => result,
        result = probe::run(state) => result,
    }
}

async fn reconcile_links_and_routes(state: &Arc<State>) -> io::Result<()> {
    let mut events = host::events(&state.config)?;
    loop {
        let shared = Arc::clone(state);
        let pass = move || {
            (
                [host::enable_forwarding(&shared.config), policy_routing::reconcile(&shared.config)],
                shared.reconcile_host(),
            )
        };
        let (settings, repaired) = blocking(pass).await?;
        tracing::debug!(succeeded = repaired.is_ok(), "checked pod links and routes");
        if let Ok(count @ 1..) = repaired {
            tracing::info!(count, "restored pod links and routes");
        }
        let problems = settings.into_iter().filter_map(Result::err);
        state.problems.report(Source::Host, problems.chain(repaired.as_ref().err().map(host::problem)));
        if repaired.is_err() {
            tokio::time::sleep(RETRY_DELAY).await;
        } else {
            events.changed(|message| host::is_relevant(&state.config, message)).await;
        }
    }
}
