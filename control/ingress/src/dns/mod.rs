//! Answers DNS-01 challenges, in the zones of the option `acme-dns-file`.

mod cloudflare;
mod rfc2136;

use std::sync::Arc;
use std::time::Duration;

use corten_base::Clock;
use serde::Deserialize;

use cloudflare::Cloudflare;
use corten_api::names::is_object_name;
use rfc2136::Rfc2136;

const TTL_SECONDS: u32 = 60;
const MAX_PROPAGATION_SECONDS: u64 = 600;

/// The zones in which the cluster may create records.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DnsZones {
    zones: Vec<Arc<Zone>>,
}

#[derive(Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct Zone {
    name: String,
    /// These get the private key of any name in the zone, wherever it points.
    namespaces: Vec<String>,
    /// Whether names without a wildcard use it too.
    #[serde(default)]
    all_names: bool,
    #[serde(default = "default_propagation")]
    propagation_seconds: u64,
    rfc2136: Option<Rfc2136>,
    cloudflare: Option<Cloudflare>,
}

fn default_propagation() -> u64 {
    30
}

/// The TXT record of a challenge.
pub(crate) struct Record {
    zone: Arc<Zone>,
    pub(crate) host: String,
    value: String,
}

impl DnsZones {
    /// Parses and validates the file. An error does not quote it, because it has credentials.
    pub fn parse(text: &str) -> Result<Self, String> {
        let document: serde_json::Value = serde_saphyr::from_str(text).map_err(|error| match error.location() {
            Some(location) => format!("line {} is not valid YAML", location.line()),
            None => "it is not valid YAML".to_owned(),
        })?;
        if !document.is_object() {
            return Err("it must have the key zones".to_owned());
        }
        let this: Self = serde_path_to_error::deserialize(document).map_err(|error| {
            let why = error.inner().to_string();
            let why = if why.starts_with("invalid") { why.rsplit(", ").next().unwrap_or_default() } else { &why };
            format!("{}: {why}", error.path())
        })?;
        for zone in &this.zones {
            zone.validate().map_err(|why| format!("zone {:?}: {why}", zone.name))?;
        }
        Ok(this)
    }

    /// Returns the most specific zone in which a namespace answers the challenge of a host.
    pub(crate) fn zone(&self, namespace: &str, host: &str) -> Option<&Arc<Zone>> {
        let has_host = |zone: &&Arc<Zone>| {
            host.strip_suffix(zone.origin()).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
        };
        let zone = self.zones.iter().filter(has_host).max_by_key(|zone| zone.origin().len())?;
        let is_allowed = zone.namespaces.iter().any(|allowed| allowed == "*" || allowed == namespace);
        (is_allowed && (zone.all_names || host.starts_with("*."))).then_some(zone)
    }
}

impl Zone {
    fn origin(&self) -> &str {
        self.name.trim_end_matches('.')
    }

    fn validate(&self) -> Result<(), String> {
        if !is_object_name(&self.name) {
            return Err("its name must be a domain in lower case, without a wildcard".to_owned());
        }
        if self.namespaces.is_empty() || !self.namespaces.iter().all(|it| it == "*" || is_object_name(it)) {
            return Err(r#"namespaces must list the namespaces that may use it, or "*""#.to_owned());
        }
        if self.propagation_seconds > MAX_PROPAGATION_SECONDS {
            return Err(format!("propagationSeconds must be at most {MAX_PROPAGATION_SECONDS}"));
        }
        match (&self.rfc2136, &self.cloudflare) {
            (Some(server), None) => server.validate(),
            (None, Some(account)) => account.validate(),
            _ => Err("it needs either rfc2136 or cloudflare".to_owned()),
        }
    }
}

impl Record {
    pub(crate) fn new(zone: &Arc<Zone>, host: String, value: String) -> Self {
        Self { zone: Arc::clone(zone), host, value }
    }

    pub(crate) fn propagation_delay(&self) -> Duration {
        Duration::from_secs(self.zone.propagation_seconds)
    }

    /// Succeeds also if the record exists.
    pub(crate) async fn add(&self, clock: &Clock) -> Result<(), String> {
        self.change(true, clock).await.map_err(|why| format!("cannot create the TXT record {}: {why}", self.name()))
    }

    /// A record that stays does no harm.
    pub(crate) async fn remove(&self, clock: &Clock) {
        if let Err(error) = self.change(false, clock).await {
            tracing::warn!(error, "cannot remove the TXT record {}", self.name());
        }
    }

    async fn change(&self, is_wanted: bool, clock: &Clock) -> Result<(), String> {
        match (&self.zone.rfc2136, &self.zone.cloudflare) {
            (Some(server), _) => server.change(self, is_wanted, clock).await,
            (_, Some(account)) => account.change(self, is_wanted).await,
            (None, None) => Err("its zone has no provider".to_owned()),
        }
    }

    fn name(&self) -> String {
        format!("_acme-challenge.{}", self.host.trim_start_matches("*."))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_zone_is_for_its_namespaces_and_names() {
        let file = "zones:
- {name: example.com., namespaces: [shop], cloudflare: {apiToken: t}}
- {name: lab.example.com, namespaces: ['*'], allNames: true, rfc2136: {server: 192.0.2.1, keyName: k, secret: c2VjcmV0}}";
        let zones = DnsZones::parse(file).unwrap();
        assert_eq!(DnsZones::parse(&format!("---\n{file} # \u{e9}\n").replace('\n', " \r\n")).unwrap(), zones);
        for (namespace, host, expected) in [
            ("shop", "*.example.com", Some("example.com")),
            ("shop", "www.example.com", None),
            ("shop", "*.notexample.com", None),
            ("blog", "*.example.com", None),
            ("blog", "lab.example.com", Some("lab.example.com")),
            ("shop", "*.a.lab.example.com", Some("lab.example.com")),
        ] {
            assert_eq!(zones.zone(namespace, host).map(|zone| zone.origin()), expected, "{namespace} {host}");
        }
    }

    #[test]
    fn errors_name_the_field_and_keep_its_value_secret() {
        for (zone, expected) in [
            ("{name: a, namespaces: [a], cloudflare: hunter2}", "zones[0].cloudflare: expected"),
            ("{name: a, namespaces: [a], cloudflare: {token: hunter2}}", "unknown field `token`"),
            ("{name: a, cloudflare: {apiToken: hunter2}}", "missing field `namespaces`"),
            ("{name: a, namespaces: [a], cloudflare: {apiToken: hunter2}", "line 1 is not valid YAML"),
            ("{name: a, namespaces: [a]}", "either rfc2136 or cloudflare"),
            ("{name: a, namespaces: [a], rfc2136: {server: s, keyName: k, secret: hunter2!}}", "base64"),
            (
                "{name: a, namespaces: [a], rfc2136: {server: s, keyName: k, secret: AAAA, algorithm: hmac-md5}}",
                "hmac-sha256",
            ),
        ] {
            let error = DnsZones::parse(&format!("zones: [{zone}]")).unwrap_err();
            assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
        }
        assert_eq!(DnsZones::parse("").unwrap_err(), "it must have the key zones");
    }
}
