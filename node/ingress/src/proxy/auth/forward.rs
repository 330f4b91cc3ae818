//! Forward authentication: a service sees the head of each request, and allows it with a 2xx status.

use std::time::Duration;

use bytes::Bytes;
use corten_routes::{ForwardAuth, Template, path};
use http::header::{CONTENT_LENGTH, HOST, SET_COOKIE};
use http::{HeaderMap, HeaderName, Uri};

use crate::proxy::affinity::Preference;
use crate::proxy::body::{Content, RequestBody};
use crate::proxy::exchange::Exchange;
use crate::proxy::forwarded::FORWARDED_HOST;
use crate::proxy::headers::remove_hop_by_hop;
use crate::proxy::response::{Failure, Response, redirect};
use crate::proxy::router::{Router, Site};
use crate::proxy::rule::Rule;
use crate::proxy::upstream::{self, Destination};
use crate::proxy::variables::{Scope, escape};

const TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the response for the client if the service denies the request.
pub(super) async fn ask(
    router: &Router,
    site: &Site,
    config: &ForwardAuth,
    rule: &Rule,
    exchange: &mut Exchange,
    headers: &mut HeaderMap,
) -> Result<Option<Response>, Failure> {
    let unavailable = |cause| Failure::new(503, "the authentication service is unavailable").because(cause);
    let request = describe(config, rule, Scope { exchange, headers }).map_err(unavailable)?;
    let verdict = if config.service.url.is_empty() {
        ask_own_host(site, rule, exchange, request).await
    } else {
        let client = rule.auth_client.get_or_init(|| router.client(&config.service)).clone();
        client.map_err(unavailable)?.send(request).await
    };
    let mut verdict = verdict.map_err(unavailable)?;
    match (verdict.status().as_u16(), &config.sign_in_url) {
        (200..=299, _) => {
            for name in config.response_headers.iter().filter_map(|name| name.parse::<HeaderName>().ok()) {
                copy(&name, verdict.headers(), headers);
            }
            exchange.auth_headers = Some(Box::new(verdict.into_parts().0.headers));
            Ok(None)
        }
        (401, Some(url)) => {
            let parameter = config.return_parameter.as_deref().unwrap_or("rd");
            let mut response = redirect(302, &sign_in_url(url, parameter, Scope { exchange, headers }))?;
            copy(&SET_COOKIE, verdict.headers(), response.headers_mut());
            Ok(Some(response))
        }
        (301..=303 | 307 | 308 | 401 | 403 | 429, _) => {
            remove_hop_by_hop(verdict.headers_mut());
            Ok(Some(verdict.map(|body| Content::Local(Some(body)))))
        }
        (status, _) => Err(unavailable(format!("the authentication service returned {status}"))),
    }
}

/// Describes the request in the headers of both ingress-nginx and Traefik.
fn describe(config: &ForwardAuth, rule: &Rule, scope: Scope<'_>) -> Result<http::Request<Bytes>, String> {
    let Scope { exchange, headers } = scope;
    let target = config.target.as_ref().map(|target| scope.url(&Template::lenient(target)));
    if let Some(target) = &target {
        path::validate(target.split('?').next().unwrap_or_default()).map_err(|why| format!("auth-url: {why}"))?;
    }
    let request = http::Request::builder()
        .method(config.method.as_deref().unwrap_or("GET"))
        .uri(format!("{}{}", config.service.url, target.unwrap_or_default()))
        .header("x-auth-request-redirect", exchange.target())
        .header("x-forwarded-method", exchange.method.as_str())
        .header("x-forwarded-uri", exchange.target())
        .header("x-original-method", exchange.method.as_str())
        .header("x-original-url", exchange.origin() + exchange.target())
        .header("x-scheme", exchange.scheme());
    let mut request = request.body(Bytes::new()).map_err(|error| error.to_string())?;
    let described = request.headers_mut();
    let copied = headers.iter().filter(|(name, _)| *name != HOST && *name != CONTENT_LENGTH);
    described.extend(copied.map(|(name, value)| (name.clone(), value.clone())));
    // The service must decide about the host that selected the rule, whatever a load balancer has passed on.
    described.insert(FORWARDED_HOST, exchange.authority.clone());
    remove_hop_by_hop(described);
    rule.auth_templates.apply(scope, described);
    super::remove_cookies(described);
    Ok(request)
}

/// Sends the request to a rule of the same site. Resolving the host's name instead would let a client choose the
/// service, wherever a rule has a wildcard or no host.
async fn ask_own_host(
    site: &Site,
    guarded: &Rule,
    exchange: &Exchange,
    request: http::Request<Bytes>,
) -> Result<http::Response<Bytes>, String> {
    let (mut head, _) = request.into_parts();
    head.headers.entry(HOST).or_insert_with(|| exchange.authority.clone());
    let unusable = |uri: &Uri| {
        format!("{} needs a rule of this host and namespace that has a backend and no authentication", uri.path())
    };
    let found = site.route(&path::strict(head.uri.path()), &head).ok();
    let found = found.filter(|rule| rule.namespace() == guarded.namespace() && rule.route.access.user_checks() == 0);
    let found = found.and_then(|rule| Some((rule, &rule.backends[rule.choose_backend()?])));
    let (rule, backend) = found.ok_or_else(|| unusable(&head.uri))?;
    let request = upstream::build(rule, backend, exchange, &mut head, RequestBody::Empty).map_err(|it| it.message)?;
    let destination = Destination { worker: &exchange.connection.worker, rule, backend, preference: Preference::Any };
    destination.fetch(request, TIMEOUT, upstream::MAX_FETCHED_BYTES).await
}

fn copy(name: &HeaderName, from: &HeaderMap, to: &mut HeaderMap) {
    to.remove(name);
    to.extend(from.get_all(name).iter().map(|value| (name.clone(), value.clone())));
}

/// Expands the variables, and adds a parameter with the request's URL unless there is one.
fn sign_in_url(template: &str, parameter: &str, scope: Scope<'_>) -> String {
    let url = scope.url(&Template::lenient(template));
    if ['?', '&'].iter().any(|separator| template.contains(&format!("{separator}{parameter}="))) {
        return url;
    }
    let original = escape(&(scope.exchange.origin() + scope.exchange.target()));
    format!("{url}{}{parameter}={original}", if url.contains('?') { '&' } else { '?' })
}
