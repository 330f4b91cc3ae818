//! Keeps a running node in line with the cluster's options and keys.

pub(crate) mod ca_rotation;
mod dual_stack;
pub(crate) mod file_watch;
mod guard;
mod live;
mod overlay;
mod reconcile;
mod records;
mod routes;
mod servers;
pub(crate) mod worker;

use std::sync::Arc;

use corten_apiserver::Server;
use corten_base::{Clock, Tasks};
use corten_client::Informers;
use corten_pki::Pki;
use corten_store::Store;
use futures::FutureExt;

pub use live::LiveConfig;
use servers::Servers;
pub(crate) use servers::{RECORDS as SERVER_RECORDS, is_restarting_for_options};

/// Adds the routes and the admission check to a server, and starts to reconcile.
pub(crate) fn start(
    live: &LiveConfig,
    server: &Arc<Server>,
    store: &Store,
    informers: &Informers,
    pki: &Arc<Pki>,
    clock: &Clock,
    tasks: &Tasks,
) {
    let servers = Arc::new(Servers {
        live: live.clone(),
        server: Arc::downgrade(server),
        store: store.clone(),
        nodes: informers.get(),
        pki: Arc::clone(pki),
        clock: clock.clone(),
        writing: tokio::sync::Mutex::default(),
    });
    guard::install(server, Arc::clone(&servers));
    ca_rotation::serve(server, Arc::clone(&servers));
    let record = ca_rotation::record_uses(Arc::clone(server), store.clone(), clock.clone()).boxed();
    tasks.spawn("key-uses", tasks.cancelled().run_until_cancelled_owned(record).map(drop));
    routes::serve(server, &servers, tasks.cancelled());
    tasks.spawn("config", tasks.cancelled().run_until_cancelled_owned(reconcile::run(servers).boxed()).map(drop));
}
