//! Registry credentials from a pod's `imagePullSecrets`.
//!
//! Spec: <https://kubernetes.io/docs/tasks/configure-pod-container/pull-image-private-registry/>

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use corten_api::api::core::v1::{Pod, Secret};
use serde_json::Value;

use crate::sources::Sources;

/// Host names under which Docker Hub credentials are stored.
const DOCKER_HUB: [&str; 3] = ["docker.io", "index.docker.io", "registry-1.docker.io"];

/// A registry credential.
#[derive(Clone)]
pub(crate) struct Credential {
    /// A user name and a password.
    pub(super) login: (String, String),
    /// The source Secret: namespace, name and UID.
    pub(super) secret: String,
}

#[cfg(test)]
impl Credential {
    /// Creates a credential with one Secret per user.
    pub(super) fn for_test(user: &str, password: &str) -> Self {
        Self { login: (user.to_owned(), password.to_owned()), secret: format!("demo/{user}/1") }
    }
}

/// The content of a pod's `imagePullSecrets` for one image.
#[derive(Default)]
pub(crate) struct PullSecrets {
    /// Credentials for the image's registry, in the order of the secrets.
    pub(super) credentials: Vec<Credential>,
    /// Names of the secrets that could not be retrieved.
    pub(super) missing: Vec<String>,
    /// For each secret that gave no credentials, the reason.
    pub(super) problems: Vec<String>,
}

/// Reads a pod's pull secrets. As with the kubelet, an unusable secret does not stop the pull.
pub(crate) async fn pull_secrets(sources: &Sources, pod: &Pod, image: &str) -> PullSecrets {
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let references = pod.spec.iter().flat_map(|spec| spec.image_pull_secrets.iter().flatten());
    // Helm charts often leave an entry with an empty name.
    let names: Vec<_> = references.map(|reference| &reference.name).filter(|name| !name.is_empty()).collect();
    let mut found = PullSecrets::default();
    for name in names {
        let problem = match sources.secret(namespace, name).await {
            Ok(Some(secret)) => {
                let secret_id = format!("{namespace}/{name}/{}", secret.metadata.uid.as_deref().unwrap_or_default());
                let logins = logins_from_secret(&secret, image);
                let problem = logins.is_empty().then(|| format!("has no Docker credentials for {}", repository(image)));
                found
                    .credentials
                    .extend(logins.into_iter().map(|login| Credential { login, secret: secret_id.clone() }));
                problem
            }
            failed => {
                found.missing.push(name.clone());
                Some(failed.map_or_else(
                    |why| format!("cannot be read: {why}"),
                    |_| format!("not found in namespace {namespace:?}"),
                ))
            }
        };
        found.problems.extend(problem.map(|problem| format!("image pull secret {name:?} {problem}")));
    }
    found
}

/// Returns the registry host of an image.
fn registry(image: &str) -> &str {
    match image.split_once('/') {
        Some((host, _)) if host.contains(['.', ':']) || host == "localhost" => host,
        _ => "docker.io",
    }
}

/// Returns the fully qualified name of an image, without tag and digest.
pub(super) fn repository(image: &str) -> String {
    let name = image.split('@').next().unwrap_or_default();
    // A colon followed by a path belongs to a port, not a tag.
    let name = name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).map_or(name, |(name, _)| name);
    let host = registry(name);
    let path = name.split_once('/').filter(|(first, _)| *first == host).map_or(name, |(_, path)| path);
    let library = if host == "docker.io" && !path.contains('/') { "library/" } else { "" };
    format!("{host}/{library}{path}")
}

/// Whether a key such as `https://index.docker.io/v1/`, `*.example.com` or `registry.example.com/team` matches an
/// image.
fn key_matches(key: &str, image: &str) -> bool {
    let rest = key.split_once("://").map_or(key, |(_, rest)| rest).trim_end_matches('/');
    let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
    let image_host = registry(image);
    let is_docker_hub = DOCKER_HUB.contains(&host) && DOCKER_HUB.contains(&image_host);
    let labels = |host: &str| host.split('.').map(str::to_owned).collect::<Vec<_>>();
    let (key_labels, image_labels) = (labels(host), labels(image_host));
    let same = key_labels.len() == image_labels.len()
        && key_labels.iter().zip(&image_labels).all(|(key_labels, label)| label_matches(key_labels, label));
    let repository = image.strip_prefix(image_host).map_or(image, |rest| rest.trim_start_matches('/'));
    (is_docker_hub || same) && (["", "v1", "v2"].contains(&path) || repository.starts_with(path))
}

