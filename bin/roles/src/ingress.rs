//! Starts the ingress controller, and serves the routing table and the references of its objects to the nodes.

use std::sync::Arc;

use corten_admin_api::routes::INGRESS;
use corten_api::status::Status;
use corten_apiserver::{Body, RouteRequest};
use corten_base::Tasks;
use corten_client::Key;
use corten_ingress_controller::{Config, Controller, Reader};
use corten_routes::{FEED_VERSION, version_1};
use corten_store::Role;
use futures::{FutureExt, StreamExt};
use http_body_util::{BodyExt, Full, StreamBody};

use crate::{ControlPlane, ControlPlaneConfig};

pub(crate) fn start(
    plane: &ControlPlane,
    config: &ControlPlaneConfig,
    tasks: &Tasks,
) -> anyhow::Result<Arc<Controller>> {
    let settings = Config {
        acme: config.options().acme()?.filter(|_| !config.options().passive),
        trusted_proxies: config.options().ingress_trusted_proxies.clone(),
        replaces: config.options().ingress_replaces.clone(),
        default_certificate: (config.options().ingress_default_certificate.as_ref())
            .and_then(|key| key.split_once('/'))
            .map(|(namespace, name)| Key::new(namespace, name)),
        internal_ranges: config.ranges().all(),
        has_address_pool: !config.options().load_balancer_pool.is_empty(),
        reserved_ports: [config.node().api_port, config.options().peer_port]
            .into_iter()
            .chain(config.options().etcd_listen.map(|it| it.port()))
            .collect(),
        cluster_secret: plane.pki().service_account_key().to_owned(),
    };
    let controller = Controller::new(settings, plane.informers().clone(), config.clock.clone());
    tasks.spawn(
        "ingress-controller",
        tasks.cancelled().run_until_cancelled_owned(Arc::clone(&controller).run()).map(drop),
    );
    let (weak, own_node, role, stop) =
        (Arc::downgrade(&controller), config.node().name.clone(), plane.role(), tasks.cancelled());
    let serve = move |request: RouteRequest| {
        let (node, mut role) = (requesting_node(&request)?, role.clone());
        let controller = weak.upgrade().ok_or_else(Status::no_such_path)?;
        match &request.path[..] {
            [version] if version == FEED_VERSION || version == version_1::FEED_VERSION => {}
            [first, route @ ..] if first == "objects" => {
                let body = serde_json::to_vec(&controller.reference(&route.join("/"))?).map_err(Status::internal)?;
                return Ok(http::Response::new(Full::from(body).map_err(|never| match never {}).boxed_unsync()));
            }
            _ => return Err(Status::no_such_path()),
        }
        let is_own = node == own_node;
        let needs_version_1 = request.path == [version_1::FEED_VERSION];
        let reader = Reader { node: node.to_owned(), is_server: is_own, needs_version_1 };
        let feed = controller.feed(reader);
        // A worker then asks a server whose copy of the store is current.
        let disconnected = async move { drop(role.wait_for(|role| !is_own && *role == Role::Disconnected).await) };
        let feed = feed.take_until(stop.clone().run_until_cancelled_owned(disconnected));
        Ok(http::Response::<Body>::new(StreamBody::new(feed.map(http_body::Frame::data).map(Ok)).boxed_unsync()))
    };
    plane.server().add_route(INGRESS, move |request| std::future::ready(serve(request)).boxed());
    Ok(controller)
}

fn requesting_node(request: &RouteRequest) -> Result<&str, Status> {
    if request.method != http::Method::GET {
        return Err(Status::method_not_allowed());
    }
    let is_node = request.user.groups.iter().any(|group| group == "system:nodes");
    let name = request.user.name.strip_prefix("system:node:").filter(|_| is_node);
    name.ok_or_else(|| Status::failure(403, "Forbidden", "only nodes can read the routing table"))
}
