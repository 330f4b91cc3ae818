//! Chooses the proxy for a URL.

use std::sync::LazyLock;

use url::{Host, Url};

use crate::no_proxy::NoProxy;

/// The `socks` schemes are not supported. A request through one fails, rather than bypassing the proxy.
const SCHEMES: [&str; 6] = ["http", "https", "socks4", "socks4a", "socks5", "socks5h"];

/// Proxy settings. It has no `Debug`, because the URLs can hold passwords.
#[derive(Clone)]
pub struct Proxies {
    http: Option<Url>,
    https: Option<Url>,
    no_proxy: NoProxy,
}

impl Proxies {
    /// No proxy, for servers in the cluster.
    #[must_use]
    pub fn none() -> Self {
        Self { http: None, https: None, no_proxy: NoProxy::default() }
    }

    /// The settings of this process, for servers outside the cluster.
    #[must_use]
    pub fn environment() -> Self {
        static PROXIES: LazyLock<Proxies> =
            LazyLock::new(|| Proxies::from_variables(|name| std::env::var_os(name)?.into_string().ok()));
        PROXIES.clone()
    }

    /// Reads `HTTP_PROXY`, `HTTPS_PROXY`, `ALL_PROXY` and `NO_PROXY`, or else their lowercase forms.
    pub fn from_variables(variable: impl Fn(&str) -> Option<String>) -> Self {
        let non_empty = |name: &str| variable(name).filter(|value| !value.trim().is_empty());
        let value = |name: &str| non_empty(name).or_else(|| non_empty(&name.to_ascii_lowercase()));
        let proxy = |name: &str| {
            let url = parse_url(value(name)?.trim());
            if url.is_none() {
                tracing::warn!(
                    "ignoring {name}: expected http://[USER:PASSWORD@]HOST:PORT, with a percent-encoded password"
                );
            }
            url
        };
        let all = proxy("ALL_PROXY");
        Self {
            http: proxy("HTTP_PROXY").or_else(|| all.clone()),
            https: proxy("HTTPS_PROXY").or(all),
            no_proxy: NoProxy::parse(&value("NO_PROXY").unwrap_or_default()),
        }
    }

    /// Returns the proxy for `url`, or `None` if the connection is direct.
    #[must_use]
    pub fn for_url(&self, url: &Url) -> Option<&Url> {
        let proxy = if url.scheme() == "https" { &self.https } else { &self.http };
        proxy.as_ref().filter(|_| !is_loopback(url) && !self.no_proxy.contains(url))
    }
}

/// Whether the host of `url` is `localhost` or a loopback address.
#[must_use]
pub fn is_loopback(url: &Url) -> bool {
    match url.host() {
        Some(Host::Domain(name)) => name == "localhost",
        Some(Host::Ipv4(address)) => address.is_loopback(),
        Some(Host::Ipv6(address)) => address.is_loopback(),
        None => false,
    }
}

fn parse_url(text: &str) -> Option<Url> {
    let url = if text.contains("://") { Url::parse(text) } else { Url::parse(&format!("http://{text}")) };
    url.ok().filter(|url| SCHEMES.contains(&url.scheme()) && url.has_host())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_scheme_and_the_host_choose_the_proxy() {
        for (environment, url, expected) in [
            ("", "https://a.test", None),
            ("HTTP_PROXY=http://p:1 HTTPS_PROXY=http://p:2", "http://a.test", Some("http://p:1/")),
            ("HTTP_PROXY=http://p:1 HTTPS_PROXY=http://p:2", "https://a.test", Some("http://p:2/")),
            ("HTTP_PROXY=http://p:1", "https://a.test", None),
            ("HTTPS_PROXY=http://p:1 https_proxy=http://p:2", "https://a.test", Some("http://p:1/")),
            ("HTTPS_PROXY= https_proxy=http://p:2", "https://a.test", Some("http://p:2/")),
            ("all_proxy=http://p:1 HTTP_PROXY=http://p:2", "https://a.test", Some("http://p:1/")),
            ("HTTPS_PROXY=p:3128", "https://a.test", Some("http://p:3128/")),
            ("HTTPS_PROXY=u:a@b@p:3128", "https://a.test", Some("http://u:a%40b@p:3128/")),
            ("HTTPS_PROXY=socks5://p:1", "https://a.test", Some("socks5://p:1")),
            ("HTTPS_PROXY=http://u:a#b@p:1", "https://a.test", None),
            ("HTTPS_PROXY=ftp://p:1", "https://a.test", None),
            ("HTTPS_PROXY=p:1 NO_PROXY= no_proxy=a.test", "https://a.test", None),
            ("HTTPS_PROXY=p:1", "https://localhost:5000", None),
            ("HTTPS_PROXY=p:1", "https://127.1.2.3", None),
            ("HTTPS_PROXY=p:1", "https://[::1]", None),
        ] {
            let variable = |name: &str| {
                environment.split(' ').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('=')).map(str::to_owned)
            };
            let proxies = Proxies::from_variables(variable);
            assert_eq!(proxies.for_url(&url.parse().unwrap()).map(Url::as_str), expected, "{environment} {url}");
        }
    }
}
