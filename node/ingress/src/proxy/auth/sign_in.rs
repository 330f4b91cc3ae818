//! The paths at which a browser signs in and out.

use corten_oidc::{Attempt, Expected};
use http::header::{ACCEPT, CACHE_CONTROL};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method};

use super::Provider;
use super::cookies::SESSION;
use crate::proxy::exchange::Exchange;
use crate::proxy::response::{Failure, Response, redirect};
use crate::proxy::router::{Router, Site};
use crate::proxy::{headers, rewrite};

/// The proxy's own paths on every host.
pub(in crate::proxy) const PATH_PREFIX: &str = "/.corten/";
/// Followed by the attempt's state, so that several tabs can sign in at once.
const ATTEMPT: &str = "attempt-";
const MAX_ATTEMPTS: usize = 5;
const ATTEMPT_SECONDS: u32 = 15 * 60;
/// Makes the provider ask for credentials again. It would otherwise sign the user back in at once.
const SIGNED_OUT: &str = "signed-out";
const SIGNED_OUT_SECONDS: u32 = 30 * 24 * 60 * 60;
const MAX_RETURN_BYTES: usize = 2048;

/// Responds to a request without a session. Only a navigation can follow a redirect to the provider.
pub(super) async fn challenge(
    provider: &Provider,
    exchange: &Exchange,
    headers: &HeaderMap,
) -> Result<Response, Failure> {
    let is_navigation = matches!(exchange.method, Method::GET | Method::HEAD)
        && headers.get("sec-fetch-mode").is_none_or(|mode| mode == "navigate")
        && !headers.get(ACCEPT).is_some_and(|types| types.as_bytes().starts_with(b"application/json"))
        && !headers::is_websocket(headers);
    if !is_navigation {
        return Err(Failure::new(401, format!("sign in at {PATH_PREFIX}sign-in, or send a bearer token")));
    }
    begin(provider, exchange, headers, Some(exchange.target()).filter(|it| is_local(it)).unwrap_or("/")).await
}

pub(in crate::proxy) async fn serve(
    router: &Router,
    site: &Site,
    exchange: &Exchange,
    request: &Parts,
) -> Result<Response, Failure> {
    let mut keys: Vec<&str> = site.rules.iter().filter_map(|rule| rule.session_provider()).collect();
    keys.sort_unstable();
    keys.dedup();
    let providers: Vec<&Provider> = keys.iter().filter_map(|key| router.provider(key).ok()).collect();
    let first = keys.first().ok_or(Failure::new(404, "no route of this host has sign-in"))?;
    if !exchange.is_secure {
        return rewrite::redirect_to_https(exchange);
    }
    let target = parameter(exchange, "return").unwrap_or_else(|| "/".to_owned());
    if !is_local(&target) {
        return Err(Failure::new(400, "the parameter return must be a path on this host"));
    }
    match &exchange.uri.path()[PATH_PREFIX.len()..] {
        "sign-in" => {
            let rule = site.route(target.split(['?', '#']).next().unwrap_or_default(), request).ok();
            let provider = router.provider(rule.and_then(|rule| rule.session_provider()).unwrap_or(first))?;
            begin(provider, exchange, &request.headers, &target).await
        }
        "callback" => finish(&providers, exchange, &request.headers).await,
        "sign-out" if request.headers.get("sec-fetch-site").is_some_and(|site| site == "cross-site") => {
            Err(Failure::new(403, "another site may not sign you out"))
        }
        "sign-out" => {
            let mut response = go_to(&(exchange.origin() + &target))?;
            for Provider { jar, .. } in providers {
                jar.seal(SIGNED_OUT, &(), SIGNED_OUT_SECONDS, exchange, response.headers_mut())?;
                jar.delete(SESSION, 0, &request.headers, response.headers_mut());
            }
            Ok(response)
        }
        _ => Err(Failure::new(404, "the paths here are sign-in, sign-out and callback")),
    }
}

async fn begin(
    provider: &Provider,
    exchange: &Exchange,
    headers: &HeaderMap,
    target: &str,
) -> Result<Response, Failure> {
    let Provider { config, oidc, jar } = provider;
    let attempt = Attempt::new(&exchange.shared().random, format!("{}{PATH_PREFIX}callback", exchange.origin()));
    let mut url = oidc.authorization_url(&config.registration, &attempt).await?;
    if jar.open::<()>(SIGNED_OUT, exchange, headers).is_some() {
        url.query_pairs_mut().append_pair("prompt", "login");
    }
    let (mut response, purpose) = (go_to(url.as_str())?, format!("{ATTEMPT}{}", attempt.state));
    jar.seal(&purpose, &(attempt, target), ATTEMPT_SECONDS, exchange, response.headers_mut())?;
    jar.delete(ATTEMPT, MAX_ATTEMPTS - 1, headers, response.headers_mut());
    Ok(response)
}

async fn finish(providers: &[&Provider], exchange: &Exchange, headers: &HeaderMap) -> Result<Response, Failure> {
    let purpose = format!("{ATTEMPT}{}", parameter(exchange, "state").unwrap_or_default());
    let found =
        providers.iter().find_map(|it| Some((it, it.jar.open::<(Attempt, String)>(&purpose, exchange, headers)?)));
    let (Provider { config, oidc, jar }, (attempt, target)) =
        found.ok_or(Failure::new(400, "this sign-in has expired or began in another browser; open the page again"))?;
    if parameter(exchange, "iss").is_some_and(|issuer| issuer != config.issuer.url) {
        return Err(Failure::new(400, "this sign-in began at another provider"));
    }
    let Some(code) = parameter(exchange, "code") else {
        let error = parameter(exchange, "error").unwrap_or_default();
        return Err(Failure::new(403, format!("the provider refused the sign-in: {error:.100}")));
    };
    let expected = Expected { audience: &config.registration.client_id, algorithms: &[], now: exchange.now() };
    let mut claims = oidc.user_info(oidc.redeem(&config.registration, &attempt, &code, expected).await?).await?;
    claims
        .0
        .retain(|name, _| !["at_hash", "c_hash", "exp", "iat", "jti", "nbf", "nonce", "picture"].contains(&&**name));
    let mut response = go_to(&(exchange.origin() + &target))?;
    jar.seal(SESSION, &claims, config.session_seconds, exchange, response.headers_mut())?;
    [SIGNED_OUT, &purpose].into_iter().for_each(|purpose| jar.delete(purpose, 0, headers, response.headers_mut()));
    Ok(response)
}

/// Whether a browser can be sent to `target` without leaving the host or signing in again.
fn is_local(target: &str) -> bool {
    target.strip_prefix('/').is_some_and(|rest| !rest.starts_with(['/', '\\']))
        && !target.starts_with(PATH_PREFIX)
        && !target.contains(char::is_control)
        && target.len() <= MAX_RETURN_BYTES
}

fn parameter(exchange: &Exchange, name: &str) -> Option<String> {
    let mut pairs = url::form_urlencoded::parse(exchange.uri.query()?.as_bytes());
    pairs.find(|(key, _)| key == name).map(|(_, value)| value.into_owned())
}

fn go_to(url: &str) -> Result<Response, Failure> {
    let mut response = redirect(302, url)?;
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}
