//! Starts the ingress controller, and serves the routing table and the references of its objects to the nodes.

use std::sync::Arc;

use corten_admin_api::routes::INGRESS;
use corten_api::status::Status;
use corten_apiserver::{Response, RouteRequest};
use corten_client::Key;
use corten_ingress_controller::{Config, Controller, Reader};
use corten_routes::FEED_VERSIONS;
use corten_server::{ServerContext, require_method};
use futures::StreamExt;
use http_body_util::{BodyExt, Full};

pub(crate) fn start(cx: &Arc<ServerContext>) -> anyhow::Result<Arc<Controller>> {
    let (config, options) = (cx.started(), &cx.started().options);
    let settings = Config {
        acme: crate::options::acme(options)?.filter(|_| !options.passive),
        trusted_proxies: options.ingress_trusted_proxies.clone(),
        replaces: options.ingress_replaces.clone(),
        default_certificate: (options.ingress_default_certificate.as_ref())
            .and_then(|key| key.split_once('/'))
            .map(|(namespace, name)| Key::new(namespace, name)),
        internal_ranges: config.network().ranges.all(),
        has_address_pool: !options.load_balancer_pool.is_empty(),
        reserved_ports: [config.node().api_port, options.peer_port]
            .into_iter()
            .chain(options.etcd_listen.map(|it| it.port()))
            .collect(),
        cluster_secret: cx.pki.service_account_key().to_owned(),
    };
    let controller = Controller::new(settings, cx.informers.clone(), cx.clock.clone());
    cx.tasks.spawn_until_stopped("ingress-controller", Arc::clone(&controller).run());
    cx.serve(INGRESS, &Arc::new((Arc::clone(cx), Arc::clone(&controller))), handle);
    Ok(controller)
}

async fn handle(state: Arc<(Arc<ServerContext>, Arc<Controller>)>, request: RouteRequest) -> Result<Response, Status> {
    require_method(&request, &[http::Method::GET])?;
    let ((cx, controller), node) = (&*state, request.node("only nodes can read the routing table")?);
    match &request.path[..] {
        [path] => {
            let version = FEED_VERSIONS.into_iter().find(|it| it.path == *path).ok_or_else(Status::no_such_path)?;
            let is_server = node == cx.name();
            let lines = controller.feed(Reader { node: node.to_owned(), is_server, version });
            // This server's own node cannot ask another, and its routes follow the informers.
            cx.api()?.feed_lines(lines.boxed(), !is_server)
        }
        [first, route @ ..] if first == "objects" => {
            let body = serde_json::to_vec(&controller.reference(&route.join("/"))?).map_err(Status::internal)?;
            Ok(Response::new(Full::from(body).map_err(|never| match never {}).boxed_unsync()))
        }
        _ => Err(Status::no_such_path()),
    }
}
