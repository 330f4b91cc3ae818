//! The stages of a request: validation, routing, access control, and the rule's action.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use corten_routes::{Action, CHALLENGE_PATH, Settings, Template, path};
use http::header::{CONNECTION, CONTENT_LENGTH, ORIGIN, SET_COOKIE};
use http::request::Parts;
use http::{HeaderValue, Method, StatusCode, Version};
use http_body::Body;
use hyper::body::Incoming;

use super::body::{ClientBody, Content, ResponseBody};
use super::connection::Connection;
use super::exchange::Exchange;
use super::response::{Failure, Response, redirect, text};
use super::router::{Router, Site};
use super::rule::Rule;
use super::variables::Scope;
use super::{auth, cors, headers, outcome, rewrite, upstream};

/// The proxy's health check on every host, and that of ingress-nginx on hosts without rules.
const HEALTH_PATH: &str = "/.corten/healthz";
const DEFAULT_HEALTH_PATH: &str = "/healthz";

pub(super) async fn handle(
    connection: Arc<Connection>,
    request: http::Request<Incoming>,
) -> Result<http::Response<ResponseBody>, Infallible> {
    let (mut request, mut body) = ClientBody::wrap(request).into_parts();
    let unread = body.unread();
    let mut exchange = Exchange::begin(connection, &request, !body.is_end_stream());
    let origin = request.headers.get(ORIGIN).cloned();
    let result = respond(&mut exchange, &mut request, body).await;
    unread.discard_briefly().await;
    let mut closes = exchange.shared().is_draining.load(Ordering::Relaxed);
    let mut response = result.unwrap_or_else(|failure| {
        closes |= failure.closes_connection();
        let response = failure.response();
        exchange.error = Some(failure.cause.map_or(failure.message, Into::into));
        response
    });
    if let Some(rule) = &exchange.rule {
        // The authentication service may have renewed its session.
        for cookie in exchange.auth_headers.iter().flat_map(|headers| headers.get_all(SET_COOKIE)) {
            response.headers_mut().append(SET_COOKIE, cookie.clone());
        }
        rule.response_headers.apply(response.headers_mut());
        rule.route.cors.iter().for_each(|policy| cors::apply(policy, origin.as_ref(), response.headers_mut()));
        Scope { exchange: &exchange, headers: &request.headers }.complete(rule, &mut response);
    }
    if closes && exchange.version != Version::HTTP_2 && response.status() != StatusCode::SWITCHING_PROTOCOLS {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    // hyper omits the body of a response to HEAD only over HTTP/1.1, and HTTP/2 clients reject one.
    if exchange.method == Method::HEAD
        && let Content::Local(data) = response.body_mut()
        && let Some(data) = data.take()
    {
        response.headers_mut().insert(CONTENT_LENGTH, HeaderValue::from(data.len()));
    }
    exchange.status = response.status().as_u16();
    if response.status().is_redirection() && exchange.error.is_none() {
        exchange.error = outcome::redirect_error(&exchange, response.headers()).map(Into::into);
    }
    exchange.set_waiting(false);
    Ok(response.map(|content| ResponseBody { content, exchange }))
}

async fn respond(exchange: &mut Exchange, request: &mut Parts, body: ClientBody) -> Result<Response, Failure> {
    if request.version == Version::HTTP_2 {
        let slot = exchange.shared().limiter.acquire(exchange.connection.peer, exchange.connection.is_balancer);
        exchange.slot = Some(slot.ok_or(Failure::new(503, "too many requests are in progress"))?);
    }
    let router = exchange.connection.worker.router();
    // Health checks often name no host.
    if request.uri.path() == HEALTH_PATH || (request.uri.path() == DEFAULT_HEALTH_PATH && !headers::has_host(request)) {
        return Ok(healthy(exchange));
    }
    headers::validate(exchange, request)?;
    headers::sanitize(exchange, &mut request.headers, &router.settings.trusted_proxies);
    if let Some(response) = answer_challenge(&router.settings, exchange) {
        return Ok(response);
    }
    let site = match router.site(exchange.connection.port, &exchange.host()) {
        Some(site) => site,
        None if request.uri.path() == DEFAULT_HEALTH_PATH => return Ok(healthy(exchange)),
        None => return Err(Failure::new(404, "no route matches this host")),
    };
    router.check_server_name(site, exchange.connection.server_name.as_deref())?;
    if exchange.uri.path().starts_with(auth::PATH_PREFIX) {
        return Box::pin(auth::serve(&router, site, exchange, request)).await;
    }
    headers::remove_lookalikes(&mut request.headers, &site.identity_headers);
    let rule = site.route(&path::strict(exchange.uri.path()), request);
    let rule = Arc::clone(rule.inspect_err(|_| exchange.closest_rule = site.rules.last().cloned())?);
    exchange.rule = Some(Arc::clone(&rule));
    if rule.is_guarded()
        && let Some(response) = Box::pin(admit(&router, site, &rule, exchange, request)).await?
    {
        return Ok(response);
    }
    // A long request must not keep an old table in memory.
    drop(router);
    match &rule.action {
        _ if rule.requires_tls && !exchange.is_secure => rewrite::redirect_to_https(exchange),
        Action::Refuse => Err(Failure::new(503, "the route's configuration is invalid; see its events")),
        Action::RedirectTo(status, location) => {
            redirect(*status, &Scope { exchange, headers: &request.headers }.url(&Template::lenient(location)))
        }
        Action::Redirect(target) => redirect(target.status, &rewrite::location(target, &rule.matcher, exchange)),
        Action::Forward(_) => {
            auth::remove_cookies(&mut request.headers);
            upstream::forward(&rule, exchange, request, body).await
        }
    }
}

/// Applies access control. Returns a response if the request ends here.
async fn admit(
    router: &Router,
    site: &Site,
    rule: &Rule,
    exchange: &mut Exchange,
    request: &mut Parts,
) -> Result<Option<Response>, Failure> {
    if !exchange.is_secure && (rule.requires_tls || rule.session_provider().is_some()) {
        return rewrite::redirect_to_https(exchange).map(Some);
    }
    let needs_user = auth::check_address(&rule.route.access, exchange.client)?;
    exchange.admission = rule.throttle(exchange.shared(), exchange.client)?;
    // A preflight request has no credentials, and never reaches the backend.
    match rule.route.cors.as_ref().and_then(|policy| cors::preflight(policy, request)) {
        Some(response) => Ok(Some(response)),
        None if needs_user => auth::check_user(router, site, rule, exchange, &mut request.headers).await,
        None => Ok(None),
    }
}

fn healthy(exchange: &mut Exchange) -> Response {
    exchange.is_health_check = true;
    text(200, "ok\n".to_owned())
}

/// Answers an ACME HTTP-01 challenge. The response proves control only for the cluster's own account.
fn answer_challenge(settings: &Settings, exchange: &Exchange) -> Option<Response> {
    let token = exchange.uri.path().strip_prefix(CHALLENGE_PATH)?;
    let is_token = token.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'));
    let thumbprint = settings.acme_thumbprint.as_ref().filter(|_| settings.acme_hosts.contains(&*exchange.host()))?;
    is_token.then(|| text(200, format!("{token}.{thumbprint}")))
}

#[cfg(test)]
mod tests {
    /// Every request copies this future several times, so optional stages are boxed.
    #[test]
    fn the_state_of_a_request_is_small() {
        fn size<A, B, F>(_: impl Fn(A, B) -> F) -> usize {
            size_of::<F>()
        }
        let bytes = size(super::handle);
        assert!(bytes <= 3200, "{bytes} bytes");
    }
}
