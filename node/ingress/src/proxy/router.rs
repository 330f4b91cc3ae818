//! The table in the form in which requests use it. Entries that have not changed are shared with the previous router.

use std::cell::LazyCell;
use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use corten_oidc::{HttpClient, Remote};
use corten_routes::{self as routes, Action, ComposeService, Settings, Table, path};
use http::request::Parts;
use ipnet::IpNet;
use rustls::ServerConfig;
use rustls::server::ClientHello;
use tokio::time::Instant;

use super::affinity::{self, Preference};
use super::auth::{Provider, Users};
use super::certificates::{self, Certificate, Connector};
use super::headers::{contains, with_dashes};
use super::hold::Hold;
use super::metrics::Metrics;
use super::response::Failure;
use super::rule::{Backend, Rule};

/// Compiled entries, each with its source.
type Compiled<S, T> = HashMap<Arc<str>, (Arc<S>, Arc<T>)>;

#[derive(Default)]
pub(super) struct Router {
    pub(super) settings: Settings,
    pub(super) has_passthrough: bool,
    internal_ranges: Arc<[IpNet]>,
    sites: Compiled<routes::Site, Site>,
    /// The sites of each port by host. A wildcard's key lacks the `*`.
    hosts: BTreeMap<u16, HashMap<Box<str>, Arc<Site>>>,
    endpoints: Compiled<Vec<SocketAddr>, Endpoints>,
    certificates: Compiled<routes::Certificate, OnceLock<Option<Certificate>>>,
    providers: Compiled<routes::IdentityProvider, Provider>,
    users: Compiled<routes::Passwords, Users>,
    connectors: Compiled<routes::BackendTls, Connector>,
    compose: HashMap<Arc<str>, (Arc<ComposeService>, Hold)>,
}

pub(super) struct Site {
    source: Arc<routes::Site>,
    pub(super) rules: Vec<Arc<Rule>>,
    pub(super) passthrough: Option<Arc<Rule>>,
    /// The headers that an authentication service sets for some rule. Its backend may also serve the other rules.
    pub(super) identity_headers: Vec<String>,
}

