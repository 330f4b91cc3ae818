//! Checks the public URLs of a project from this machine.
//!
//! A temporary Ingress redirects a random path. That response proves that the host name leads to this cluster and belongs
//! to this namespace, and not to a former server. The same Ingress then orders the certificate, so a wrong DNS record
//! costs no failed order. It is deleted with the deployment's Lease.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use corten_api::api::core::v1::Event;
use corten_api::api::networking::v1::Ingress;
use corten_api::well_known::INGRESS_CLASS;
use corten_base::{Backoff, Random};
use corten_client::Wait;
use corten_http::{Proxies, Trust};
use http::StatusCode;
use http::header::{COOKIE, LOCATION, SET_COOKIE};
use kube::api::ListParams;
use serde_json::{Value, json};
use url::Url;

use super::Checks;
use super::lock::Lock;
use crate::cluster::{Cluster, concurrently};
use crate::commands::live;
use crate::names;
use crate::object::{Kind, Object, text};
use crate::translate::routes::Route;
use crate::translate::{Manifests, ingress};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for the proxy to start, or to load a route or certificate; and for a ready service to respond.
const ROUTE_TIMEOUT: Duration = Duration::from_secs(15);
/// The limit of browsers.
const MAX_REDIRECTS: usize = 20;
const CERTIFICATE_TIMEOUT: Duration = Duration::from_mins(5);
/// The events of an Ingress after which waiting does not help.
const FATAL_REASONS: [&str; 4] = ["CertificateFailed", "HostnameConflict", "RouteRefused", "TooManyRules"];
/// The start of the proxy's own response for an unknown host or path.
const NO_ROUTE: &[u8] = b"404 no route matches";

pub(in crate::commands) struct Sites<'a> {
    checks: &'a Checks,
    /// The path that must respond with a status below 400.
    check_path: Option<String>,
    cluster: &'a Cluster,
    lock: &'a Lock,
    all: OnceCell<Vec<Site>>,
}

struct Site {
    route: Route,
    host: String,
    /// The scheme and the host name.
    url: String,
    /// The Ingress that has the route, if its service is being applied.
    ingress: Option<String>,
}

pub(super) fn parse_path(text: &str) -> Result<String, &'static str> {
    text.starts_with('/').then(|| text.to_owned()).ok_or("expected a path, such as /healthz")
}

impl<'a> Sites<'a> {
    pub(in crate::commands) fn new(
        checks: &'a Checks,
        check_path: Option<String>,
        cluster: &'a Cluster,
        lock: &'a Lock,
    ) -> Self {
        Self { checks, check_path, cluster, lock, all: OnceCell::new() }
    }

    fn all(&self) -> &[Site] {
        self.all.get().map_or(&[], Vec::as_slice)
    }

    /// Returns the URLs that do not redirect.
    pub(super) fn urls(&self) -> Vec<String> {
        let routes = self.all().iter().map(|site| &site.route);
        routes.filter(|route| route.redirect.is_none()).map(|route| route.address.url()).collect()
    }

    pub(super) fn secrets(&self) -> impl Iterator<Item = &str> {
        self.all().iter().filter_map(|site| site.route.secret.as_deref())
    }

