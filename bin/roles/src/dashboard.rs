//! Serves the web dashboard on the API server's port.

use std::sync::Arc;

use corten_apiserver::{Body, Caller, Extension, Incoming, Server, accepts_gzip};
use corten_base::Random;
use futures::future::{BoxFuture, FutureExt};
use http_body_util::{BodyExt, Full};

/// Adds the dashboard to a server.
pub(crate) fn serve(server: &Server, random: Random) {
    server.add_extension(corten_dashboard::PREFIX, Arc::new(Dashboard(random)));
}

struct Dashboard(Random);

impl Extension for Dashboard {
    fn handle(&self, _: Option<Caller>, request: http::Request<Incoming>) -> BoxFuture<'_, http::Response<Body>> {
        let (path, use_gzip) = (request.uri().path(), accepts_gzip(request.headers()));
        let response = corten_dashboard::EMBEDDED.respond(request.method(), path, use_gzip, &self.0);
        std::future::ready(response.map(|body| Full::new(body).boxed_unsync())).boxed()
    }

    fn is_trusted(&self) -> bool {
        true
    }
}