#[derive(Default)]
struct Endpoints {
    /// The position of the round robin.
    turn: AtomicUsize,
    /// The [`affinity::token`] of each, once a rule needs them.
    tokens: OnceLock<Vec<u64>>,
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
        let now = Instant::now();
        let compose = table.compose.iter().map(|(key, service)| {
            let hold = old.compose.get(key).map(|(known, hold)| hold.next(known, service, now));
            (Arc::clone(key), (Arc::clone(service), hold.unwrap_or_default()))
        });
        Self {
            compose: compose.collect(),
            settings: table.settings.clone(),
            has_passthrough: table.sites.values().any(|site| site.passthrough.is_some()),
            internal_ranges: Arc::clone(&old.internal_ranges),
            sites,
            hosts,
            endpoints: compile(&table.endpoints, &old.endpoints, |_| Some(Endpoints::default())),
            certificates: compile(&table.certificates, &old.certificates, |_| Some(OnceLock::new())),
            providers: compile(&table.providers, &old.providers, |config| {
                Some(Provider::new(config, old.client(&config.issuer).ok()?))
            }),
            users: compile(&table.passwords, &old.users, |passwords| Some(Users::new(passwords))),
            connectors: compile(&table.backend_tls, &old.connectors, |config| Connector::new(config)),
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

    /// Refuses a request whose TLS connection is for another listener, so that the client opens a new one.
    pub(super) fn check_server_name(&self, site: &Site, server_name: Option<&str>) -> Result<(), Failure> {
        let routes::Site { port, listener, passthrough, .. } = &*site.source;
        let is_for_another = |name| self.site(*port, name).is_none_or(|named| named.source.listener != *listener);
        if passthrough.is_some() || (listener.is_some() && server_name.is_some_and(is_for_another)) {
            return Err(Failure::new(421, "this connection is for another host"));
        }
        Ok(())
    }

    /// Selects a certificate. Among those that the client supports, one that has the requested name is preferred.
    pub(super) fn tls_config(&self, port: u16, hello: &ClientHello<'_>) -> Option<Arc<ServerConfig>> {
        let name = hello.server_name().unwrap_or_default().trim_end_matches('.');
        let site = self.site(port, name).map(|site| &site.source);
        // A Gateway's listener has only the certificates that it names.
        let has_default = site.is_none_or(|site| site.listener.is_none());
        let default = self.settings.default_certificate.iter().filter(|_| has_default);
        let keys = site.into_iter().flat_map(|site| &site.certificates).chain(default);
        let entries = keys.filter_map(|key| self.certificates.get(&**key));
        let loaded = entries.filter_map(|(source, cell)| cell.get_or_init(|| Certificate::new(source)).as_ref());
        let best = loaded.filter(|it| it.suits(hello)).min_by_key(|it| !it.has_name(name));
        let is_expected = has_default && (site.is_some() || name.is_empty());
        best.or_else(|| is_expected.then(certificates::self_signed)?).map(|it| Arc::clone(&it.config))
    }

    /// Returns an endpoint of a Service, among those that the first possible of the `filters` accepts.
    pub(super) fn endpoint(
        &self,
        service: &str,
        preference: Preference,
        filters: [&dyn Fn(SocketAddr) -> bool; 2],
    ) -> Option<SocketAddr> {
        let (all, state) = self.endpoints.get(service)?;
        let mut filters = filters.into_iter().chain([&(|_| true) as &dyn Fn(SocketAddr) -> bool]);
        match preference {
            Preference::Endpoint(address) => {
                let accepts = filters.find(|accepts| all.iter().any(|other| accepts(*other)))?;
                let is_usable = accepts(address) && all.contains(&address);
                if is_usable { Some(address) } else { self.endpoint(service, Preference::Any, [accepts; 2]) }
            }
            Preference::Only(address) => self.compose.get(service)?.0.release_of(address).map(|_| address),
            Preference::Key(key) => filters.find_map(|accepts| {
                let accepted = all.iter().zip(state.tokens(all)).filter(|(address, _)| accepts(**address));
                accepted.max_by_key(|(_, token)| affinity::rank(key, **token)).map(|(address, _)| *address)
            }),
            Preference::Any => {
                let start = if all.len() > 1 { state.turn.fetch_add(1, Ordering::Relaxed) % all.len() } else { 0 };
                filters.find_map(|accepts| all[start..].iter().chain(&all[..start]).copied().find(|it| accepts(*it)))
            }
        }
    }

    /// Returns the endpoint of a Service that has this [`affinity::token`].
    pub(super) fn endpoint_of(&self, service: &str, token: u64) -> Option<SocketAddr> {
        let (all, state) = self.endpoints.get(service)?;
        state.tokens(all).iter().position(|other| *other == token).map(|index| all[index])
    }

    /// All endpoints of a Service.
    pub(super) fn endpoints(&self, service: &str) -> &[SocketAddr] {
        self.endpoints.get(service).map_or(&[], |(all, _)| all)
    }

    /// Returns the pods of a backend, if it belongs to a compose project.
    pub(super) fn compose_service(&self, backend: &Backend) -> Option<&ComposeService> {
        self.compose.get(backend.service.as_deref()?).map(|(service, _)| &**service)
    }

    pub(super) fn hold(&self, backend: &Backend) -> &Hold {
        backend.service.as_deref().and_then(|service| self.compose.get(service)).map_or(&Hold::Over, |(_, hold)| hold)
    }

    pub(super) fn provider(&self, key: &str) -> Result<&Provider, Failure> {
        let provider = self.providers.get(key).map(|(_, provider)| &**provider);
        provider.ok_or(Failure::new(503, "the identity provider is not configured"))
    }

    pub(super) fn users(&self, key: &str) -> Result<&Users, Failure> {
        self.users.get(key).map(|(_, users)| &**users).ok_or(Failure::new(503, "the users are not configured"))
    }

    pub(super) fn connector(&self, key: &str) -> Result<Arc<Connector>, Failure> {
        let connector = self.connectors.get(key).map(|(_, connector)| Arc::clone(connector));
        connector.ok_or(Failure::new(503, "the backend's TLS settings are invalid"))
    }
}

impl Endpoints {
    fn tokens(&self, all: &[SocketAddr]) -> &[u64] {
        self.tokens.get_or_init(|| all.iter().copied().map(affinity::token).collect())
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
        let compile = |rule| Rule::new(rule, metrics).map(Arc::new);
        let rules: Vec<_> = source.rules.iter().map(compile).collect::<Result<_, _>>().unwrap_or_default();
        let services = rules.iter().filter_map(|rule| rule.route.access.forward.as_ref());
        let names = services.flat_map(|it| &it.response_headers).map(String::as_str);
        let names = names.chain(rules.iter().flat_map(|rule| rule.request_templates.identity_headers()));
        // A client's own credentials are verified by their receiver.
        let identity_headers = names.filter(|it| !["authorization", "cookie"].contains(it)).map(with_dashes).collect();
        let passthrough = source.passthrough.as_ref().and_then(|rule| compile(rule).ok());
        Self { source: Arc::clone(source), rules, passthrough, identity_headers }
    }

    /// Returns the first rule that matches. Refuses a path that a backend could take for that of an earlier rule with
    /// other access control.
    pub(super) fn route(&self, path: &str, request: &Parts) -> Result<&Arc<Rule>, Failure> {
        let matches = |rule: &Arc<Rule>| rule.matcher.matches_path(path) && rule.matcher.matches_conditions(request);
        let index = self.rules.iter().position(matches).ok_or(Failure::new(404, super::outcome::NO_RULE))?;
        let (chosen, loose) = (&self.rules[index], LazyCell::new(|| path::loose(path)));
        let is_bypassed = |rule: &Arc<Rule>| {
            rule.matcher.is_protected()
                && rule.matcher.matches_loosely(&loose)
                && rule.matcher.matches_conditions(request)
                && (rule.action == Action::Refuse || rule.route.access != chosen.route.access)
        };
        if self.rules[..index].iter().any(is_bypassed) || chosen.matcher.excepts_loosely(|| &loose) {
            return Err(Failure::new(400, "the path is another spelling of a protected path"));
        }
        Ok(chosen)
    }
}