    /// Checks that no other application has the routes, and verifies the host names that the project does not serve yet.
    pub(super) async fn prepare(&self, manifests: &Manifests) -> anyhow::Result<()> {
        let site = |route: &Route| {
            let ingress = manifests.objects().find(|object| serves(object, route)).map(|it| it.name().to_owned());
            let (host, url) = (route.address.host.clone(), route.address.origin());
            Site { route: route.clone(), host, url, ingress }
        };
        let (all, cluster) = (self.all.get_or_init(|| manifests.routes.iter().map(site).collect()), self.cluster);
        let ingresses = cluster.select(Kind::Ingress, &ListParams::default()).await?;
        let (own, others): (Vec<&Object>, Vec<&Object>) =
            ingresses.iter().partition(|ingress| ingress.label(names::PROJECT) == cluster.project);
        let mut new: Vec<&Site> = Vec::new();
        for site in all {
            // The proxy prefers the older one.
            let ours = own
                .iter()
                .find(|it| serves(it, &site.route) && site.ingress.as_deref().is_none_or(|name| it.name() == name));
            let wins = |other: &Object| ours.is_none_or(|ours| other.created().ok() < ours.created().ok());
            if let Some(other) = others.iter().find(|other| serves(other, &site.route) && wins(other)) {
                let hint = match other.label(names::PROJECT) {
                    "" => "delete that".to_owned(),
                    project => format!("update that project with -p {project}"),
                };
                bail!(
                    "Ingress {} already serves {}: choose another host, or {hint}",
                    other.name(),
                    site.route.address.name()
                );
            }
            let is_served =
                |it: &&Object| has_host(it, &site.host) && it.tls_secret(&site.host) == site.route.secret.as_deref();
            if !self.checks.no_check && !own.iter().any(is_served) && new.iter().all(|other| other.host != site.host) {
                new.push(site);
            }
        }
        let verify = async |site: &Site| {
            for plain in own.iter().filter(|it| has_host(it, &site.host) && it.tls_secret(&site.host).is_none()) {
                // It must not redirect before there is a certificate. The rollout removes the annotation.
                cluster.apply(&live::portable(plain)?.annotated("ingress.corten.dev/ssl-redirect", "false")?).await?;
            }
            self.verify(site).await
        };
        concurrently(new.into_iter().map(verify)).await.map(drop)
    }

    /// Waits until the services respond at their URLs. Call it when only the new pods and routes are left.
    pub(super) async fn check(&self) -> anyhow::Result<()> {
        let sites = self.all().iter().filter(|_| !self.checks.no_check);
        let hosts: BTreeMap<&str, &Site> = sites.clone().map(|site| (&*site.host, site)).collect();
        // A proxy that has this route has the earlier changes too.
        concurrently(hosts.into_values().map(|site| self.verify(site))).await?;
        for Site { route, url, .. } in sites.filter(|site| site.route.is_served) {
            let chosen = self.check_path.as_deref().filter(|_| route.address.path == "/" && route.redirect.is_none());
            let (path, limit) = chosen.map_or((&*route.address.path, 500), |path| (path, 400));
            let url = format!("{url}{path}");
            let status = self.retry(None, ROUTE_TIMEOUT, async || self.request(&url, limit).await).await?;
            let status = status.with_context(|| format!("{url} does not work"))?;
            eprintln!("{url}: {status}");
            if status == 400 {
                eprintln!("hint: the application may not accept this host name, as with Django's ALLOWED_HOSTS");
            }
        }
        Ok(())
    }

    /// Returns the first status of a URL, if that of its redirects within the project ends below `limit`.
    async fn request(&self, url: &str, limit: u16) -> anyhow::Result<StatusCode> {
        let (mut url, mut first, mut cookies) = (Url::parse(url)?, None, BTreeMap::<String, String>::new());
        for _ in 0..MAX_REDIRECTS {
            let cookie = Vec::from_iter(cookies.iter().map(|(name, value)| format!("{name}={value}"))).join("; ");
            let response = get(url.as_str(), Trust::System, &cookie).await;
            let place = if first.is_some() { format!("it redirects to {url}, which") } else { "it".to_owned() };
            let mut response =
                if first.is_some() { response.with_context(|| format!("{place} fails"))? } else { response? };
            let (status, headers) = (response.status(), response.headers());
            let first = *first.get_or_insert(status);
            let set = headers
                .get_all(SET_COOKIE)
                .iter()
                .filter_map(|it| it.to_str().ok()?.split(';').next()?.split_once('='));
            cookies.extend(set.map(|(name, value)| (name.to_owned(), value.to_owned())));
            let next = headers.get(LOCATION).and_then(|location| url.join(location.to_str().ok()?).ok());
            // Another port is not the proxy's.
            let is_ours =
                |next: &Url| next.port().is_none() && self.all().iter().any(|site| next.host_str() == Some(&site.host));
            if let Some(next) = next.filter(|next| status.is_redirection() && is_ours(next)) {
                url = next;
                continue;
            }
            ensure!(status.as_u16() < limit, "{place} responds with {status}");
            let is_unrouted = status == 404 && response.chunk().await?.is_some_and(|body| body.starts_with(NO_ROUTE));
            ensure!(!is_unrouted, "the ingress proxy has no route for {url}");
            return Ok(first);
        }
        bail!(
            "it redirects to {url} without end\nhint: the ingress proxy ends HTTPS and sends plain HTTP, so the service must \
             not redirect to HTTPS itself, or must trust the header X-Forwarded-Proto"
        )
    }

