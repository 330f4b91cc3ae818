//! Mirrors, credentials and TLS settings per registry, in the format of k3s's registries.yaml.
//!
//! Format: <https://docs.k3s.io/installation/private-registry>

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use corten_http::is_loopback;
use regex::Regex;
use serde::Deserialize;
use url::Url;

use super::Client;
use super::auth::Credential;
use super::endpoint::Endpoint;
use super::file::read_file;
use super::tls::Tls;
use crate::ClusterRegistry;
use crate::error::{Error, Result};
use crate::reference::{DOCKER_HUB, DOCKER_INDEX, ImageRef, is_host};

const DOCKER_HUB_API: &str = "registry-1.docker.io";
const WILDCARD: &str = "*";

/// Validated registry configuration. The default has no mirrors and no credentials.
#[derive(Clone, Default)]
pub struct Registries {
    mirrors: BTreeMap<String, Mirror>,
    hosts: BTreeMap<String, Host>,
    /// Replaces all endpoints for reading.
    cluster: Option<ClusterRegistry>,
}

#[derive(Clone, Default)]
struct Mirror {
    endpoints: Vec<Url>,
    rewrites: Vec<(Regex, String)>,
}

#[derive(Clone, Default)]
struct Host {
    credential: Option<Credential>,
    tls: Tls,
}

/// Credentials for one registry, as Docker's clients store and send them.
#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub struct Login {
    #[serde(alias = "Username")]
    username: Option<String>,
    #[serde(alias = "Password")]
    password: Option<String>,
    auth: Option<String>,
    #[serde(alias = "IdentityToken")]
    identitytoken: Option<String>,
    #[serde(alias = "RegistryToken")]
    registrytoken: Option<String>,
}

impl Login {
    /// Whether it has no credentials.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.credential().is_none()
    }

    /// Returns the user and the password, unless it is a token.
    #[must_use]
    pub fn password(&self) -> Option<(String, String)> {
        let Credential::Password { user, password } = self.credential()? else { return None };
        Some((user, password))
    }

    fn credential(&self) -> Option<Credential> {
        let Self { username, password, auth, identitytoken, registrytoken } = self.clone();
        let given = |text: Option<String>| text.filter(|text| !text.is_empty());
        let pair = || Some(Credential::Password { user: given(username)?, password: password.unwrap_or_default() });
        let encoded = || RawAuth { auth, ..RawAuth::default() }.validate().ok()?;
        let token = given(registrytoken).map(Credential::Bearer).or(given(identitytoken).map(Credential::RefreshToken));
        token.or_else(pair).or_else(encoded)
    }
}

impl Registries {
    /// Uses `login` for a registry (`HOST` or `HOST:PORT`) instead of its configured credentials, unless it is empty.
    #[must_use]
    pub fn with_login(mut self, registry: &str, login: &Login) -> Self {
        let registry = if registry == DOCKER_INDEX { DOCKER_HUB } else { registry };
        if let (Some(credential), Ok(origin)) = (login.credential(), endpoint_url(&format!("https://{registry}"))) {
            let tls = self.host(&origin).map(|host| host.tls.clone()).unwrap_or_default();
            self.hosts.insert(origin.authority().to_owned(), Host { credential: Some(credential), tls });
        }
        self
    }

    /// Prepares requests to `registry`, which is a name of the cluster's. All reads then go there with the node's
    /// certificate, whichever image they name. Pushes and logins keep their credentials, and trust the cluster's CA.
    #[must_use]
    pub fn with_cluster(mut self, registry: &str, cluster: ClusterRegistry) -> Self {
        if let Ok(origin) = endpoint_url(&format!("https://{registry}")) {
            let mut host = self.host(&origin).cloned().unwrap_or_default();
            host.tls.trust(cluster.authority.clone());
            self.hosts.insert(origin.authority().to_owned(), host);
        }
        Self { cluster: Some(cluster), ..self }
    }

    /// Whether images come from the cluster's own registry.
    pub fn is_cluster(&self) -> bool {
        self.cluster.is_some()
    }

