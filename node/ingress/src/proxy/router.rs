//! The table in the form in which requests use it. Entries that have not changed are shared with the previous router.

use std::cell::LazyCell;
use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use corten_oidc::{HttpClient, Remote};
use corten_routes::{self as routes, Access, Action, Protocol, Route, Settings, Table, path};
use http::request::Parts;
use ipnet::IpNet;
use rustls::ServerConfig;
use rustls::server::{ClientHello, NoServerSessionStorage, ParsedCertificate};
use rustls::sign::{CertifiedKey, SingleCertAndKey};

use super::auth::Provider;
use super::headers::{HeaderFilter, contains, with_dashes};
use super::matcher::Matcher;
use super::metrics::{Metrics, Series};
use super::response::Failure;

/// Compiled entries, each with its source.
type Compiled<S, T> = HashMap<Arc<str>, (Arc<S>, Arc<T>)>;

#[derive(Default)]
pub(super) struct Router {
    pub(super) settings: Settings,
    internal_ranges: Arc<[IpNet]>,
    sites: Compiled<routes::Site, Site>,
    /// The sites of each port by host. A wildcard's key lacks the `*`.
    hosts: BTreeMap<u16, HashMap<Box<str>, Arc<Site>>>,
    endpoints: Compiled<Vec<SocketAddr>, Endpoints>,
    certificates: Compiled<routes::Certificate, OnceLock<Option<Certificate>>>,
    providers: Compiled<routes::IdentityProvider, Provider>,
}

pub(super) struct Site {
    source: Arc<routes::Site>,
    pub(super) rules: Vec<Arc<Rule>>,
    /// The headers that an authentication service sets for some rule. Its backend may also serve the other rules.
    pub(super) identity_headers: Vec<String>,
}

pub(super) struct Rule {
    pub(super) matcher: Matcher,
    pub(super) route: Arc<Route>,
    pub(super) requires_tls: bool,
    pub(super) action: Action,
    pub(super) backends: Vec<Backend>,
    pub(super) request_headers: HeaderFilter,
    pub(super) response_headers: HeaderFilter,
    pub(super) auth_client: OnceLock<Result<HttpClient, String>>,
    /// Counts the requests that reach no backend.
    pub(super) series: Arc<Series>,
    turn: AtomicU32,
}

pub(super) struct Backend {
    pub(super) service: Option<String>,
    weight: u64,
    pub(super) protocol: Protocol,
    pub(super) request_headers: HeaderFilter,
    pub(super) response_headers: HeaderFilter,
    pub(super) series: Arc<Series>,
}

/// The position of a Service's round robin.
type Endpoints = AtomicUsize;

struct Certificate {
    key: Arc<CertifiedKey>,
    config: Arc<ServerConfig>,
}

impl Router {
    pub(super) fn empty(internal_ranges: &[IpNet]) -> Self {
        Self { internal_ranges: internal_ranges.into(), ..Self::default() }
    }

    pub(super) fn new(table: &Table, old: &Self, metrics: &Metrics) -> Self {
        let sites = compile(&table.sites, &old.sites, |site| Some(Site::new(site, metrics)));
        let mut hosts: BTreeMap<_, HashMap<_, _>> = BTreeMap::new();
        for (source, site) in sites.values() {
            hosts.entry(source.port).or_default().insert(source.host.trim_start_matches('*').into(), Arc::clone(site));
        }
        Self {
            settings: table.settings.clone(),
            internal_ranges: Arc::clone(&old.internal_ranges),
            sites,
            hosts,
            endpoints: compile(&table.endpoints, &old.endpoints, |_| Some(Endpoints::default())),
            certificates: compile(&table.certificates, &old.certificates, |_| Some(OnceLock::new())),
            providers: compile(&table.providers, &old.providers, |config| {
                Some(Provider::new(config, old.client(&config.issuer).ok()?))
            }),
        }
    }

