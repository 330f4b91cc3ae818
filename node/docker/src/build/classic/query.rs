//! The query parameters and headers of `POST /build`.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::{Component, Path};

use corten_image::Login;
use corten_runtime::Resources;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::build::buildkit::Exports;
use crate::build::job::registry_host;
use crate::build::options::{self, Options};
use crate::build::remote::Remote;
use crate::error::{Error, Result};
use crate::http::Request;
use crate::images::registry;

/// The period to which [`Resources::cpu_quota`] refers, in microseconds.
const CPU_PERIOD: i64 = 100_000;

pub(super) struct Query {
    pub(super) build: corten_build::Request,
    /// The images of `cachefrom`, for the classic builder.
    pub(super) cache_from: Vec<String>,
    pub(super) exports: Exports,
    /// `version=2`: progress is in BuildKit's format.
    pub(super) is_buildkit: bool,
    pub(super) is_quiet: bool,
    pub(super) context: Context,
    pub(super) session: Option<String>,
    pub(super) build_id: Option<String>,
    pub(super) logins: BTreeMap<String, Login>,
}

/// The location of the main context.
pub(super) enum Context {
    Body,
    Session,
    Remote(Remote),
}

impl Query {
    /// `rm` and `forcerm` have nothing to select, because the containers of steps are always removed.
    pub(super) fn parse(request: &Request, host_gateway: Option<Ipv4Addr>) -> Result<Self> {
        let is_buildkit = match request.param("version") {
            None | Some("1") => false,
            Some("2") => true,
            Some(version) => return Err(Error::bad_request(format!("invalid version {version:?}"))),
        };
        let session = request.param("session").map(str::to_owned);
        let context = match request.param("remote") {
            None => Context::Body,
            Some("client-session") if is_buildkit && session.is_some() => Context::Session,
            Some("upload-request") => {
                return Err(Error::unsupported(
                    "a context on standard input with DOCKER_BUILDKIT=1 but without buildx",
                ));
            }
            Some(remote) => Context::Remote(Remote::parse(remote)?),
        };
        refuse_unsupported(request)?;
        let options = frontend_options(request)?;
        let mut build = options::parse(&options, &BTreeMap::new(), host_gateway)?;
        if leaves_its_root(Path::new(&build.dockerfile_name)) {
            let name = &build.dockerfile_name;
            return Err(Error::bad_request(format!("forbidden path outside the build context: {name}")));
        }
        let mut exports = exports(request, is_buildkit)?;
        exports.tags.extend(options::tags(request.params("t").filter(|name| !name.is_empty()))?);
        (build.resources, build.is_classic) = (resources(request)?, !is_buildkit);
        let mut cache_from = json(request, "cachefrom", "cache-from")?;
        if is_buildkit {
            build.cache_from = std::mem::take(&mut cache_from);
        }
        Ok(Self {
            build,
            cache_from,
            exports,
            is_buildkit,
            is_quiet: request.flag("q"),
            context,
            session,
            build_id: request.param("buildid").map(str::to_owned),
            logins: logins(request.header("x-registry-config").unwrap_or_default()),
        })
    }
}

fn refuse_unsupported(request: &Request) -> Result<()> {
    if request.flag("squash") {
        return Err(Error::unsupported("squash"));
    }
    // Clients send these with their defaults. Containers have no swap limit, which `memswap=-1` requests.
    let defaults: [(&str, &[&str]); 5] = [
        ("cgroupparent", &[]),
        ("cpusetmems", &[]),
        ("securityopt", &[]),
        ("isolation", &["default"]),
        ("memswap", &["0", "-1"]),
    ];
    let is_set =
        |(name, defaults): &(&str, &[&str])| request.param(name).is_some_and(|value| !defaults.contains(&value));
    defaults
        .into_iter()
        .find(is_set)
        .map_or(Ok(()), |(name, _)| Err(Error::unsupported(format_args!("the build option {name}"))))
}

