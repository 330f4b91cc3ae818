//! Starts the ingress controller, and serves the routing table to the nodes.

use std::sync::Arc;

use corten_api::status::Status;
use corten_apiserver::{Body, RouteRequest};
use corten_base::Tasks;
use corten_ingress_controller::{Config, Controller};
use corten_store::Role;
use futures::{FutureExt, StreamExt};
use http_body_util::{BodyExt, StreamBody};

use crate::{ControlPlane, ControlPlaneConfig};

pub(crate) fn start(plane: &ControlPlane, config: &ControlPlaneConfig, tasks: &Tasks) -> Arc<Controller> {
    let settings = Config {
        acme: config.acme.clone(),
        trusted_proxies: config.trusted_proxies.clone(),
        has_address_pool: !config.load_balancer_pool.is_empty(),
        reserved_ports: [config.port, config.peer_port]
            .into_iter()
            .chain(config.etcd_listen.map(|it| it.port()))
            .collect(),
        cluster_secret: plane.pki().service_account_key().to_owned(),
    };
    let controller = Controller::new(settings, plane.informers().clone(), config.clock.clone());
    tasks.spawn(
        "ingress-controller",
        tasks.cancelled().run_until_cancelled_owned(Arc::clone(&controller).run()).map(drop),
    );
    let (weak, own_node, role, stop) =
        (Arc::downgrade(&controller), config.node_name.clone(), plane.role(), tasks.cancelled());
    let serve = move |request: RouteRequest| {
        let (node, mut role) = (requesting_node(&request)?, role.clone());
        let feed = weak.upgrade().ok_or_else(Status::no_such_path)?.feed(node.to_owned(), node == own_node);
        // A worker then asks a server whose copy of the store is current.
        let disconnected = async move { drop(role.wait_for(|role| *role == Role::Disconnected).await) };
        let feed = feed.take_until(stop.clone().run_until_cancelled_owned(disconnected));
        Ok(http::Response::<Body>::new(StreamBody::new(feed.map(http_body::Frame::data).map(Ok)).boxed_unsync()))
    };
    plane.server().add_route("ingress", move |request| std::future::ready(serve(request)).boxed());
    controller
}

fn requesting_node(request: &RouteRequest) -> Result<&str, Status> {
    if format!("/corten/v1/ingress/{}", request.path.join("/")) != corten_routes::FEED_PATH {
        return Err(Status::no_such_path());
    }
    if request.method != http::Method::GET {
        return Err(Status::method_not_allowed());
    }
    let is_node = request.user.groups.iter().any(|group| group == "system:nodes");
    let name = request.user.name.strip_prefix("system:node:").filter(|_| is_node);
    name.ok_or_else(|| Status::failure(403, "Forbidden", "only nodes can read the routing table"))
}
