//! Forward authentication: a service sees the head of each request, and allows it with a 2xx status.

use bytes::Bytes;
use corten_routes::ForwardAuth;
use http::header::{CONTENT_LENGTH, HOST, SET_COOKIE};
use http::{HeaderMap, HeaderName};

use crate::proxy::body::Content;
use crate::proxy::exchange::Exchange;
use crate::proxy::headers::remove_hop_by_hop;
use crate::proxy::response::{Failure, Response, redirect};
use crate::proxy::router::{Router, Rule};

/// Returns the response for the client if the service denies the request.
pub(super) async fn ask(
    router: &Router,
    config: &ForwardAuth,
    rule: &Rule,
    exchange: &Exchange,
    headers: &mut HeaderMap,
) -> Result<Option<Response>, Failure> {
    let unavailable = |cause| Failure::new(503, "the authentication service is unavailable").because(cause);
    let client = rule.auth_client.get_or_init(|| router.client(&config.service)).clone();
    let request = describe(&config.service.url, exchange, headers).map_err(|error| unavailable(error.to_string()))?;
    let mut verdict = client.map_err(unavailable)?.send(request).await.map_err(unavailable)?;
    match (verdict.status().as_u16(), &config.sign_in_url) {
        (200..=299, _) => {
            for name in config.response_headers.iter().filter_map(|name| name.parse::<HeaderName>().ok()) {
                copy(&name, verdict.headers(), headers);
            }
            Ok(None)
        }
        (401, Some(url)) => {
            let mut response = redirect(302, &sign_in_url(url, exchange))?;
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
fn describe(url: &str, exchange: &Exchange, headers: &HeaderMap) -> http::Result<http::Request<Bytes>> {
    let mut request = http::Request::get(url)
        .header("x-forwarded-method", exchange.method.as_str())
        .header("x-forwarded-uri", exchange.target())
        .header("x-original-method", exchange.method.as_str())
        .header("x-original-url", exchange.origin() + exchange.target())
        .body(Bytes::new())?;
    let copied = headers.iter().filter(|(name, _)| *name != HOST && *name != CONTENT_LENGTH);
    request.headers_mut().extend(copied.map(|(name, value)| (name.clone(), value.clone())));
    remove_hop_by_hop(request.headers_mut());
    super::remove_cookies(request.headers_mut());
    Ok(request)
}

fn copy(name: &HeaderName, from: &HeaderMap, to: &mut HeaderMap) {
    to.remove(name);
    to.extend(from.get_all(name).iter().map(|value| (name.clone(), value.clone())));
}

/// Expands the variables, and adds the parameter `rd` with the request's URL unless there is one.
fn sign_in_url(template: &str, exchange: &Exchange) -> String {
    let escape = |text: &str| url::form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>();
    let target = exchange.target().replace('$', "%24").replace('&', "%26");
    let values = [exchange.scheme(), &exchange.host(), exchange.authority(), &target, &escape(exchange.target())];
    let variables = ForwardAuth::VARIABLES.into_iter().zip(values);
    let url = variables.fold(template.to_owned(), |url, (name, value)| url.replace(name, value));
    if template.contains("?rd=") || template.contains("&rd=") {
        return url;
    }
    format!("{url}{}rd={}", if url.contains('?') { '&' } else { '?' }, escape(&(exchange.origin() + exchange.target())))
}
