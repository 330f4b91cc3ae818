//! The extension `x-corten-ingress`: the host names and paths at which services are served, and their certificates.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::Scope;
use crate::load::{Node, Project};
use crate::names;

pub(crate) const KEY: &str = "x-corten-ingress";
const MAX_HOST_BYTES: usize = 253;
/// The limit of a project's routes, each of which may need a certificate.
const MAX_ROUTES: usize = 1000;

/// `[http://]HOST[:CONTAINER_PORT][/PATH]`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct Address {
    pub(crate) is_tls: bool,
    pub(crate) host: String,
    pub(crate) port: Option<u16>,
    /// It starts with `/`, and only the root ends with it.
    pub(crate) path: String,
}

/// An address of a service.
#[derive(Clone)]
pub(crate) struct Route {
    pub(crate) service: String,
    pub(crate) address: Address,
    /// The URL to which it redirects, with the path and query of the request.
    pub(crate) redirect: Option<String>,
    /// The Secret with the host's certificate, if it has HTTPS.
    pub(crate) secret: Option<String>,
    /// Its service has replicas.
    pub(crate) is_served: bool,
}

impl Address {
    /// Returns the scheme and the host name.
    pub(crate) fn origin(&self) -> String {
        format!("{}://{}", if self.is_tls { "https" } else { "http" }, self.host)
    }

    pub(crate) fn url(&self) -> String {
        self.origin() + self.path.trim_end_matches('/')
    }

    /// Returns the host name and the path, which are unique in a project.
    pub(crate) fn name(&self) -> String {
        format!("{}{}", self.host, self.path.trim_end_matches('/'))
    }
}

impl FromStr for Address {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parse = || {
            let (scheme, rest) = text.split_once("://").unwrap_or(("https", text));
            let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
            let (host, port) = match authority.split_once(':') {
                Some((host, port)) => (host, Some(port.parse().ok().filter(|port| *port > 0)?)),
                None => (authority, None),
            };
            let is_word = |word: &str, others: &[u8]| {
                !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || others.contains(&byte))
            };
            let (scheme, path) = (scheme.to_ascii_lowercase(), path.trim_end_matches('/'));
            let is_valid = matches!(&*scheme, "http" | "https")
                && host.len() <= MAX_HOST_BYTES
                && host.split('.').all(|label| is_word(label, b"-"))
                && host.parse::<std::net::Ipv4Addr>().is_err()
                && (path.is_empty()
                    || path.split('/').all(|part| is_word(part, b"-._~") && !matches!(part, "." | "..")));
            let host = host.to_ascii_lowercase();
            is_valid.then(|| Self { is_tls: scheme == "https", host, port, path: format!("/{path}") })
        };
        parse().ok_or_else(|| format!("`{text}` is not [http://]HOST[:CONTAINER_PORT][/PATH], such as app.example.com"))
    }
}

impl fmt::Display for Address {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let port = self.port.map(|port| format!(":{port}")).unwrap_or_default();
        write!(formatter, "{}{port}{}", self.origin(), self.path.trim_end_matches('/'))
    }
}

