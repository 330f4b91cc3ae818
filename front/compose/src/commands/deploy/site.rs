//! Checks the public URLs of a project from this machine.
//!
//! A temporary Ingress redirects a random path. That response proves that the host name leads to this cluster and belongs
//! to this namespace, and not to a former server. The same Ingress then orders the certificate, so a wrong DNS record
//! costs no failed order. It is deleted with the deployment's Lease.

use std::cell::Cell;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use corten_api::api::core::v1::Event;
use corten_api::api::networking::v1::Ingress;
use corten_api::well_known::INGRESS_CLASS;
use corten_base::{Backoff, Random};
use corten_client::Wait;
use corten_http::{Proxies, Trust};
use kube::api::ListParams;
use serde_json::{Value, json};

use super::Arguments;
use super::lock::Lock;
use crate::cluster::{Cluster, concurrently};
use crate::commands::live;
use crate::load::Project;
use crate::names;
use crate::object::{Kind, Object, text};
use crate::translate::ingress;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for the proxy to start, or to load a route or certificate; and for a ready service to respond.
const ROUTE_TIMEOUT: Duration = Duration::from_secs(15);
const CERTIFICATE_TIMEOUT: Duration = Duration::from_mins(5);
/// The events of an Ingress after which waiting does not help.
const FATAL_REASONS: [&str; 4] = ["CertificateFailed", "HostnameConflict", "RouteRefused", "TooManyRules"];
/// The start of the proxy's own response for an unknown host or path.
const NO_ROUTE: &[u8] = b"404 no route matches";

pub(super) struct Sites<'a> {
    arguments: &'a Arguments,
    cluster: &'a Cluster,
    lock: &'a Lock,
    all: Vec<Site>,
}

struct Site {
    host: String,
    url: String,
    /// The Secret with its certificate, if it has HTTPS.
    secret: Option<String>,
    is_verified: Cell<bool>,
}

pub(super) fn parse_path(text: &str) -> Result<String, &'static str> {
    text.starts_with('/').then(|| text.to_owned()).ok_or("expected a path, such as /healthz")
}

impl<'a> Sites<'a> {
    pub(super) fn new(arguments: &'a Arguments, project: &Project, cluster: &'a Cluster, lock: &'a Lock) -> Self {
        // The translation reports invalid values.
        let hosts = project.services().filter_map(|(name, it)| Some((name, ingress::parse(it.text(ingress::KEY)?)?)));
        let all = hosts.map(|(service, (is_tls, host, _))| Site {
            url: format!("{}://{host}", if is_tls { "https" } else { "http" }),
            host,
            secret: is_tls.then(|| ingress::secret_name(&cluster.scope.name(service))),
            is_verified: Cell::new(false),
        });
        Self { arguments, cluster, lock, all: all.collect() }
    }

    pub(super) fn urls(&self) -> Vec<String> {
        self.all.iter().map(|site| site.url.clone()).collect()
    }

    pub(super) fn secrets(&self) -> impl Iterator<Item = &str> {
        self.all.iter().filter_map(|site| site.secret.as_deref())
    }

    /// Checks that no other application has the host names, and verifies those that the project does not serve yet.
    pub(super) async fn prepare(&self) -> anyhow::Result<()> {
        let cluster = self.cluster;
        let ingresses = cluster.select(Kind::Ingress, &ListParams::default()).await?;
        let prepare = async |site: &Site| {
            let (own, others): (Vec<&Object>, Vec<&Object>) = (ingresses.iter())
                .filter(|ingress| serves(ingress, &site.host))
                .partition(|ingress| ingress.label(names::PROJECT) == cluster.project);
            if let Some(other) = others.first().filter(|_| own.is_empty()) {
                let hint = match other.label(names::PROJECT) {
                    "" => "delete that".to_owned(),
                    project => format!("update that project with -p {project}"),
                };
                bail!("Ingress {} already serves {}: choose another host, or {hint}", other.name(), site.host);
            }
            let is_served = own.iter().any(|it| it.tls_secret() == site.secret.as_deref());
            if is_served || self.arguments.no_check {
                return Ok(());
            }
            for plain in own.iter().filter(|ingress| ingress.ingress_spec().tls.is_none()) {
                // It must not redirect before there is a certificate. The rollout removes the annotation.
                cluster.apply(&live::portable(plain)?.annotated("ingress.corten.dev/ssl-redirect", "false")?).await?;
            }
            self.verify(site).await
        };
        concurrently(self.all.iter().map(prepare)).await.map(drop)
    }

