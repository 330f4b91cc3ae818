//! Connects the registry to the other servers.

use std::io;
use std::sync::Arc;

use corten_registry::{Incoming, Members};
use corten_server::Peers;
use corten_store::{Snapshot, cluster_version};
use futures::future::{BoxFuture, FutureExt};

use crate::copies::INVENTORIES;

pub(crate) struct OtherServers(pub(crate) Arc<Peers>);

impl corten_registry::Servers for OtherServers {
    fn members(&self, snapshot: &Snapshot) -> Members {
        Peers::members(snapshot)
    }

    fn has_workers(&self, snapshot: &Snapshot) -> bool {
        INVENTORIES.names(snapshot).nth(1).is_some()
    }

    fn keys(&self) -> Vec<&'static str> {
        [&Peers::KEYS[..], &[cluster_version::KEY, INVENTORIES.key()]].concat()
    }

    fn send<'a>(
        &'a self,
        server: &'a str,
        request: http::Request<Incoming>,
    ) -> BoxFuture<'a, io::Result<http::Response<Incoming>>> {
        self.0.send(server, request).boxed()
    }
}