    /// Returns the clients that read an image, in the order to try them. `login` is as for [`Self::endpoints`].
    pub async fn clients(
        &self,
        image: &ImageRef,
        login: Option<&(String, String)>,
        stall_timeout: Duration,
    ) -> Result<Vec<Client>, String> {
        match &self.cluster {
            Some(cluster) => Ok(vec![cluster.client(image).await?]),
            None => self.endpoints(image, login)?.into_iter().map(|found| Client::new(found, stall_timeout)).collect(),
        }
    }

    /// Completes an error message of the [`Self::clients`].
    pub fn explain(&self, why: String) -> String {
        self.cluster.as_ref().map(|cluster| cluster.with_address(&why)).unwrap_or(why)
    }

    /// Whether credentials are configured for an image's registry.
    #[must_use]
    pub fn has_credentials(&self, image: &ImageRef) -> bool {
        self.origins(image).is_ok_and(|origins| origins.iter().any(|origin| origin.credential.is_some()))
    }

    /// The endpoints of the image's registry itself, without mirrors.
    pub fn origins(&self, image: &ImageRef) -> Result<Vec<Endpoint>, String> {
        let mut endpoints = self.endpoints(image, None)?;
        endpoints.retain(|endpoint| endpoint.namespace.is_none() && endpoint.url.path() == "/v2");
        Ok(endpoints)
    }

    /// Reads and validates a registries.yaml, and the certificates and keys that it names.
    pub fn load(path: &Path) -> Result<Self> {
        let invalid = |why: String| Error::invalid(path.display().to_string(), why);
        let bytes = read_file(path).map_err(Error::io("read", path))?;
        let text = String::from_utf8(bytes).map_err(|_| invalid("save it with UTF-8 encoding".to_owned()))?;
        Self::parse(&text, path.parent().unwrap_or(Path::new(""))).map_err(invalid)
    }

    fn parse(text: &str, directory: &Path) -> Result<Self, String> {
        // Errors end up in pod events, and a snippet could show a password.
        let options = serde_saphyr::options! { with_snippet: false, coerce_quoted_scalars: true };
        let documents: Vec<Option<RawFile>> =
            serde_saphyr::from_str_multiple_with_options(text, options).map_err(|error| explain(&error.to_string()))?;
        let mut documents = documents.into_iter().flatten();
        let RawFile { mirrors, configs } = documents.next().unwrap_or_default();
        if documents.next().is_some() {
            return Err("it has several YAML documents: remove the `---` between them".to_owned());
        }
        Ok(Self {
            mirrors: section("mirrors", mirrors, RawMirror::validate)?,
            hosts: section("configs", configs, |host| host.validate(directory))?,
            cluster: None,
        })
    }

    /// Endpoints for an image in the order to try them: its mirrors, then the registry itself.
    ///
    /// `login` is for the image's registry, and is not given to mirrors on other hosts.
    pub(crate) fn endpoints(
        &self,
        image: &ImageRef,
        login: Option<&(String, String)>,
    ) -> Result<Vec<Endpoint>, String> {
        let registry = image.registry().to_ascii_lowercase();
        let origin = endpoint_url(&format!("https://{registry}"))?;
        let endpoint = |url: &Url, repository: &str| {
            let host = self.host(url).cloned().unwrap_or_default();
            let login = login.filter(|_| url.host() == origin.host()).cloned();
            Endpoint {
                url: url.clone(),
                repository: repository.to_owned(),
                namespace: (url.authority() != origin.authority()).then(|| registry.clone()),
                credential: login.map(|(user, password)| Credential::Password { user, password }).or(host.credential),
                tls: host.tls,
                is_tls_fallback: false,
            }
        };
        let mut endpoints = Vec::new();
        if let Some(mirror) = self.mirrors.get(&registry).or_else(|| self.mirrors.get(WILDCARD)) {
            let repository = mirror.rewrite(image.repository());
            endpoints.extend(mirror.endpoints.iter().map(|url| endpoint(url, &repository)));
        }
        // A registry that is listed as its own endpoint is reached only in the way given there.
        let is_origin = |listed: &Endpoint| listed.namespace.is_none() && listed.url.path() == origin.path();
        if !endpoints.iter().any(is_origin) {
            let is_local = is_loopback(&origin) && !registry.ends_with(":443");
            if is_local {
                endpoints.push(endpoint(&endpoint_url(&format!("http://{registry}"))?, image.repository()));
            }
            endpoints.push(Endpoint { is_tls_fallback: is_local, ..endpoint(&origin, image.repository()) });
        }
        Ok(endpoints)
    }

