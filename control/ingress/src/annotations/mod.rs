//! The annotations of Ingresses, HTTPRoutes and Gateways. Pure.
//!
//! Invariant: an annotation that could restrict access is either applied, or makes the route invalid.

mod values;

use std::collections::BTreeMap;
use std::sync::Arc;

use corten_routes::{Access, Authentication, Cors, ForwardAuth, Limits, Protocol, Rewrite, Route};

use crate::object::{Kind, Metadata};
pub(crate) use values::{header_name, header_value};

const OWN_DOMAIN: &str = "ingress.corten.dev";
const NGINX_DOMAIN: &str = "nginx.ingress.kubernetes.io";
/// Parts of the prefixes that other ingress controllers use.
const PROXIES: [&str; 8] = ["ingress", "nginx", "haproxy", "traefik", "konghq", "projectcontour", "apisix", "zalando"];
/// Parts of the names with which they restrict access.
const ACCESS_WORDS: [&str; 18] = [
    "allow",
    "auth",
    "blacklist",
    "block",
    "cidrs",
    "deny",
    "filter",
    "jwt",
    "middleware",
    "modsecurity",
    "oidc",
    "passthrough",
    "plugin",
    "polic",
    "proxy-ssl",
    "satisfy",
    "snippet",
    "whitelist",
];
const CORS_HEADERS: &str =
    "DNT,Keep-Alive,User-Agent,X-Requested-With,If-Modified-Since,Cache-Control,Content-Type,Range,Authorization";

#[derive(Default)]
pub(crate) struct Options {
    /// Its provider is the name of a Secret in the object's namespace.
    pub(crate) route: Arc<Route>,
    pub(crate) protocol: Option<Protocol>,
    pub(crate) uses_acme: bool,
    pub(crate) uses_regex: bool,
    /// Whether a host that has a certificate redirects to HTTPS, and whether every host does.
    pub(crate) ssl_redirect: bool,
    pub(crate) force_ssl_redirect: bool,
    pub(crate) redirect: Option<(u16, String)>,
    pub(crate) app_root: Option<String>,
    pub(crate) canary: Option<Canary>,
    /// Why the object must not be served.
    pub(crate) errors: Vec<String>,
    /// The keys that have no effect.
    pub(crate) ignored: Vec<String>,
    /// The size of the values.
    pub(crate) bytes: usize,
}

pub(crate) struct Canary {
    pub(crate) weight: u32,
    pub(crate) total: u32,
    pub(crate) header: Option<String>,
    pub(crate) header_value: Option<String>,
}

/// The annotations that have not been read yet, by name: the key and the value.
#[derive(Default)]
struct Reader<'a> {
    unread: BTreeMap<&'a str, (&'a str, &'a str)>,
    errors: Vec<String>,
}

impl Options {
    pub(crate) fn parse(kind: Kind, metadata: &Metadata) -> Self {
        let (mut reader, mut foreign, mut options) = (Reader::default(), Vec::new(), Self::default());
        for (key, value) in &metadata.annotations {
            let (domain, name) = key.split_once('/').unwrap_or(("", key));
            if domain == OWN_DOMAIN || domain == NGINX_DOMAIN {
                options.bytes += value.len();
                reader.add(name, key, value.trim());
            } else if PROXIES.iter().any(|proxy| domain.contains(proxy))
                || ((domain == "corten.dev" || name.starts_with("ingress.")) && may_restrict_access(name))
            {
                foreign.push((name, key.as_str()));
            }
        }
        let mut route = if kind == Kind::Gateway { Route::default() } else { options.read_route(&mut reader) };
        route.name = format!("{kind:?}/{}/{}", metadata.namespace, metadata.name);
        if kind == Kind::Ingress {
            options.read_ingress(&mut reader, &mut route);
        }
        options.uses_acme = kind != Kind::HTTPRoute && reader.flag("acme", false);
        for (name, key) in reader.unread.into_iter().map(|(name, (key, _))| (name, key)).chain(foreign) {
            if key.starts_with(OWN_DOMAIN) {
                reader.errors.push(format!("{key} is unknown, needs another annotation, or is not for this kind"));
            } else if may_restrict_access(name) {
                reader.errors.push(format!("{key} is not supported and may restrict access; remove or replace it"));
            } else {
                options.ignored.push(key.to_owned());
            }
        }
        Self { route: Arc::new(route), errors: reader.errors, ..options }
    }

    /// Reads what Ingresses and HTTPRoutes have in common.
    fn read_route(&mut self, reader: &mut Reader<'_>) -> Route {
        self.protocol = reader.read("backend-protocol", values::protocol);
        let [connect, read, send] = ["proxy-connect-timeout", "proxy-read-timeout", "proxy-send-timeout"]
            .map(|name| reader.read(name, values::seconds));
        let defaults = Limits::default();
        let limits = Limits {
            connect: connect.unwrap_or(defaults.connect),
            idle: read.unwrap_or(defaults.idle).max(send.unwrap_or_default()),
            total: None,
            body_bytes: reader.read("proxy-body-size", values::size),
        };
        let access = Access {
            allow: reader.read("allowlist-source-range", values::networks).unwrap_or_default(),
            deny: reader.read("denylist-source-range", values::networks).unwrap_or_default(),
            authentication: authentication(reader),
            forward: forward_auth(reader),
        };
        Route { access, limits, is_unlogged: !reader.flag("enable-access-log", true), ..Route::default() }
    }

