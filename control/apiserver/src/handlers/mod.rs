//! Request handlers, and the router that picks one. Requests arrive here authenticated and authorized.

pub(crate) mod components;
pub(crate) mod documents;
pub(crate) mod fan_out;
pub(crate) mod health;
pub(crate) mod log_search;
mod metrics_history;
mod own_namespaces;
pub(crate) mod proxy;
pub(crate) mod sign_in;
mod subresources;
mod verbs;
mod virtual_kinds;

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use corten_admin_api::{Route, routes};
use corten_api::names::Scope;
use corten_api::status::Status;
use corten_base::metrics::Exposition;
use corten_kinds::Subresource;
use http::{HeaderValue, Method, StatusCode};

use crate::aggregator::Aggregator;
use crate::audit::AuditLog;
use crate::authn::Authenticator;
use crate::authz::Authorizer;
use crate::discovery::{self, openapi, openid};
use crate::flow_control::Flows;
use crate::flow_control::memory::RequestMemory;
use crate::flow_control::parking::Parking;
use crate::http::request::Request;
use crate::http::response::{self, Response};
use crate::http::route::Target;
use crate::kubelet::NodeDialer;
use crate::metrics::Metrics;
use crate::sessions::Sessions;
use crate::version;
use crate::write::Pipeline;

use documents::Documents;
use health::Health;
pub(crate) use verbs::watch::Watches;
use verbs::{create, delete, options, patch, read, update, watch};

const METRICS_CONTENT_TYPE: HeaderValue = HeaderValue::from_static(corten_base::metrics::CONTENT_TYPE);

/// Returns what the deletion of the Node with this name would lose.
type NodeDeletionWarning = Box<dyn Fn(String) -> futures::future::BoxFuture<'static, Option<String>> + Send + Sync>;

/// The dependencies of all handlers. Only routers see this; each handler receives the parts that it uses.
pub(crate) struct Handlers {
    pub(crate) pipeline: Arc<Pipeline>,
    pub(crate) authenticator: Authenticator,
    pub(crate) authorizer: Arc<Authorizer>,
    pub(crate) sessions: Sessions,
    pub(crate) watches: Arc<Watches>,
    pub(crate) dialer: Arc<dyn NodeDialer>,
    pub(crate) aggregator: Aggregator,
    pub(crate) audit: OnceLock<AuditLog>,
    pub(crate) health: Health,
    pub(crate) documents: Documents,
    pub(crate) node_deletion_warning: OnceLock<NodeDeletionWarning>,
    pub(crate) openapi: openapi::Cache,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) flows: Flows,
    pub(crate) parking: Parking,
    pub(crate) memory: RequestMemory,
    pub(crate) log_searches: log_search::SearchLimiter,
    /// Where clients reach this server.
    pub(crate) address: SocketAddr,
}

impl Handlers {
    /// Handles a request on a resource. The handlers are boxed, because this future is moved several times.
    pub(crate) async fn resource(
        &self,
        request: Request,
        target: Target,
        verb: &'static str,
    ) -> Result<Response, Status> {
        // A subresource has its own kind, so the deprecation of a built-in parent does not apply.
        let deprecation =
            target.kind.deprecation().filter(|_| target.subresource.is_none() || target.kind.custom().is_some());
        request.warnings.extend(deprecation.into_iter().map(str::to_owned).collect());
        let all_namespaces = target.kind.scope() == Scope::Namespaced && target.namespace.is_none();
        if all_namespaces && !["list", "watch"].contains(&verb) {
            return Err(Status::method_not_allowed());
        }
        if target.subresource.is_none() && !target.kind.verbs().contains(&verb) {
            return Err(Status::method_not_allowed());
        }
        // The query parameters of a connection are for its backend.
        if !target.subresource.is_some_and(subresources::is_connection) {
            options::write(&request, verb)?;
        }
        if target.kind.is_virtual() {
            return Box::pin(virtual_kinds::route(self, &request, &target, verb)).await;
        }
        if target.subresource.is_some() {
            return Box::pin(subresources::route(self, request, &target, verb)).await;
        }
        let pipeline = &*self.pipeline;
        match verb {
            "get" => read::get(pipeline.storage(), &request, &target).await,
            "list" => {
                Box::pin(read::list(pipeline.storage(), &self.memory, self.watches.messages(), &request, &target)).await
            }
            "watch" => Box::pin(watch::watch(&self.watches, &request, target)).await,
            "create" if target.name.is_none() => Box::pin(create::create(pipeline, &request, &target)).await,
            "update" if target.name.is_some() => Box::pin(update::update(pipeline, &request, &target)).await,
            "patch" if target.name.is_some() => Box::pin(patch::patch(pipeline, &request, &target)).await,
            "delete" => {
                let names = target.kind.names();
                if names.group.is_empty()
                    && names.plural == "nodes"
                    && let Some((warn, node)) = self.node_deletion_warning.get().zip(target.name.clone())
                {
                    request.warnings.extend(warn(node).await.into_iter().collect());
                }
                Box::pin(delete::delete(pipeline, &request, &target)).await
            }
            "deletecollection" => Box::pin(delete::delete_collection(pipeline, &request, &target)).await,
            _ => Err(Status::method_not_allowed()),
        }
    }