    fn host(&self, url: &Url) -> Option<&Host> {
        let with_port = format!("{}:{}", url.host_str()?, url.port_or_known_default()?);
        let mut names = vec![url.authority(), &with_port];
        if [DOCKER_HUB_API, DOCKER_INDEX].contains(&url.authority()) {
            names.extend([DOCKER_HUB_API, DOCKER_HUB, DOCKER_INDEX]);
        }
        names.into_iter().chain([WILDCARD]).find_map(|name| self.hosts.get(name))
    }
}

impl Mirror {
    /// Applies the first rule that matches.
    fn rewrite(&self, repository: &str) -> String {
        match self.rewrites.iter().find(|(pattern, _)| pattern.is_match(repository)) {
            Some((pattern, replacement)) => pattern.replace_all(repository, replacement).into_owned(),
            None => repository.to_owned(),
        }
    }
}

/// Adds the remedy to common YAML errors.
fn explain(error: &str) -> String {
    // In `password:secret` the value becomes part of the key, and must not be shown.
    if let Some((field, rest)) = error.strip_prefix("unknown field `").and_then(|rest| rest.rsplit_once("`, expected"))
        && let Some((key, _)) = field.split_once([':', '=', ' '])
    {
        return format!("unknown field `{key}…` (write `key: value`, with the space), expected{rest}");
    }
    let hints = [
        ("expected sequence", "write a list, such as [https://example.com]"),
        ("expected mapping", "write indented `key: value` lines, with a plain space after the colon"),
        ("unknown anchor", "put text that starts with * in quotes"),
    ];
    let hint = hints.iter().find(|(symptom, _)| error.contains(symptom));
    hint.map_or_else(|| error.to_owned(), |(_, hint)| format!("{error}: {hint}"))
}

