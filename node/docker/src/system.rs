//! Ping, version, system information and disk usage.

use corten_image::architecture;
use http::{HeaderValue, Method, StatusCode};
use serde_json::{Value, json};

use crate::daemon::Daemon;
use crate::error::{Error, Result};
use crate::http::{Request, Response, Version, response};
use crate::{build, containers, images, time, volumes};

/// The Docker release that has API 1.51. Clients enable features by it.
const ENGINE_VERSION: &str = "28.5.2";

pub(crate) async fn handle(daemon: &Daemon, request: Request) -> Result<Response> {
    match (&request.method, request.path.as_str()) {
        (&Method::GET, "version") => Ok(response::json(&version())),
        (&Method::GET, "info") => Ok(response::json(&info(daemon, request.version).await?)),
        (&Method::GET, "events") => {
            daemon.events.handle(&request, containers::audience(&daemon.containers, &request).await?)
        }
        (&Method::GET, "system/df") => Ok(response::json(&disk_usage(daemon, &request).await?)),
        _ => Err(Error::no_route()),
    }
}

pub(crate) fn ping(request: &Request) -> Response {
    let body = if request.method == Method::HEAD { "" } else { "OK" };
    let mut response = response::bytes(StatusCode::OK, "text/plain; charset=utf-8", body);
    let no_cache = [("cache-control", "no-cache, no-store, must-revalidate"), ("pragma", "no-cache")];
    for (name, value) in [("builder-version", "2"), ("swarm", "inactive")].into_iter().chain(no_cache) {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

pub(crate) fn add_version_headers(response: &mut Response) {
    let headers = [
        ("api-version", Version::MAX.to_string()),
        ("docker-experimental", "false".to_owned()),
        ("ostype", "linux".to_owned()),
        ("server", format!("Docker/{ENGINE_VERSION} (linux)")),
    ];
    for (name, value) in headers {
        response
            .headers_mut()
            .extend(HeaderValue::try_from(value).map(|value| (http::HeaderName::from_static(name), value)));
    }
}

fn version() -> Value {
    let details = json!({
        "ApiVersion": Version::MAX.to_string(),
        "MinAPIVersion": Version::MIN.to_string(),
        "Os": "linux",
        "Arch": architecture(),
        "KernelVersion": rustix::system::uname().release().to_string_lossy(),
        "GitCommit": "",
        "GoVersion": "",
        "BuildTime": "",
    });
    let mut document = details.clone();
    document["Platform"] = json!({"Name": concat!("Corten ", env!("CARGO_PKG_VERSION"))});
    document["Version"] = json!(ENGINE_VERSION);
    document["Components"] = json!([
        {"Name": "Engine", "Version": ENGINE_VERSION, "Details": details},
        {"Name": "Corten", "Version": env!("CARGO_PKG_VERSION")},
    ]);
    document
}

async fn info(daemon: &Daemon, version: Version) -> Result<Value> {
    let (store, engine) = (daemon.config.store.clone(), &daemon.containers.engine);
    let images = corten_base::blocking(move || store.catalog().list()).await??.len();
    let (machine, uname) = (engine.machine().await?, rustix::system::uname());
    let [running, paused, stopped] = daemon.containers.count_by_state();
    let os_release = std::fs::read_to_string("/etc/os-release").unwrap_or_default();
    let os = |key: &str| {
        let value = os_release.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('='));
        value.unwrap_or_default().trim_matches('"').to_owned()
    };
    let mut document = json!({
        "ID": std::fs::read_to_string("/etc/machine-id").unwrap_or_default().trim(),
        "Name": uname.nodename().to_string_lossy(),
        "Containers": running + paused + stopped,
        "ContainersRunning": running,
        "ContainersPaused": paused,
        "ContainersStopped": stopped,
        "Images": images,
        "NCPU": machine.processors,
        "MemTotal": machine.memory,
        "SystemTime": time::format(Some(daemon.config.clock.now())),
        "KernelVersion": uname.release().to_string_lossy(),
        "Architecture": uname.machine().to_string_lossy(),
        "OperatingSystem": os("PRETTY_NAME"),
        "OSVersion": os("VERSION_ID"),
        "CgroupVersion": if engine.has_cgroup_v2() { "2" } else { "1" },
        "IPv4Forwarding": std::fs::read("/proc/sys/net/ipv4/ip_forward").is_ok_and(|value| value.starts_with(b"1")),
        "DockerRootDir": daemon.config.data_dir,
        "ServerVersion": ENGINE_VERSION,
    });
    let constant = json!({
        "OSType": "linux",
        "Driver": "overlay2",
        "DriverStatus": [],
        "CgroupDriver": "cgroupfs",
        "LoggingDriver": "json-file",
        "Plugins": {"Volume": ["local"], "Network": ["bridge", "host", "null"], "Authorization": null, "Log": containers::LOG_DRIVERS},
        "IndexServerAddress": "https://index.docker.io/v1/",
        "RegistryConfig": {"IndexConfigs": {}, "InsecureRegistryCIDRs": [], "Mirrors": []},
        "Runtimes": {"runc": {"path": "corten"}},
        "DefaultRuntime": "runc",
        "InitBinary": "docker-init",
        "Swarm": {"NodeID": "", "NodeAddr": "", "LocalNodeState": "inactive", "ControlAvailable": false, "Error": ""},
        "SecurityOptions": ["name=seccomp,profile=builtin", "name=cgroupns"],
        "Labels": [],
        "Warnings": null,
        "Debug": false,
        "LiveRestoreEnabled": true,
        "ExperimentalBuild": false,
    });
    for (key, value) in constant.as_object().into_iter().flatten() {
        document[key] = value.clone();
    }
    let controllers = cgroup_controllers(engine.has_cgroup_v2());
    let has = |name: &str| controllers.split_whitespace().any(|controller| controller == name);
    for (key, is_available) in [
        ("MemoryLimit", has("memory")),
        ("SwapLimit", has("memory") && containers::has_swap_accounting()),
        ("OomKillDisable", has("memory") && !engine.has_cgroup_v2()),
        ("CpuCfsPeriod", has("cpu")),
        ("CpuCfsQuota", has("cpu")),
        ("CPUShares", has("cpu")),
        ("CPUSet", has("cpuset")),
        ("PidsLimit", has("pids")),
    ] {
        document[key] = json!(is_available);
    }
    if version < Version(1, 50) {
        (document["BridgeNfIptables"], document["BridgeNfIp6tables"]) = (json!(false), json!(false));
    }
    Ok(document)
}

/// Returns the names of the host's cgroup controllers, among other words.
fn cgroup_controllers(has_cgroup_v2: bool) -> String {
    let path = if has_cgroup_v2 { "/sys/fs/cgroup/cgroup.controllers" } else { "/proc/self/cgroup" };
    std::fs::read_to_string(path).unwrap_or_default().replace([':', ','], " ")
}

async fn disk_usage(daemon: &Daemon, request: &Request) -> Result<Value> {
    const TYPES: [&str; 4] = ["container", "image", "volume", "build-cache"];
    let requested: Vec<&str> = request.params("type").collect();
    if let Some(unknown) = requested.iter().find(|kind| !TYPES.contains(kind)) {
        return Err(Error::bad_request(format!("unknown object type: {unknown}")));
    }
    let wants = |kind| requested.is_empty() || requested.contains(&kind);
    let mut document =
        json!({"LayersSize": 0, "Images": null, "Containers": null, "Volumes": null, "BuildCache": null});
    if wants("image") {
        let (size, list) = images::disk_usage(&daemon.images, &|| daemon.containers.image_uses()).await?;
        (document["LayersSize"], document["Images"]) = (json!(size), json!(list));
    }
    if wants("container") {
        document["Containers"] = json!(containers::disk_usage(&daemon.containers).await?);
    }
    if wants("volume") {
        document["Volumes"] = json!(volumes::disk_usage(&daemon.volumes).await?);
    }
    if wants("build-cache") {
        document["BuildCache"] = json!(build::disk_usage(&daemon.builds).await?);
    }
    Ok(document)
}
