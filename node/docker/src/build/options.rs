//! Parses the options of BuildKit's Dockerfile frontend.

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, Ipv4Addr};

use corten_build::{Built, NamedContext, NetworkMode, NoCache, Output, Request, Ulimit};
use corten_image::ImageRef;
use serde::Deserialize;

use crate::error::{Error, Result};
use crate::networks::HOST_GATEWAY;

pub(super) type Options = HashMap<String, String>;

/// Options that say where the client's files are, or that only describe the build.
const TRANSPORT: [&str; 4] = ["context", "dockerfilekey", "frontend.caps", "multi-platform"];
const TRANSPORT_PREFIXES: [&str; 4] = ["local-sessionid", "sharedkey", "input-metadata", "vcs"];
const MAX_CACHE_IMAGES: usize = 256;
const REGISTRY_CACHE: &str = "registry";

/// Returns a request without its Dockerfile and tags. `inputs` are the builds that `input:NAME` contexts refer to.
pub(super) fn parse(
    options: &Options,
    inputs: &BTreeMap<String, Built>,
    host_gateway: Option<Ipv4Addr>,
) -> Result<Request> {
    let mut request = Request { dockerfile_name: "Dockerfile".to_owned(), ..Request::default() };
    for (key, value) in options {
        let list = || value.split(',').filter(|item| !item.is_empty());
        let text = || Some(value.clone()).filter(|value| !value.is_empty());
        let invalid = || Error::bad_request(format!("invalid value for {key}: {value:?}"));
        match key.split_once(':').unwrap_or((key, "")) {
            ("build-arg", name) => drop(request.build_args.insert(name.to_owned(), value.clone())),
            ("label", name) => drop(request.labels.insert(name.to_owned(), value.clone())),
            ("context", name) if let Some(directory) = remote_context(key, value) => {
                request.contexts.insert(name.to_owned(), NamedContext::Local(directory.to_owned()));
            }
            ("context", name) if !name.is_empty() => {
                request.contexts.insert(name.to_owned(), named_context(name, value, inputs)?);
            }
            ("filename", "") => request.dockerfile_name = text().unwrap_or(request.dockerfile_name),
            ("target", "") => request.target = text(),
            ("platform", "") if value.contains(',') => return Err(Error::unsupported("a multi-platform build")),
            ("platform", "") => request.platform = text(),
            ("no-cache", "") if value.is_empty() => request.no_cache = NoCache::All,
            ("no-cache", "") => request.no_cache = NoCache::Stages(list().map(str::to_owned).collect()),
            ("image-resolve-mode", "") => match value.as_str() {
                "pull" => request.pull = true,
                "" | "default" | "local" => {}
                _ => return Err(invalid()),
            },
            ("force-network-mode", "") => (request.network, request.network_name) = network(value)?,
            ("add-hosts", "") => {
                request.extra_hosts = list().map(|entry| host(entry, host_gateway)).collect::<Result<_>>()?;
            }
            ("shm-size", "") => request.shm_size = Some(value.parse().map_err(|_| invalid())?).filter(|size| *size > 0),
            ("ulimit", "") => request.ulimits = list().map(ulimit).collect::<Option<_>>().ok_or_else(invalid)?,
            ("cache-from" | "cache-imports", "") => {}
            ("attest", _) if list().any(|field| field == "disabled=true") => {}
            ("attest", kind) => return Err(Error::unsupported(format_args!("the attestation {kind}"))),
            ("requestid", "") if value == "frontend.lint" => request.output = Output::Findings,
            ("requestid", "") => return Err(Error::unsupported(format_args!("--call ({value})"))),
            (name, "") if TRANSPORT.contains(&name) => {}
            (prefix, _) if TRANSPORT_PREFIXES.contains(&prefix) => {}
            _ => return Err(Error::unsupported(format_args!("the build option {key}"))),
        }
    }
    let names = options.get("cache-from").into_iter().flat_map(|names| names.split(',')).map(str::to_owned);
    let imports = cache_imports(options)?.into_iter().filter(|import| import.kind == REGISTRY_CACHE);
    for name in names.chain(imports.filter_map(|import| import.attrs?.remove("ref"))) {
        if !name.is_empty() && !request.cache_from.contains(&name) {
            request.cache_from.push(name);
        }
        if request.cache_from.len() > MAX_CACHE_IMAGES {
            return Err(Error::bad_request(format!("--cache-from names more than {MAX_CACHE_IMAGES} images")));
        }
    }
    Ok(request)
}

/// Returns a warning about the options that cannot change the result and have no effect.
pub(super) fn warning(options: &Options) -> Option<String> {
    let import = cache_imports(options).ok()?.into_iter().find(|import| import.kind != REGISTRY_CACHE)?;
    Some(format!("--cache-from type={} has no effect: Corten imports only the inline cache of images", import.kind))
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct CacheImport {
    #[serde(rename = "Type")]
    kind: String,
    attrs: Option<Options>,
}

fn cache_imports(options: &Options) -> Result<Vec<CacheImport>> {
    let text = options.get("cache-imports").map(String::as_str).filter(|text| !text.is_empty());
    let imports: Option<_> = serde_json::from_str(text.unwrap_or("null"))
        .map_err(|error| Error::bad_request(format!("invalid value for cache-imports: {error}")))?;
    Ok(imports.unwrap_or_default())
}

/// Parses the names of the image.
pub(super) fn tags<'a>(names: impl IntoIterator<Item = &'a str>) -> Result<Vec<ImageRef>> {
    let mut tags = Vec::new();
    for name in names {
        let tag: ImageRef = name.parse()?;
        if tag.digest().is_some() {
            return Err(Error::bad_request(format!("build tag cannot contain a digest: {name}")));
        }
        if !tags.contains(&tag) {
            tags.push(tag);
        }
    }
    Ok(tags)
}