    /// Creates a client for a server that a route names.
    pub(super) fn client(&self, remote: &Remote) -> Result<HttpClient, String> {
        let ranges = Arc::clone(&self.internal_ranges);
        HttpClient::restricted(remote, move |address| contains(&ranges, address))
    }

    /// Returns the most specific site of a host.
    pub(super) fn site(&self, port: u16, host: &str) -> Option<&Site> {
        let hosts = self.hosts.get(&port)?;
        let wildcard = || {
            let mut suffixes = host.match_indices('.').map(|(at, _)| &host[at..]).enumerate();
            suffixes.find_map(|(depth, suffix)| hosts.get(suffix).filter(|it| depth == 0 || it.source.is_deep_wildcard))
        };
        hosts.get(host).or_else(wildcard).or_else(|| hosts.get("")).map(Arc::as_ref)
    }

    /// Selects a certificate. Among those that the client supports, one that has the requested name is preferred.
    pub(super) fn tls_config(&self, port: u16, hello: &ClientHello<'_>) -> Option<Arc<ServerConfig>> {
        let name = hello.server_name().unwrap_or_default().trim_end_matches('.');
        let entries = self.site(port, name)?.source.certificates.iter().filter_map(|key| self.certificates.get(&**key));
        let loaded = entries.filter_map(|(source, cell)| cell.get_or_init(|| Certificate::new(source)).as_ref());
        let usable = loaded.filter(|it| it.key.key.choose_scheme(hello.signature_schemes()).is_some());
        usable.min_by_key(|it| it.check_name(name).is_none()).map(|it| Arc::clone(&it.config))
    }

    /// Returns the next endpoint of a Service, among those that the first possible of the `preferences` accepts.
    pub(super) fn endpoint(&self, service: &str, preferences: [&dyn Fn(SocketAddr) -> bool; 2]) -> Option<SocketAddr> {
        let (all, turn) = self.endpoints.get(service)?;
        let start = if all.len() > 1 { turn.fetch_add(1, Ordering::Relaxed) % all.len() } else { 0 };
        let rotated = || all[start..].iter().chain(&all[..start]).copied();
        preferences.iter().find_map(|accepts| rotated().find(|address| accepts(*address))).or_else(|| rotated().next())
    }

    /// All endpoints of a Service.
    pub(super) fn endpoints(&self, service: &str) -> &[SocketAddr] {
        self.endpoints.get(service).map_or(&[], |(all, _)| all)
    }

    pub(super) fn provider(&self, key: &str) -> Result<&Provider, Failure> {
        let provider = self.providers.get(key).map(|(_, provider)| &**provider);
        provider.ok_or(Failure::new(503, "the identity provider is not configured"))
    }
}

fn compile<S: Eq, T>(
    entries: &BTreeMap<Arc<str>, Arc<S>>,
    old: &Compiled<S, T>,
    build: impl Fn(&Arc<S>) -> Option<T>,
) -> Compiled<S, T> {
    let entry = |(key, source): (&Arc<str>, &Arc<S>)| {
        let compiled = match old.get(key) {
            Some((known, compiled)) if known == source => Arc::clone(compiled),
            _ => Arc::new(build(source)?),
        };
        Some((Arc::clone(key), (Arc::clone(source), compiled)))
    };
    entries.iter().filter_map(entry).collect()
}

impl Site {
    fn new(source: &Arc<routes::Site>, metrics: &Metrics) -> Self {
        // The controller sends only valid rules. Skipping one could expose its paths, so the site then serves nothing.
        let rules: Result<_, _> = source.rules.iter().map(|rule| Rule::new(rule, metrics).map(Arc::new)).collect();
        let services = source.rules.iter().filter_map(|rule| rule.route.access.forward.as_ref());
        // A client's own credentials are verified by their receiver.
        let names = services.flat_map(|it| &it.response_headers).filter(|it| *it != "authorization" && *it != "cookie");
        let identity_headers = names.map(|name| with_dashes(name)).collect();
        Self { source: Arc::clone(source), rules: rules.unwrap_or_default(), identity_headers }
    }

