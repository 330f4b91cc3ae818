//! The contents of Secrets: certificates, identity providers and passwords. Pure.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use corten_api::api::core::v1 as core;
use corten_api::well_known::ACME_DIRECTORY_ANNOTATION;
use corten_base::Timestamp;
use corten_client::Key;
use corten_oidc::{Registration, Remote};
use corten_routes::{Certificate, IdentityProvider, Passwords};
use kube::ResourceExt;
use x509_parser::extensions::{GeneralName, ParsedExtension};

/// The most names in one certificate, which is the limit of Let's Encrypt.
pub(crate) const MAX_NAMES: usize = 100;
const MAX_BYTES: usize = 64 << 10;
/// A ConfigMap that routes use is read like a Secret, whose name begins with this. No real name has a slash.
pub(crate) const CONFIG_MAP_PREFIX: &str = "configmaps/";
/// A costlier hash takes seconds to verify.
const MAX_BCRYPT_COST: u32 = 14;
const MAX_SHA_ROUNDS: u32 = 1_000_000;
const PROVIDER_KEYS: [&str; 7] =
    ["issuer", "client-id", "client-secret", "audience", "scopes", "session-lifetime", "ca.crt"];

pub(crate) fn config_map_key(namespace: &str, name: &str) -> Key {
    Key::new(namespace, format!("{CONFIG_MAP_PREFIX}{name}"))
}

#[derive(Default)]
pub(crate) struct Secret {
    pub(crate) resource_version: Option<String>,
    /// The ACME server from which this controller obtained it.
    pub(crate) acme_directory: Option<String>,
    pub(crate) is_from_cert_manager: bool,
    /// `None` if it is too large.
    data: Option<BTreeMap<String, String>>,
    tls: OnceLock<Result<Tls, String>>,
}

/// A usable certificate.
pub(crate) struct Tls {
    pub(crate) certificate: Arc<Certificate>,
    pub(crate) names: Vec<String>,
    pub(crate) not_before: Timestamp,
    pub(crate) not_after: Timestamp,
    /// Its identifier in ACME renewal information.
    pub(crate) id: Option<String>,
}

impl Tls {
    pub(crate) fn parse(certificate: Certificate) -> Result<Self, String> {
        let chain = certificate.load()?.cert;
        let (_, parsed) = x509_parser::parse_x509_certificate(&chain[0]).map_err(|_| "tls.crt is damaged")?;
        let names = parsed.subject_alternative_name().into_iter().flatten().flat_map(|it| &it.value.general_names);
        let names = names.filter_map(|name| match name {
            GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
            _ => None,
        });
        let [not_before, not_after] = [parsed.validity.not_before, parsed.validity.not_after]
            .map(|time| Timestamp::from_second(time.timestamp()).unwrap_or(Timestamp::MAX));
        let issuer = parsed.extensions().iter().find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::AuthorityKeyIdentifier(authority) => authority.key_identifier.as_ref(),
            _ => None,
        });
        let id = issuer.map(|issuer| [issuer.0, parsed.raw_serial()].map(|it| URL_SAFE_NO_PAD.encode(it)).join("."));
        Ok(Self { certificate: Arc::new(certificate), names: names.collect(), not_before, not_after, id })
    }

    pub(crate) fn is_valid_for(&self, host: &str) -> bool {
        let wildcard = wildcard(host);
        self.names.iter().any(|name| name == host || Some(name) == wildcard.as_ref())
    }

    pub(crate) fn lifetime(&self) -> Duration {
        self.not_after.duration_since(self.not_before).try_into().unwrap_or_default()
    }

    /// The end of the second third of its lifetime.
    pub(crate) fn renewal_time(&self) -> Timestamp {
        self.not_after - self.lifetime() / 3
    }
}

/// Returns the wildcard of one label that matches a host.
pub(crate) fn wildcard(host: &str) -> Option<String> {
    host.split_once('.').map(|(_, domain)| format!("*.{domain}"))
}

impl Secret {
    pub(crate) fn new(secret: &core::Secret) -> Self {
        Self {
            resource_version: secret.resource_version(),
            acme_directory: secret.annotations().get(ACME_DIRECTORY_ANNOTATION).cloned(),
            is_from_cert_manager: secret.annotations().contains_key("cert-manager.io/certificate-name"),
            ..Self::with_data(secret.data.iter().flatten().map(|(key, value)| (key, &*value.0)))
        }
    }

    pub(crate) fn from_config_map(map: &core::ConfigMap) -> Self {
        Self::with_data(map.data.iter().flatten().map(|(key, value)| (key, value.as_bytes())))
    }