/// If an option gives a named context a URL, returns the name under which the job must provide its files.
pub(super) fn remote_context<'a>(key: &'a str, source: &str) -> Option<&'a str> {
    let is_remote = ["http://", "https://", "git://", "git@", "ssh://"].iter().any(|prefix| source.starts_with(prefix));
    (key.starts_with("context:") && is_remote).then_some(key)
}

fn named_context(name: &str, source: &str, inputs: &BTreeMap<String, Built>) -> Result<NamedContext> {
    let missing = || Error::bad_request(format!("the build context {name} refers to an unknown build"));
    match source.split_once(':') {
        Some(("local", directory)) => Ok(NamedContext::Local(directory.to_owned())),
        Some(("docker-image", image)) => Ok(NamedContext::Image(image.trim_start_matches("//").parse()?)),
        Some(("input", input)) => inputs.get(input).cloned().map(NamedContext::Built).ok_or_else(missing),
        _ => Err(Error::bad_request(format!(
            "the build context {name}={source} is not supported by Corten: use a directory, a URL or docker-image://NAME"
        ))),
    }
}

/// Returns the mode, and the name of a user-defined network.
fn network(mode: &str) -> Result<(NetworkMode, Option<String>)> {
    match mode {
        "" | "default" | "bridge" | "sandbox" => Ok((NetworkMode::Default, None)),
        "host" => Ok((NetworkMode::Host, None)),
        "none" => Ok((NetworkMode::None, None)),
        _ if mode.starts_with("container:") => Err(Error::bad_request(format!(
            "network mode {mode:?} is not supported by Corten for builds: use default, host, none or a network's name"
        ))),
        _ => Ok((NetworkMode::Default, Some(mode.to_owned()))),
    }
}

/// Parses `HOST=ADDRESS` or `HOST:ADDRESS`.
fn host(entry: &str, gateway: Option<Ipv4Addr>) -> Result<(String, IpAddr)> {
    let is_name = |name: &str| !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_graphic());
    let (name, address) = entry.split_once('=').or_else(|| entry.split_once(':')).unwrap_or_default();
    let gateway = gateway.filter(|_| address == HOST_GATEWAY).map(IpAddr::V4);
    let address = gateway.or(address.trim_matches(['[', ']']).parse().ok()).filter(|_| is_name(name));
    let invalid = || Error::bad_request(format!("invalid extra host {entry:?}: use HOST=ADDRESS"));
    Ok((name.to_owned(), address.ok_or_else(invalid)?))
}

/// Parses `NAME=SOFT[:HARD]`.
fn ulimit(text: &str) -> Option<Ulimit> {
    let (name, limits) = text.split_once('=')?;
    let (soft, hard) = limits.split_once(':').unwrap_or((limits, limits));
    Some(Ulimit { name: name.to_owned(), soft: soft.parse().ok()?, hard: hard.parse().ok()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(options: &[(&str, &str)]) -> Result<Request> {
        parse(
            &options.iter().map(|&(key, value)| (key.to_owned(), value.to_owned())).collect(),
            &BTreeMap::new(),
            Some([10, 0, 0, 9].into()),
        )
    }

    #[test]
    fn options_become_a_request() {
        let request = parsed(&[
            ("label:a:b", "c"),
            ("no-cache", "x,y"),
            ("add-hosts", "a=10.0.0.1,b:[::1],c:::2,d:host-gateway"),
            ("ulimit", "nofile=1:2,core=-1"),
            ("context:alpine:3", "docker-image://busybox"),
            ("attest:provenance", "type=provenance,disabled=true"),
            ("vcs:revision", "1"),
        ])
        .unwrap();
        assert_eq!(request.labels["a:b"], "c");
        assert_eq!(request.no_cache, NoCache::Stages(vec!["x".into(), "y".into()]));
        assert_eq!(
            format!("{:?}", request.extra_hosts),
            r#"[("a", 10.0.0.1), ("b", ::1), ("c", ::2), ("d", 10.0.0.9)]"#
        );
        assert_eq!(
            request.ulimits.iter().map(|limit| (limit.soft, limit.hard)).collect::<Vec<_>>(),
            [(1, 2), (-1, -1)]
        );
        std::assert_matches!(request.contexts["alpine:3"], NamedContext::Image(_));
    }

    #[test]
    fn only_images_are_cache_sources() {
        let imports = r#"[{"Type": "registry", "Attrs": {"ref": "b"}}, {"Type": "gha", "Attrs": null}]"#;
        assert_eq!(parsed(&[("cache-from", "a,b"), ("cache-imports", imports)]).unwrap().cache_from, ["a", "b"]);
        let warning = warning(&[("cache-imports".to_owned(), imports.to_owned())].into()).unwrap();
        assert!(warning.starts_with("--cache-from type=gha has no effect"), "{warning}");
    }

    #[test]
    fn other_options_are_refused() {
        for (key, value, expected) in [
            ("cgroup-parent", "a", "the build option cgroup-parent is not supported"),
            ("attest:sbom", "", "the attestation sbom is not supported"),
            ("platform", "linux/amd64,linux/arm64", "multi-platform"),
            ("force-network-mode", "container:a", "use default, host, none or"),
            ("add-hosts", "a\nb=10.0.0.1", "invalid extra host"),
            ("add-hosts", "a", "invalid extra host"),
            ("shm-size", "-1", "invalid value for shm-size"),
            ("context:a", "oci-layout://b", "use a directory, a URL or docker-image://NAME"),
            ("context:a", "input:b", "unknown build"),
        ] {
            let error = parsed(&[(key, value)]).unwrap_err();
            assert!(error.message.contains(expected), "{key}={value}: {error}");
        }
    }
}
