//! The registry as an extension of the API server.

use std::sync::Arc;

use corten_apiserver::{Caller, Extension, Incoming, Response};
use corten_registry::{Registry, User};
use corten_server::ServerContext;
use futures::future::BoxFuture;

use crate::names::Names;
use crate::user::ClusterUser;

/// The running registry.
#[derive(Clone)]
pub struct ClusterRegistry {
    /// Its server.
    pub cx: Arc<ServerContext>,
    /// Its content.
    pub registry: Arc<Registry>,
    /// Its host names.
    pub names: Arc<Names>,
}

impl Extension for ClusterRegistry {
    fn handle(&self, caller: Option<Caller>, request: http::Request<Incoming>) -> BoxFuture<'_, Response> {
        let user = caller.map(|caller| Box::new(ClusterUser::new(caller, &self.names)) as Box<dyn User>);
        self.registry.handle(user, request)
    }
}