/// Whether a host name label matches a pattern in which `*` matches any characters.
fn label_matches(pattern: &str, label: &str) -> bool {
    let mut parts = pattern.split('*');
    let Some(rest) = parts.next().and_then(|first| label.strip_prefix(first)) else { return false };
    let Some(last) = parts.next_back() else { return rest.is_empty() };
    // Matching each part at its first occurrence leaves the longest remainder, so no backtracking is needed.
    let rest = parts.try_fold(rest, |rest, part| rest.find(part).map(|at| &rest[at + part.len()..]));
    rest.is_some_and(|rest| rest.ends_with(last))
}

fn logins_from_secret(secret: &Secret, image: &str) -> Vec<(String, String)> {
    let data = |name: &str| secret.data.as_ref()?.get(name).and_then(|bytes| serde_json::from_slice(&bytes.0).ok());
    let auths: Value = match (data(".dockerconfigjson"), data(".dockercfg")) {
        (Some::<Value>(config), _) => config["auths"].clone(),
        (None, Some(auths)) => auths,
        (None, None) => return Vec::new(),
    };
    let mut entries: Vec<_> =
        auths.as_object().into_iter().flatten().filter(|(key, _)| key_matches(key, image)).collect();
    // The most specific key comes first.
    entries.sort_by_key(|(key, _)| std::cmp::Reverse(key.len()));
    entries.into_iter().filter_map(|(_, entry)| pair(entry)).collect()
}

fn pair(entry: &Value) -> Option<(String, String)> {
    let text = |name: &str| entry[name].as_str().filter(|text| !text.is_empty()).map(str::to_owned);
    if let (Some(user), Some(password)) = (text("username"), text("password")) {
        return Some((user, password));
    }
    let both = String::from_utf8(STANDARD.decode(text("auth")?).ok()?).ok()?;
    let (user, password) = both.split_once(':')?;
    Some((user.to_owned(), password.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn credentials_are_used_only_for_their_registry() {
        let config = json!({"auths": {
            "https://index.docker.io/v1/": {"auth": STANDARD.encode("hub:one:two")},
            "registry.example:5000": {"username": "me", "password": "three"},
        }});
        let data = STANDARD.encode(config.to_string());
        let secret: Secret = serde_json::from_value(json!({"data": {".dockerconfigjson": data}})).expect("a secret");
        let pair = |user: &str, password: &str| vec![(user.to_owned(), password.to_owned())];
        assert_eq!(logins_from_secret(&secret, "nginx"), pair("hub", "one:two"));
        assert_eq!(logins_from_secret(&secret, "registry.example:5000/a/b:1"), pair("me", "three"));
        assert_eq!(logins_from_secret(&secret, "other.example/a"), []);
    }

    #[test]
    fn repository_names_are_normalized() {
        for (image, expected) in [
            ("web", "docker.io/library/web"),
            ("docker.io/library/web:1", "docker.io/library/web"),
            ("docker.io/team/web@sha256:1", "docker.io/team/web"),
            ("team/web", "docker.io/team/web"),
            ("localhost:5000/web:1@sha256:1", "localhost:5000/web"),
            ("example.com/web", "example.com/web"),
        ] {
            assert_eq!(repository(image), expected, "{image}");
        }
    }

    #[test]
    fn keys_match_wildcard_hosts_and_path_prefixes() {
        for (key, image, expected) in [
            ("*.example.com", "a.example.com/x", true),
            ("*.example.com", "example.com/x", false),
            ("*.example.com", "a.b.example.com/x", false),
            ("r*y.example.com", "registry.example.com/x", true),
            ("r*g*s*y.example.com", "registry.example.com/x", true),
            ("r*y*t.example.com", "registry.example.com/x", false),
            ("re*egistry.example.com", "registry.example.com/x", false),
            ("example.com:5000", "example.com:5000/x", true),
            ("example.com/team", "example.com/team/x:1", true),
            ("example.com/team", "example.com/others/x", false),
            ("https://example.com/v2/", "example.com/x", true),
        ] {
            assert_eq!(key_matches(key, image), expected, "{key} {image}");
        }
        // Keys are user input: matching must not take exponential time.
        assert!(!key_matches(&format!("{}b.io", "*a".repeat(30)), &format!("{}.io/x", "a".repeat(63))));
    }
}