    /// Waits until a host name leads to this namespace, and has a certificate that this machine trusts.
    async fn verify(&self, site: &Site) -> anyhow::Result<()> {
        let host = &site.host;
        let token = Random::system().suffix(16);
        let path = format!("/.well-known/corten-deploy/{token}");
        // The request does not reveal it, so no other server can echo it.
        let location = format!("{}/{}", site.url, Random::system().suffix(16));
        let ingress = self
            .cluster
            .create(&Object::of(Kind::Ingress, self.temporary_ingress(site, &token, &path, &location))?)
            .await?;
        let probe = async |trust: Trust| {
            let response = get(&format!("{}{path}", site.url), trust, "").await?;
            let is_ours = response.headers().get(LOCATION).is_some_and(|found| *found == *location);
            ensure!(is_ours, "another server responds, with {}", response.status());
            Ok(())
        };
        if let Err(error) = self.retry(Some(&ingress), ROUTE_TIMEOUT, async || probe(Trust::Insecure).await).await? {
            bail!("{host} does not lead to this cluster: {error:#}\nhint: {}", self.dns_hint(host, &ingress).await?);
        }
        if let Some(secret) = &site.route.secret
            && probe(Trust::System).await.is_err()
        {
            eprintln!("{host}: waiting for a certificate");
            let before = self.cluster.get(Kind::Secret, secret).await?;
            self.cluster
                .merge(&ingress, &json!({"metadata": {"annotations": {ingress::ACME_ANNOTATION: "true"}}}))
                .await?;
            let issued = async || {
                let current = self.cluster.get(Kind::Secret, secret).await?;
                ensure!(current.is_some(), "Secret {secret} does not exist");
                // An earlier certificate may be for another host, or have expired.
                match probe(Trust::System).await {
                    Err(error) if current == before && !error.is::<Untrusted>() => Err(error),
                    _ => Ok(()),
                }
            };
            let issued = self.retry(Some(&ingress), CERTIFICATE_TIMEOUT, issued).await.flatten();
            issued.map_err(|error| {
                anyhow!(
                    "{error:#}\nhint: put your own certificate into the Secret {secret}, or deploy to http://{host}"
                )
            })?;
            let trusted = self.retry(Some(&ingress), ROUTE_TIMEOUT, async || probe(Trust::System).await).await?;
            trusted.with_context(|| format!("cannot verify the certificate of {host}"))?;
        }
        Ok(())
    }

    fn temporary_ingress(&self, site: &Site, token: &str, path: &str, location: &str) -> Value {
        let path = json!({"path": path, "pathType": "Exact", "backend": {"service": {"name": "none", "port": {"number": 80}}}});
        json!({
            "metadata": {
                "name": format!("deploy-check-{token}"),
                "annotations": {"ingress.corten.dev/temporal-redirect": location},
                "ownerReferences": self.lock.lease.as_owner(),
            },
            "spec": {
                "ingressClassName": INGRESS_CLASS,
                "rules": [{"host": site.host, "http": {"paths": [path]}}],
                "tls": site.route.secret.as_ref().map(|secret| json!([{"hosts": [site.host], "secretName": secret}])),
            },
        })
    }