type RawSection<T> = Option<BTreeMap<String, Option<T>>>;

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawFile {
    mirrors: RawSection<RawMirror>,
    configs: RawSection<RawHost>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawMirror {
    endpoint: Option<Vec<String>>,
    /// This map keeps the order of the file.
    rewrite: Option<serde_json::Map<String, serde_json::Value>>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawHost {
    auth: Option<RawAuth>,
    tls: Option<RawTls>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawAuth {
    username: Option<String>,
    password: Option<String>,
    auth: Option<String>,
    token: Option<String>,
    #[serde(alias = "identitytoken")]
    identity_token: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawTls {
    ca_file: Option<PathBuf>,
    cert_file: Option<PathBuf>,
    key_file: Option<PathBuf>,
    insecure_skip_verify: Option<bool>,
}

fn section<R: Default, T>(
    name: &str,
    entries: RawSection<R>,
    validate: impl Fn(R) -> Result<T, String>,
) -> Result<BTreeMap<String, T>, String> {
    let mut validated = BTreeMap::new();
    for (key, entry) in entries.unwrap_or_default() {
        let host = key.trim_start_matches("https://").trim_start_matches("http://").trim_end_matches('/');
        if host != WILDCARD && !is_host(&host.replace('_', "-")) {
            return Err(format!("{name}: key {key:?} must be HOST, HOST:PORT or \"*\""));
        }
        let entry = validate(entry.unwrap_or_default()).map_err(|why| format!("{name}.{key:?}: {why}"))?;
        if validated.insert(host.to_ascii_lowercase(), entry).is_some() {
            return Err(format!("{name}: {host} is listed twice"));
        }
    }
    Ok(validated)
}

impl RawMirror {
    fn validate(self) -> Result<Mirror, String> {
        let mut mirror = Mirror::default();
        for text in self.endpoint.unwrap_or_default() {
            let url = endpoint_url(text.trim())?;
            if !mirror.endpoints.contains(&url) {
                mirror.endpoints.push(url);
            }
        }
        for (pattern, replacement) in self.rewrite.unwrap_or_default() {
            let regex = Regex::new(&pattern).map_err(|error| {
                let error = error.to_string();
                let reason = error.lines().last().unwrap_or_default().trim_start_matches("error: ");
                format!("rewrite {pattern:?} is not a regular expression: {reason}")
            })?;
            let replacement =
                replacement.as_str().ok_or_else(|| format!("rewrite {pattern:?} needs a replacement in quotes"))?;
            mirror.rewrites.push((regex, replacement.to_owned()));
        }
        if mirror.endpoints.is_empty() && !mirror.rewrites.is_empty() {
            return Err("rewrite applies only to listed endpoints: add an endpoint".to_owned());
        }
        Ok(mirror)
    }
}

impl RawHost {
    fn validate(self, directory: &Path) -> Result<Host, String> {
        let RawTls { ca_file, cert_file, key_file, insecure_skip_verify } = self.tls.unwrap_or_default();
        let [ca, cert, key] = [ca_file, cert_file, key_file]
            .map(|path| path.filter(|path| !path.as_os_str().is_empty()).map(|path| directory.join(path)));
        let tls = Tls::load(ca.as_deref(), cert.as_deref(), key.as_deref(), insecure_skip_verify.unwrap_or(false))?;
        Ok(Host { credential: self.auth.unwrap_or_default().validate()?, tls })
    }
}

impl RawAuth {
    fn validate(self) -> Result<Option<Credential>, String> {
        let fields = [self.username, self.password, self.identity_token, self.auth, self.token];
        Ok(Some(match fields.map(|field| field.filter(|text| !text.is_empty())) {
            [None, None, None, None, None] => return Ok(None),
            [None, None, None, None, Some(token)] => Credential::Bearer(token.trim().to_owned()),
            [.., Some(_)] => return Err("auth.token cannot be combined with other credentials".to_owned()),
            [_, None, Some(token), ..] => Credential::RefreshToken(token.trim().to_owned()),
            [Some(user), Some(password), ..] => Credential::Password { user, password },
            [_, _, _, Some(encoded), _] => {
                let encoded: String = encoded.split_whitespace().collect();
                let pair = STANDARD.decode(encoded).ok().and_then(|bytes| String::from_utf8(bytes).ok());
                let pair = pair.as_deref().and_then(|pair| pair.split_once(':'));
                let (user, password) = pair.ok_or("auth.auth must be USERNAME:PASSWORD in base64")?;
                Credential::Password { user: user.to_owned(), password: password.to_owned() }
            }
            _ => return Err("auth needs both username and password; quote values with special characters".to_owned()),
        }))
    }
}

/// Completes an endpoint to its API root. A path replaces `/v2`.
fn endpoint_url(text: &str) -> Result<Url, String> {
    if text.contains('@') {
        return Err("an endpoint must not contain credentials: move them to configs.HOST.auth".to_owned());
    }
    let invalid = |why: &dyn std::fmt::Display| format!("endpoint {text:?} is not a valid URL: {why}");
    let parse = |scheme: &str| Url::parse(&format!("{scheme}{text}")).map_err(|error| invalid(&error));
    let has_scheme = text.contains(":/");
    let mut url = parse(if has_scheme { "" } else { "https://" })?;
    if !has_scheme && is_loopback(&url) && url.port().is_some() {
        url = parse("http://")?;
    }
    let has_suffix = url.query().is_some() || url.fragment().is_some() || url.path().starts_with("//");
    if !["http", "https"].contains(&url.scheme()) || has_suffix || !is_host(&url.authority().replace('_', "-")) {
        return Err(invalid(&"expected http[s]://HOST[:PORT][/PATH]"));
    }
    if url.authority() == DOCKER_HUB {
        url.set_host(Some(DOCKER_HUB_API)).map_err(|error| invalid(&error))?;
    }
    let path = url.path().trim_end_matches('/').to_owned();
    url.set_path(if path.is_empty() { "/v2" } else { &path });
    Ok(url)
}

#[cfg(test)]
mod tests;