    fn with_data<'a>(entries: impl Iterator<Item = (&'a String, &'a [u8])> + Clone) -> Self {
        let size: usize = entries.clone().map(|(key, value)| key.len() + value.len()).sum();
        // Values from files usually end with a line break.
        let text = |value| String::from_utf8_lossy(value).trim_start_matches('\u{feff}').trim().to_owned();
        let data = entries.map(|(key, value)| (key.clone(), text(value)));
        Self { data: (size <= MAX_BYTES).then(|| data.collect()), ..Self::default() }
    }

    pub(crate) fn get(&self, key: &str) -> Option<String> {
        self.data.as_ref()?.get(key).filter(|value| !value.is_empty()).cloned()
    }

    pub(crate) fn entries(&self) -> Result<&BTreeMap<String, String>, String> {
        self.data.as_ref().ok_or_else(|| format!("it is larger than {} KiB", MAX_BYTES >> 10))
    }

    fn require(&self, key: &str) -> Result<String, String> {
        self.entries()?;
        self.get(key).ok_or_else(|| format!("it needs the key {key}"))
    }

    pub(crate) fn tls(&self) -> Result<&Tls, &String> {
        let parse = || Tls::parse(Certificate { chain: self.require("tls.crt")?, key: self.require("tls.key")? });
        self.tls.get_or_init(parse).as_ref()
    }

    /// Returns the CA certificates in `ca.crt`.
    pub(crate) fn authorities(&self) -> Result<String, String> {
        let pem = self.require("ca.crt")?;
        corten_http::Authorities::from_pem(pem.as_bytes()).map(|_| pem).map_err(|error| error.to_string())
    }

    /// Returns the users of basic authentication, and the names of those whose hash is not supported.
    pub(crate) fn passwords(&self, is_map: bool) -> Result<(Passwords, Vec<String>), String> {
        let mut all = Passwords::new();
        if is_map {
            all.extend(self.data.iter().flatten().map(|(user, hash)| (user.clone(), hash.clone())));
        } else {
            let file = self.require("auth")?;
            // The first line of a user applies.
            let lines = file.lines().rev().map(str::trim).filter(|line| !line.starts_with('#'));
            let fields = lines.filter_map(|line| line.split_once(':'));
            all.extend(fields.map(|(user, rest)| (user.into(), rest.split(':').next().unwrap_or_default().into())));
        }
        let unsupported = all.extract_if(.., |_, hash| !is_supported_hash(hash)).map(|(user, _)| user).collect();
        if all.is_empty() {
            return Err("it has no user with a supported hash; create one with `htpasswd -B`".to_owned());
        }
        Ok((all, unsupported))
    }

    /// Returns a provider without its session key.
    pub(crate) fn provider(&self, has_sessions: bool) -> Result<IdentityProvider, String> {
        if let Some((key, _)) = self.data.iter().flatten().find(|(key, _)| !PROVIDER_KEYS.contains(&&***key)) {
            return Err(format!("its key {key:?} is unknown; the keys are {}", PROVIDER_KEYS.join(", ")));
        }
        let issuer = Remote { url: self.require("issuer")?, ca: self.get("ca.crt"), address: None };
        issuer.validate(&["https"])?;
        let client_id = if has_sessions { Some(self.require("client-id")?) } else { self.get("client-id") };
        let audience = self.require("audience").or_else(|missing| client_id.clone().ok_or(missing))?;
        let scopes = self.get("scopes");
        if scopes.as_ref().is_some_and(|scopes| !scopes.split(' ').any(|scope| scope == "openid")) {
            return Err("its scopes must be separated by spaces, and include openid".to_owned());
        }
        let lifetime = self.get("session-lifetime").unwrap_or_else(|| "8h".to_owned());
        let seconds = corten_base::duration::parse(&lifetime).and_then(|time| u32::try_from(time.as_secs()).ok());
        let session_seconds = seconds
            .filter(|seconds| *seconds > 0)
            .ok_or_else(|| format!("its session-lifetime {lifetime:?} must be a duration such as 30m or 8h"))?;
        let registration =
            Registration { client_id: client_id.unwrap_or_default(), client_secret: self.get("client-secret"), scopes };
        Ok(IdentityProvider { issuer, registration, audience, session_seconds, session_key: [0; 32] })
    }
}

fn is_supported_hash(hash: &str) -> bool {
    let is_at_most = |text: &str, max| text.parse::<u32>().is_ok_and(|number| number <= max);
    match Vec::from_iter(hash.split('$'))[..] {
        _ if ["{PLAIN}", "{SHA}", "{SSHA}"].iter().any(|scheme| hash.starts_with(scheme)) => true,
        ["", "1" | "apr1" | "5" | "6", salt, _] => !salt.starts_with("rounds="),
        ["", "5" | "6", rounds, _, _] => {
            rounds.strip_prefix("rounds=").is_some_and(|it| is_at_most(it, MAX_SHA_ROUNDS))
        }
        ["", "2a" | "2b" | "2y", cost, _] => is_at_most(cost, MAX_BCRYPT_COST),
        [des] => des.len() == 13 && des.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"./".contains(&byte)),
        _ => false,
    }
}
