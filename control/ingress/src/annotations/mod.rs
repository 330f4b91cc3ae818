//! The annotations of Ingresses, routes and Gateways. Pure.
//!
//! Invariant: an annotation that could restrict access is either applied, or makes the route invalid. For the
//! restrictions of a provider's load balancer, `plan::ingress_restrictions` decides that.

mod access;
mod canary;
mod reader;
mod snippet;
mod traffic;
mod unsupported;
mod values;

use std::sync::Arc;

use corten_routes::{Protocol, Rewrite, Route};

use crate::metadata::{Kind, Metadata};
use crate::size::{RULE_BYTES, encoded_length};
pub(crate) use access::PasswordSource;
pub(crate) use canary::Canary;
use reader::Reader;
pub(crate) use traffic::TlsOptions;
pub(crate) use unsupported::restricts_backend;
pub(crate) use values::{header_name, header_template, header_value};

/// These make cert-manager issue the certificates of an object.
const ISSUER_KEYS: [&str; 2] = ["cert-manager.io/cluster-issuer", "cert-manager.io/issuer"];

#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "each is an annotation")]
pub(crate) struct Options {
    /// Its provider is the name of a Secret in the object's namespace, and its passwords are in `passwords`.
    pub(crate) route: Arc<Route>,
    pub(crate) passwords: Option<PasswordSource>,
    /// The ConfigMap with headers for the authentication service.
    pub(crate) auth_headers: Option<String>,
    /// The ConfigMap with headers for responses.
    pub(crate) response_headers: Option<String>,
    pub(crate) protocol: Option<Protocol>,
    pub(crate) backend_tls: Option<TlsOptions>,
    pub(crate) uses_acme: bool,
    pub(crate) uses_cert_manager: bool,
    pub(crate) uses_regex: bool,
    /// Whether a host that has a certificate redirects to HTTPS, and whether every host does.
    pub(crate) ssl_redirect: bool,
    pub(crate) force_ssl_redirect: bool,
    pub(crate) passes_tls_through: bool,
    /// The status, and a template for the location.
    pub(crate) redirect: Option<(u16, String)>,
    pub(crate) app_root: Option<String>,
    /// Further names of its first host.
    pub(crate) aliases: Vec<String>,
    pub(crate) redirects_www: bool,
    pub(crate) canary: Option<Canary>,
    /// Why the object must not be served.
    pub(crate) errors: Vec<String>,
    /// A key that makes a provider's load balancer private, or gives it a firewall.
    pub(crate) restriction: Option<String>,
    /// The keys that have no effect.
    pub(crate) ignored: Vec<String>,
    /// The size that the values add to each rule.
    pub(crate) bytes: usize,
}

impl Options {
    pub(crate) fn parse(kind: Kind, metadata: &Metadata) -> Self {
        let mut reader = Reader::new(metadata);
        let mut options = Self::default();
        let mut route =
            Route { name: format!("{kind:?}/{}/{}", metadata.namespace, metadata.name), ..Route::default() };
        if kind != Kind::Gateway {
            route.access = access::read_addresses(&mut reader);
        }
        if !matches!(kind, Kind::Gateway | Kind::TLSRoute) {
            options.passwords = access::read_users(&mut reader, &mut route.access, &metadata.namespace);
            options.protocol = reader.read("backend-protocol", values::protocol);
            options.backend_tls = traffic::backend_tls(&mut reader, &metadata.namespace);
            traffic::read(&mut reader, &mut route);
        }
        if kind == Kind::Ingress {
            options.read_paths(&mut reader, &mut route);
            options.read_hosts(&mut reader, &route);
            options.read_config_maps(&mut reader, &route, &metadata.namespace);
            let mut all = metadata.annotations.iter();
            options.restriction =
                all.find(|(key, value)| unsupported::restricts_balancer(key, value)).map(|(key, _)| key.clone());
            options.canary = Canary::read(&mut reader);
            route.cors = traffic::cors(&mut reader);
            options.redirect = snippet::read(&mut reader, &mut route).or(options.redirect);
        }
        if matches!(kind, Kind::Ingress | Kind::Gateway) {
            options.uses_acme = reader.flag("acme", false);
            options.uses_cert_manager = ISSUER_KEYS.iter().any(|key| metadata.annotations.contains_key(*key))
                || metadata.annotations.get("kubernetes.io/tls-acme").is_some_and(|value| value == "true");
        }
        // Lists and escapes can be several times as large in the table.
        let bytes = reader.bytes.max(encoded_length(&(&route, &options.redirect)).saturating_sub(RULE_BYTES));
        let (errors, ignored) = reader.finish();
        Self { route: Arc::new(route), errors, ignored, bytes, ..options }
    }

    pub(crate) fn names_config_map(&self) -> bool {
        self.auth_headers.is_some() || self.response_headers.is_some()
    }

    fn read_config_maps(&mut self, reader: &mut Reader<'_>, route: &Route, namespace: &str) {
        let name = |text: &str| values::config_map_name(text, namespace);
        self.response_headers = reader.try_read("custom-headers", name);
        if route.access.forward.is_some() {
            self.auth_headers = reader.read("auth-proxy-set-headers", name);
        }
    }

    /// Reads rewrites and redirects.
    fn read_paths(&mut self, reader: &mut Reader<'_>, route: &mut Route) {
        self.uses_regex = reader.flag("use-regex", false);
        self.app_root = reader.read("app-root", values::local_path);
        let redirects = [
            ("temporal-redirect", "temporal-redirect-code", 302),
            ("permanent-redirect", "permanent-redirect-code", 301),
        ];
        self.redirect = redirects.into_iter().find_map(|(name, code, status)| {
            let location = reader.read(name, values::location)?;
            Some((reader.try_read(code, values::redirect_status).unwrap_or(status), location))
        });
        match reader.read("rewrite-target", values::rewrite_target) {
            Some(url) if values::is_absolute(&url) => {
                let query = if url.contains('?') || url.contains("$request_uri") { "" } else { "$is_args$args" };
                self.redirect.get_or_insert((302, url + query));
                self.uses_regex = true;
            }
            target => route.rewrite_path = target.map(Rewrite::Template),
        }
        match reader.read("upstream-vhost", values::host_template) {
            Some(host) if host.contains('$') => route.request_templates.push(("host".to_owned(), host)),
            host => route.rewrite_host = host,
        }
        let prefix = reader.try_read("x-forwarded-prefix", values::header_template);
        route.request_templates.extend(prefix.map(|prefix| ("x-forwarded-prefix".to_owned(), prefix)));
    }

    /// Reads TLS settings and further host names.
    fn read_hosts(&mut self, reader: &mut Reader<'_>, route: &Route) {
        self.ssl_redirect = reader.flag("ssl-redirect", true);
        self.force_ssl_redirect = reader.flag("force-ssl-redirect", false) | !reader.flag("ingress.allow-http", true);
        self.aliases = reader.try_read("server-alias", values::host_names).unwrap_or_default();
        self.redirects_www = reader.try_read("from-to-www-redirect", values::flag).unwrap_or_default();
        self.passes_tls_through = reader.flag("ssl-passthrough", false);
        if self.passes_tls_through && route.access.user_checks() > 0 {
            reader.refuse("with ssl-passthrough the proxy sees no requests, so it cannot authenticate them");
        }
    }
}