    /// Returns the first rule that matches. Refuses a path that a backend could take for that of an earlier rule with
    /// other access control.
    pub(super) fn route(&self, path: &str, request: &Parts) -> Result<&Arc<Rule>, Failure> {
        let matches = |rule: &Arc<Rule>| rule.matcher.path.matches(path) && rule.matcher.matches_conditions(request);
        let index = self.rules.iter().position(matches).ok_or(Failure::new(404, "no route matches this request"))?;
        let (chosen, loose) = (&self.rules[index], LazyCell::new(|| path::loose(path)));
        let is_bypassed = |rule: &Arc<Rule>| {
            rule.matcher.is_protected()
                && rule.matcher.matches_loosely(&loose)
                && rule.matcher.matches_conditions(request)
                && (rule.action == Action::Refuse || rule.route.access != chosen.route.access)
        };
        if self.rules[..index].iter().any(is_bypassed) {
            return Err(Failure::new(400, "the path is another spelling of a protected path"));
        }
        Ok(chosen)
    }
}

impl Rule {
    fn new(source: &routes::Rule, metrics: &Metrics) -> Result<Self, String> {
        let route = &source.route;
        let backend = |backend: &routes::Backend| Backend {
            service: backend.service.clone(),
            weight: backend.weight.into(),
            protocol: backend.protocol,
            request_headers: HeaderFilter::new(&backend.request_headers),
            response_headers: HeaderFilter::new(&backend.response_headers),
            series: metrics.series(&route.name, backend.service.as_deref().unwrap_or_default()),
        };
        let is_protected = source.action == Action::Refuse || route.access != Access::default();
        Ok(Self {
            matcher: Matcher::new(&source.matches, is_protected)?,
            route: Arc::clone(route),
            requires_tls: source.requires_tls,
            action: source.action.clone(),
            backends: if let Action::Forward(all) = &source.action {
                all.iter().map(backend).collect()
            } else {
                vec![]
            },
            request_headers: HeaderFilter::new(&route.request_headers),
            response_headers: HeaderFilter::new(&route.response_headers),
            auth_client: OnceLock::new(),
            series: metrics.series(&route.name, ""),
            turn: AtomicU32::new(0),
        })
    }

    /// Whether it has access control or a CORS policy.
    pub(super) fn is_guarded(&self) -> bool {
        self.matcher.is_protected() || self.route.cors.is_some()
    }

    /// The provider at which browsers sign in, if they do.
    pub(super) fn session_provider(&self) -> Option<&str> {
        self.route.access.authentication.as_ref().filter(|it| it.has_sessions).map(|it| &*it.provider)
    }

    /// Returns the index of a backend. Steps of the golden ratio keep even a few requests close to the weights.
    pub(super) fn choose_backend(&self) -> Option<usize> {
        let fraction = if self.backends.len() > 1 { self.turn.fetch_add(0x9e37_79b9, Ordering::Relaxed) } else { 0 };
        let total: u64 = self.backends.iter().map(|backend| backend.weight).sum();
        let (point, mut end) = ((u128::from(fraction) * u128::from(total)) >> 32, 0);
        self.backends.iter().position(|backend| {
            end += u128::from(backend.weight);
            point < end
        })
    }
}

impl Certificate {
    fn new(source: &routes::Certificate) -> Option<Self> {
        let key = Arc::new(source.load().ok()?);
        let mut config = ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
            .with_safe_default_protocol_versions()
            .ok()?
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(&key))));
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec(), b"http/1.0".to_vec()];
        (config.session_storage, config.ticketer) =
            (Arc::new(NoServerSessionStorage {}), rustls::crypto::ring::Ticketer::new().ok()?);
        Some(Self { key, config: Arc::new(config) })
    }

    fn check_name(&self, name: &str) -> Option<()> {
        let parsed = ParsedCertificate::try_from(self.key.cert.first()?).ok()?;
        rustls::client::verify_server_name(&parsed, &name.try_into().ok()?).ok()
    }
}