fn frontend_options(request: &Request) -> Result<Options> {
    let renamed = [
        ("dockerfile", "filename"),
        ("target", "target"),
        ("platform", "platform"),
        ("networkmode", "force-network-mode"),
        ("shmsize", "shm-size"),
    ];
    let mut options: Options =
        renamed.iter().filter_map(|&(name, key)| Some((key.to_owned(), request.param(name)?.to_owned()))).collect();
    let ulimits: Vec<Value> = json(request, "ulimits", "ulimits")?;
    let ulimit = |limit: &Value| {
        let [soft, hard] = ["Soft", "Hard"].map(|name| field(limit, name).as_i64().unwrap_or(0));
        format!("{}={soft}:{hard}", field(limit, "Name").as_str().unwrap_or_default())
    };
    options.insert("ulimit".into(), ulimits.iter().map(ulimit).collect::<Vec<_>>().join(","));
    options.insert("add-hosts".into(), request.params("extrahosts").collect::<Vec<_>>().join(","));
    options.extend(request.flag("nocache").then(|| ("no-cache".into(), String::new())));
    options.extend(request.flag("pull").then(|| ("image-resolve-mode".into(), "pull".into())));
    for (name, description, prefix) in [("buildargs", "build args", "build-arg"), ("labels", "labels", "label")] {
        let values: BTreeMap<String, Option<String>> = json(request, name, description)?;
        options.extend(values.into_iter().filter_map(|(key, value)| Some((format!("{prefix}:{key}"), value?))));
    }
    Ok(options)
}

fn exports(request: &Request, is_buildkit: bool) -> Result<Exports> {
    let outputs: Vec<Value> = json(request, "outputs", "outputs")?;
    if !outputs.is_empty() && !is_buildkit {
        return Err(Error::bad_request("outputs requires version=2"));
    }
    let output = |output: &Value| {
        let attributes = serde_json::from_value(field(output, "Attrs").clone()).unwrap_or_default();
        (field(output, "Type").as_str().unwrap_or_default().to_owned(), attributes)
    };
    let default = outputs.is_empty().then(|| ("moby".to_owned(), Options::new()));
    Exports::parse(outputs.iter().map(output).chain(default))
}

fn resources(request: &Request) -> Result<Resources> {
    let positive = |name| Ok::<_, Error>(request.number::<i64>(name)?.filter(|number| *number > 0));
    let period = positive("cpuperiod")?.unwrap_or(CPU_PERIOD);
    Ok(Resources {
        memory_limit: positive("memory")?,
        cpu_shares: positive("cpushares")?.map(i64::unsigned_abs),
        cpu_quota: positive("cpuquota")?.map(|quota| quota.saturating_mul(CPU_PERIOD) / period),
        cpuset: request.param("cpusetcpus").map(str::to_owned),
        ..Resources::default()
    })
}

fn json<T: DeserializeOwned + Default>(request: &Request, name: &str, description: &str) -> Result<T> {
    let value = serde_json::from_str::<Option<T>>(request.param(name).unwrap_or("null"));
    value
        .map(Option::unwrap_or_default)
        .map_err(|error| Error::bad_request(format!("error reading {description}: {error}")))
}

/// Returns a field in any letter case, as Go does.
fn field<'a>(object: &'a Value, name: &str) -> &'a Value {
    let found = object.as_object().into_iter().flatten().find(|(key, _)| key.eq_ignore_ascii_case(name));
    found.map_or(&Value::Null, |(_, value)| value)
}

/// Parses `X-Registry-Config`. An invalid header has no credentials, as in Docker.
fn logins(header: &str) -> BTreeMap<String, Login> {
    let Some(Value::Object(entries)) = registry::decode(header) else { return BTreeMap::new() };
    let login = |entry: &Value| Some(registry::login_of(entry.clone())).filter(|login| !login.is_empty());
    entries.iter().filter_map(|(address, entry)| Some((registry_host(address).to_owned(), login(entry)?))).collect()
}

fn leaves_its_root(path: &Path) -> bool {
    let depth = path.components().try_fold(0_usize, |depth, component| match component {
        Component::ParentDir => depth.checked_sub(1),
        Component::Normal(_) => Some(depth + 1),
        _ => Some(depth),
    });
    depth.is_none()
}

#[cfg(test)]
mod tests {
    use base64::Engine;

    use super::*;

    #[test]
    fn credentials_are_keyed_by_host() {
        let config = r#"{"https://index.docker.io/v1/": {"Username": "a", "password": "b"},
            "localhost:5000": {"auth": "YzpkOmU="}, "token.example": {"IdentityToken": "f"}, "anonymous.example": {}}"#;
        assert_eq!(
            Vec::from_iter(logins(&base64::prelude::BASE64_URL_SAFE.encode(config)).into_keys()),
            ["localhost:5000", "registry-1.docker.io", "token.example"]
        );
        assert!(logins("!").is_empty());
    }
}