impl TryFrom<String> for Address {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<Address> for String {
    fn from(address: Address) -> Self {
        address.to_string()
    }
}

/// Returns whether a service has a host name.
pub(crate) fn has_any(service: &Node) -> bool {
    service.get(KEY).is_some_and(|key| key.text("").map_or(!key.items("").is_empty(), |text| !text.is_empty()))
}

/// Returns the addresses of a service, each with the host name to which it redirects.
pub(crate) fn of(service: &Node) -> anyhow::Result<Vec<(Address, Option<Address>)>> {
    let Some(key) = service.get(KEY).filter(|key| key.text("") != Some("")) else { return Ok(Vec::new()) };
    let entry = |node: &Node| {
        let parse = |text: &str| text.parse::<Address>().map_err(|message| node.error(format!("{KEY}: {message}")));
        if let Some(text) = node.text("") {
            return Ok((parse(text)?, None));
        }
        if let Some((key, _)) = node.entries("").into_iter().find(|(key, _)| !matches!(*key, "host" | "redirect")) {
            return Err(node.error(format!("unknown key {KEY}.{key}: an entry has `host` and `redirect`")));
        }
        Ok((parse(node.require("host")?)?, node.text("redirect").map(parse).transpose()?))
    };
    let is_list = key.text("").is_none() && key.entries("").is_empty();
    if is_list { key.items("") } else { std::slice::from_ref(key) }.iter().map(entry).collect()
}

/// Returns the routes of the selected services. A host keeps the Secret that it has in `certificates`.
pub(crate) fn all(
    project: &Project,
    scope: &Scope,
    certificates: &BTreeMap<String, String>,
) -> anyhow::Result<Vec<Route>> {
    let mut routes: Vec<Route> = Vec::new();
    let mut targets = Vec::new();
    for (name, service) in project.services() {
        for (address, target) in of(service)? {
            let error = |message: String| service.get(KEY).unwrap_or(service).error(message);
            let mut same_host = routes.iter().filter(|other| other.address.host == address.host);
            if let Some(other) = same_host.clone().find(|other| other.address.path == address.path) {
                return Err(error(format!("{} and {name} both need the host {}", other.service, address.name())));
            }
            if same_host.any(|other| other.address.is_tls != address.is_tls) {
                return Err(error(format!("{} has routes with and without http://: choose one", address.host)));
            }
            if target.as_ref().is_some_and(|it| it.host == address.host || it.port.is_some()) {
                return Err(error(format!("{} must redirect to another host name, without a port", address.name())));
            }
            if routes.len() == MAX_ROUTES {
                return Err(error(format!("the project has more than {MAX_ROUTES} host names and paths")));
            }
            let secret = certificates.get(&address.host).filter(|_| address.is_tls).cloned();
            routes.push(Route { service: name.to_owned(), address, redirect: None, secret, is_served: true });
            targets.push(target);
        }
    }
    for (index, target) in targets.into_iter().enumerate() {
        let Route { service, address, secret, .. } = &routes[index];
        let on = |host: &str| routes.iter().find(|other| other.address.host == host);
        // A name of the project has its own scheme.
        let is_tls = |target: &Address| on(&target.host).map_or(target.is_tls, |own| own.address.is_tls);
        let redirect = target.map(|target| Address { is_tls: is_tls(&target), ..target }.url());
        let usual = format!("{}-tls", scope.name(service));
        let new_secret = || match routes.iter().any(|other| other.secret.as_ref() == Some(&usual)) {
            true => format!("{}-{}-tls", scope.name(service), names::hash(address.host.as_bytes())),
            false => usual.clone(),
        };
        let secret = secret.clone().or_else(|| on(&address.host)?.secret.clone());
        let secret = address.is_tls.then(|| secret.unwrap_or_else(new_secret));
        (routes[index].redirect, routes[index].secret) = (redirect, secret);
    }
    Ok(routes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::Options;
    use crate::load::tests::project;

    fn describe(web: &str, api: &str, certificates: &[(&str, &str)]) -> String {
        let file = format!("services: {{web: {{image: i, {KEY}: {web}}}, x: {{image: i, {KEY}: {api}}}}}");
        let project = project(&[("compose.yaml", &file)], &Options::default(), &[]).unwrap();
        let certificates = certificates.iter().map(|(host, secret)| ((*host).into(), (*secret).into())).collect();
        let describe = |route: &Route| {
            let parts = [Some(route.address.to_string()), route.secret.clone(), route.redirect.clone()];
            Vec::from_iter(parts.into_iter().flatten()).join(" ")
        };
        match all(&project, &Scope::new("demo", None), &certificates) {
            Ok(routes) => Vec::from_iter(routes.iter().map(describe)).join(", "),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn each_host_has_one_certificate_and_keeps_it() {
        let second = format!("web-{}-tls", names::hash(b"b.test"));
        assert_eq!(
            describe("[A.test/, b.test]", "'a.test:81/Api/'", &[]),
            format!("https://a.test web-tls, https://b.test {second}, https://a.test:81/Api web-tls")
        );
        assert_eq!(
            describe("[b.test, a.test]", "''", &[("a.test", "web-tls")]),
            format!("https://b.test {second}, https://a.test web-tls")
        );
        assert_eq!(describe("a.test", "[]", &[("a.test", "app-tls")]), "https://a.test app-tls");
    }

    #[test]
    fn a_redirect_has_the_scheme_of_its_target() {
        let routes = describe("['http://a.test', {host: 'http://b.test', redirect: a.test}]", "''", &[]);
        assert_eq!(routes, "http://a.test, http://b.test http://a.test");
    }

    #[test]
    fn conflicting_and_invalid_routes_are_refused() {
        for (web, api, expected) in [
            ("a.test", "a.test/", "web and x both need the host a.test"),
            ("a.test", "'http://a.test/api'", "with and without http://"),
            ("[{host: a.test, redirect: a.test}]", "''", "must redirect to another host"),
            ("[{host: a.test, redirect_to: b.test}]", "''", "unknown key"),
            ("{redirect: b.test}", "''", "`host` is required"),
            ("a.test/../b", "''", "is not [http://]HOST"),
            ("192.0.2.1", "''", "is not [http://]HOST"),
        ] {
            let found = describe(web, api, &[]);
            assert!(found.contains(expected), "{web} {api}: {found}");
        }
    }
}
