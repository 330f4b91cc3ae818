//! Keeps a running node in line with the cluster options.

pub(crate) mod file_watch;
mod guard;
mod live;
mod reconcile;
mod records;
mod routes;
mod servers;
pub(crate) mod worker;

use std::sync::Arc;

use corten_apiserver::Server;
use corten_base::Tasks;
use corten_client::Informers;
use corten_store::Store;
use futures::FutureExt;

pub use live::LiveConfig;
pub(crate) use servers::RECORDS as SERVER_RECORDS;
use servers::Servers;

/// Adds the routes and the admission check to a server, and starts to reconcile. `secret` is known to all servers, and
/// to no one else.
pub(crate) fn start(
    live: &LiveConfig,
    server: &Arc<Server>,
    store: &Store,
    informers: &Informers,
    secret: &str,
    tasks: &Tasks,
) {
    let servers = Arc::new(Servers {
        live: live.clone(),
        server: Arc::downgrade(server),
        store: store.clone(),
        nodes: informers.get(),
        secret: secret.to_owned(),
        writing: tokio::sync::Mutex::default(),
    });
    guard::install(server, Arc::clone(&servers));
    routes::serve(server, &servers, tasks.cancelled());
    tasks.spawn("config", tasks.cancelled().run_until_cancelled_owned(reconcile::run(servers).boxed()).map(drop));
}
