//! The contents of Secrets: certificates and identity providers. Pure.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use corten_api::api::core::v1 as core;
use corten_base::Timestamp;
use corten_oidc::{Registration, Remote};
use corten_routes::{Certificate, IdentityProvider};
use kube::ResourceExt;
use x509_parser::extensions::GeneralName;

use crate::acme::DIRECTORY_ANNOTATION;

const MAX_BYTES: usize = 64 << 10;
const PROVIDER_KEYS: [&str; 7] =
    ["issuer", "client-id", "client-secret", "audience", "scopes", "session-lifetime", "ca.crt"];

pub(crate) struct Secret {
    pub(crate) resource_version: Option<String>,
    /// The ACME server from which this controller obtained it.
    pub(crate) acme_directory: Option<String>,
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
}

impl Tls {
    /// The end of the second third of its lifetime.
    pub(crate) fn renewal_time(&self) -> Timestamp {
        self.not_after - self.not_after.duration_since(self.not_before) / 3
    }
}

impl Secret {
    pub(crate) fn new(secret: &core::Secret) -> Self {
        let entries = secret.data.iter().flatten();
        let size: usize = entries.clone().map(|(key, value)| key.len() + value.0.len()).sum();
        // Values from files usually end with a line break.
        let data = entries.map(|(key, value)| (key.clone(), String::from_utf8_lossy(&value.0).trim().to_owned()));
        Self {
            resource_version: secret.resource_version(),
            acme_directory: secret.annotations().get(DIRECTORY_ANNOTATION).cloned(),
            data: (size <= MAX_BYTES).then(|| data.collect()),
            tls: OnceLock::new(),
        }
    }

    pub(crate) fn get(&self, key: &str) -> Option<String> {
        self.data.as_ref()?.get(key).filter(|value| !value.is_empty()).cloned()
    }

    fn require(&self, key: &str) -> Result<String, String> {
        self.data.as_ref().ok_or_else(|| format!("it is larger than {} KiB", MAX_BYTES >> 10))?;
        self.get(key).ok_or_else(|| format!("it needs the key {key}"))
    }

    pub(crate) fn tls(&self) -> Result<&Tls, &String> {
        let parse = || {
            let certificate = Certificate { chain: self.require("tls.crt")?, key: self.require("tls.key")? };
            let chain = certificate.load()?.cert;
            let (_, parsed) = x509_parser::parse_x509_certificate(&chain[0]).map_err(|_| "tls.crt is damaged")?;
            let names = parsed.subject_alternative_name().into_iter().flatten().flat_map(|it| &it.value.general_names);
            let names = names.filter_map(|name| match name {
                GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
                _ => None,
            });
            let [not_before, not_after] = [parsed.validity.not_before, parsed.validity.not_after]
                .map(|time| Timestamp::from_second(time.timestamp()).unwrap_or(Timestamp::MAX));
            Ok(Tls { certificate: Arc::new(certificate), names: names.collect(), not_before, not_after })
        };
        self.tls.get_or_init(parse).as_ref()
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