    /// Repeats an attempt until the timeout, and returns its last result. Fails at a fatal event of `ingress`.
    async fn retry<T>(
        &self,
        ingress: Option<&Object>,
        timeout: Duration,
        attempt: impl AsyncFn() -> anyhow::Result<T>,
    ) -> anyhow::Result<anyhow::Result<T>> {
        let mut wait =
            Wait::with_backoff(timeout, Backoff::new(Duration::from_millis(50), 2, Duration::from_millis(500)));
        loop {
            let result = attempt().await;
            if result.is_err()
                && let Some(ingress) = ingress
                && let Some(message) = self.event(ingress, &FATAL_REASONS).await?
            {
                bail!(message);
            }
            if result.is_ok() || !wait.pause().await {
                return Ok(result);
            }
        }
    }

    /// Returns the message of an event of an Ingress that has one of these reasons.
    async fn event(&self, ingress: &Object, reasons: &[&str]) -> anyhow::Result<Option<String>> {
        let params = ListParams::default().fields(&format!("involvedObject.name={}", ingress.name()));
        let events = self.cluster.select(Kind::Event, &params).await?;
        let found =
            events.iter().filter_map(Object::typed::<Event>).find(|event| reasons.contains(&text(&event.reason)));
        Ok(found.map(|event| text(&event.message).to_owned()))
    }

    async fn dns_hint(&self, host: &str, ingress: &Object) -> anyhow::Result<String> {
        if let Some(message) = self.event(ingress, &["PortUnavailable"]).await? {
            return Ok(message);
        }
        let live = self.cluster.get(Kind::Ingress, ingress.name()).await?;
        let status = live.as_ref().and_then(|live| live.typed::<Ingress>()?.status.as_ref()?.load_balancer.as_ref());
        let ours = status.iter().flat_map(|it| it.ingress.iter().flatten()).map(|entry| text(&entry.ip).to_owned());
        let found =
            tokio::net::lookup_host((host, 0)).await.into_iter().flatten().map(|address| address.ip().to_string());
        let list =
            |addresses: Vec<String>| if addresses.is_empty() { "no address".to_owned() } else { addresses.join(", ") };
        Ok(format!(
            "it resolves to {}, and the ingress proxy has {}: correct the DNS record, and open ports 80 and 443; \
             --no-check deploys anyway",
            list(found.collect()),
            list(ours.collect())
        ))
    }
}

/// Whether an Ingress has a rule for the host and path of a route.
fn serves(ingress: &Object, route: &Route) -> bool {
    ingress.ingress_paths().any(|rule| rule == (&*route.address.host, &*route.address.path))
}

fn has_host(ingress: &Object, host: &str) -> bool {
    ingress.ingress_paths().any(|(other, _)| other == host)
}

/// The certificate is for the host, but from an unknown CA.
#[derive(Debug, thiserror::Error)]
#[error("this machine does not trust its issuer; name a private CA in SSL_CERT_FILE")]
struct Untrusted;

/// Sends a request on a new connection, and follows no redirect.
async fn get(url: &str, trust: Trust, cookie: &str) -> anyhow::Result<reqwest::Response> {
    use corten_http::CertificateError::{self, UnknownAuthority};

    let builder = corten_http::client_builder(trust.tls_config(&[b"http/1.1"]), Proxies::environment());
    let client = builder.redirect(reqwest::redirect::Policy::none()).timeout(REQUEST_TIMEOUT).build()?;
    let request = if cookie.is_empty() { client.get(url) } else { client.get(url).header(COOKIE, cookie) };
    request.send().await.map_err(|error| match CertificateError::find(&error) {
        Some(UnknownAuthority) => anyhow!(Untrusted),
        _ => anyhow!(corten_http::causes(&error).last().map(ToString::to_string).unwrap_or_default()),
    })
}