    /// Reads what an HTTPRoute has fields for.
    fn read_ingress(&mut self, reader: &mut Reader<'_>, route: &mut Route) {
        route.rewrite_path = reader.read("rewrite-target", values::template).map(Rewrite::Template);
        route.rewrite_host = reader.read("upstream-vhost", values::authority);
        route.cors = reader.flag("enable-cors", false).then(|| cors(reader));
        self.uses_regex = reader.flag("use-regex", false);
        self.ssl_redirect = reader.flag("ssl-redirect", true);
        self.force_ssl_redirect = reader.flag("force-ssl-redirect", false);
        self.app_root = reader.read("app-root", values::local_path);
        self.redirect = [("temporal-redirect", 302), ("permanent-redirect", 301)]
            .into_iter()
            .find_map(|(name, status)| Some((status, reader.read(name, values::remote)?.url)));
        self.canary = reader.flag("canary", false).then(|| {
            let total = reader.read("canary-weight-total", |text| values::number(text, 1, 1_000_000)).unwrap_or(100);
            let header = reader.read("canary-by-header", header_name);
            let header_value = header.as_ref().and_then(|_| reader.read("canary-by-header-value", header_value));
            let weight = reader.read("canary-weight", |text| values::number(text, 0, total)).unwrap_or(0);
            Canary { weight, total, header, header_value }
        });
    }
}

fn may_restrict_access(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    !name.starts_with("cors-") && ACCESS_WORDS.iter().any(|word| name.contains(word))
}

fn authentication(reader: &mut Reader<'_>) -> Option<Authentication> {
    let (provider, has_sessions) = match ["auth-oidc", "auth-jwt"].map(|name| reader.read(name, values::object_name)) {
        [Some(_), Some(_)] => {
            reader.errors.push("auth-oidc accepts bearer tokens too; remove auth-jwt".to_owned());
            return None;
        }
        [Some(secret), None] => (secret, true),
        [None, secret] => (secret?, false),
    };
    Some(Authentication {
        provider,
        has_sessions,
        claims: reader.read("auth-claims", values::claims).unwrap_or_default(),
    })
}

fn forward_auth(reader: &mut Reader<'_>) -> Option<ForwardAuth> {
    let service = reader.read("auth-url", values::remote)?;
    reader.read("auth-method", |text| if text == "GET" { Ok(()) } else { Err("only GET is supported".to_owned()) });
    let response_headers = reader.read("auth-response-headers", |text| values::list(text, header_name));
    let sign_in_url = reader.read("auth-signin", values::sign_in_url);
    Some(ForwardAuth { service, sign_in_url, response_headers: response_headers.unwrap_or_default() })
}

/// The defaults are those of ingress-nginx.
fn cors(reader: &mut Reader<'_>) -> Cors {
    let mut text = |name, default: &str| reader.read(name, header_value).unwrap_or_else(|| default.to_owned());
    Cors {
        methods: text("cors-allow-methods", "GET, PUT, POST, DELETE, PATCH, OPTIONS"),
        headers: text("cors-allow-headers", CORS_HEADERS),
        expose: text("cors-expose-headers", ""),
        origins: reader
            .read("cors-allow-origin", |text| values::list(text, values::origin))
            .unwrap_or(vec!["*".into()]),
        credentials: reader.flag("cors-allow-credentials", true),
        max_age: reader.read("cors-max-age", |text| values::number(text, 0, u32::MAX)).unwrap_or(1_728_000),
    }
}

impl<'a> Reader<'a> {
    fn add(&mut self, name: &'a str, key: &'a str, value: &'a str) {
        let name = if name == "whitelist-source-range" { "allowlist-source-range" } else { name };
        if let Some((other, _)) = self.unread.insert(name, (key, value)).filter(|(_, other)| *other != value) {
            self.errors.push(format!("{other} and {key} disagree; remove one"));
        }
    }

    fn read<T>(&mut self, name: &str, parse: impl FnOnce(&str) -> Result<T, String>) -> Option<T> {
        let (key, value) = self.unread.remove(name)?;
        let invalid = |why| self.errors.push(format!("{key} is {:?}: {why:.200}", format!("{value:.100}")));
        parse(value).map_err(invalid).ok()
    }

    fn flag(&mut self, name: &str, default: bool) -> bool {
        let parse = |text: &str| text.to_ascii_lowercase().parse().map_err(|_| r#"use "true" or "false""#.to_owned());
        self.read(name, parse).unwrap_or(default)
    }
}