    /// Waits until the services respond at their URLs. Call it when only the new pods are left.
    pub(super) async fn check(&self) -> anyhow::Result<()> {
        let (path, limit) = self.arguments.check_path.as_deref().map_or(("/", 500), |path| (path, 400));
        for site in self.all.iter().filter(|_| !self.arguments.no_check) {
            if !site.is_verified.get() {
                self.verify(site).await?;
            }
            let url = format!("{}{path}", site.url);
            let request = async || {
                let mut response = get(&url, Trust::System).await?;
                let status = response.status();
                ensure!(status.as_u16() < limit, "it responds with {status}");
                let is_unrouted =
                    status == 404 && response.chunk().await?.is_some_and(|body| body.starts_with(NO_ROUTE));
                ensure!(!is_unrouted, "the ingress proxy has no route for it");
                eprintln!("{url}: {status}");
                Ok(())
            };
            self.retry(None, ROUTE_TIMEOUT, request).await?.with_context(|| format!("{url} does not work"))?;
        }
        Ok(())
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
            let response = get(&format!("{}{path}", site.url), trust).await?;
            let is_ours = response.headers().get(http::header::LOCATION).is_some_and(|found| *found == *location);
            ensure!(is_ours, "another server responds, with {}", response.status());
            Ok(())
        };
        if let Err(error) = self.retry(Some(&ingress), ROUTE_TIMEOUT, async || probe(Trust::Insecure).await).await? {
            bail!("{host} does not lead to this cluster: {error:#}\nhint: {}", self.dns_hint(host, &ingress).await?);
        }
        if let Some(secret) = &site.secret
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
        site.is_verified.set(true);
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
                "tls": site.secret.as_ref().map(|secret| json!([{"hosts": [site.host], "secretName": secret}])),
            },
        })
    }

    /// Repeats an attempt until the timeout, and returns its last result. Fails at a fatal event of `ingress`.
    async fn retry(
        &self,
        ingress: Option<&Object>,
        timeout: Duration,
        attempt: impl AsyncFn() -> anyhow::Result<()>,
    ) -> anyhow::Result<anyhow::Result<()>> {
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

/// Whether an Ingress has a rule for the root of a host.
fn serves(ingress: &Object, host: &str) -> bool {
    let rules = ingress.ingress_rules().filter(|rule| text(&rule.host) == host);
    rules.flat_map(|rule| &rule.http).flat_map(|http| &http.paths).any(|path| text(&path.path) == "/")
}

/// The certificate is for the host, but from an unknown CA.
#[derive(Debug, thiserror::Error)]
#[error("this machine does not trust its issuer; name a private CA in SSL_CERT_FILE")]
struct Untrusted;

/// Sends a request on a new connection, and follows no redirect.
async fn get(url: &str, trust: Trust) -> anyhow::Result<reqwest::Response> {
    use corten_http::CertificateError::{self, UnknownAuthority};

    let builder = corten_http::client_builder(trust.tls_config(&[b"http/1.1"]), Proxies::environment());
    let client = builder.redirect(reqwest::redirect::Policy::none()).timeout(REQUEST_TIMEOUT).build()?;
    client.get(url).send().await.map_err(|error| match CertificateError::find(&error) {
        Some(UnknownAuthority) => anyhow!(Untrusted),
        _ => anyhow!(corten_http::causes(&error).last().map(ToString::to_string).unwrap_or_default()),
    })
}