    /// Handles a request on a non-resource path.
    pub(crate) async fn non_resource(&self, request: &Request) -> Result<Response, Status> {
        if let Some(response) = openid::serve(&self.authenticator.tokens, self.address, request) {
            return response;
        }
        let parts: Vec<&str> = request.path.split('/').filter(|part| !part.is_empty()).collect();
        if let ["corten", "v1", name, rest @ ..] = parts.as_slice() {
            return match Route::named(name).ok_or_else(Status::no_such_path)? {
                routes::DASHBOARD if request.path == routes::DASHBOARD.path() => {
                    Box::pin(sign_in::create_code(&self.sessions, request)).await
                }
                routes::METRICS => {
                    let storage = self.pipeline.storage();
                    Box::pin(metrics_history::serve(storage, &self.authorizer, &*self.dialer, request, rest)).await
                }
                routes::LOGS if rest.is_empty() => log_search::serve(self, request).await,
                routes::NAMESPACES if rest.is_empty() => {
                    own_namespaces::serve(self.pipeline.storage(), &self.authorizer, request)
                }
                route => self.documents.serve(request, route, rest).await,
            };
        }
        if request.method != Method::GET && request.method != Method::HEAD {
            return Err(Status::method_not_allowed());
        }
        let metrics =
            |out: Exposition| response::new(StatusCode::OK, METRICS_CONTENT_TYPE, response::full(out.finish()));
        let kinds = || self.pipeline.storage().kinds();
        let services = self.aggregator.services();
        match parts.as_slice() {
            [] => Ok(discovery::paths(&kinds(), &services, health::paths())),
            ["healthz" | "livez" | "readyz", ..] => health::serve(&self.health, request, &parts).await,
            ["metrics"] => {
                let mut out = Exposition::default();
                crate::metrics::collect::collect(&mut out, &self.metrics, self.pipeline.storage());
                crate::flow_control::metrics::collect(&mut out, &self.flows);
                crate::aggregator::metrics::collect(&mut out, &services);
                self.audit.get().inspect(|log| log.collect(&mut out));
                self.pipeline.admission().collect_metrics(&mut out);
                self.authenticator.expirations.collect(&mut out);
                Ok(metrics(out))
            }
            ["metrics", "slis"] => Ok(metrics(health::sli_metrics(&self.health).await)),
            ["version"] => Ok(response::plain(&version::version())),
            ["openapi", rest @ ..] => openapi::serve(&self.openapi, kinds(), &services, request, rest).await,
            _ => discovery::serve(&kinds(), &services, self.address, request, &parts),
        }
    }
}

/// Returns the Kubernetes verb of a resource request.
pub(crate) fn verb(request: &Request, target: &Target) -> Result<&'static str, Status> {
    let watched = target.watch || request.query.flag("watch");
    Ok(match (&request.method, &target.name, target.subresource) {
        // The legacy `/watch/` paths accept only GET.
        (method, ..) if target.watch && method != Method::GET => return Err(Status::method_not_allowed()),
        (&Method::HEAD, _, Some(Subresource::Proxy)) => "get",
        (&Method::OPTIONS, _, Some(Subresource::Proxy)) => "options",
        (&Method::GET, None, None) if watched => "watch",
        (&Method::GET, Some(_), None) if watched => "watch",
        (&Method::GET, None, _) => "list",
        (&Method::GET, ..) => "get",
        (&Method::POST, ..) => "create",
        (&Method::PUT, ..) => "update",
        (&Method::PATCH, ..) => "patch",
        (&Method::DELETE, None, _) => "deletecollection",
        (&Method::DELETE, ..) => "delete",
        _ => return Err(Status::method_not_allowed()),
    })
}
