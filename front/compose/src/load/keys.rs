//! The table of all keys of the Compose specification: the type of each in the long syntax, or why it is not honoured.
//!
//! A few values of honoured keys cannot be translated either; `translate` reports those.

use Rule::{
    Any, Boolean, Bytes, Choice, Count, Dictionary, Duration, Entries, Ignored, Integer, Items, List, Mode, Named,
    Number, Object, Text, Texts, Unsupported,
};

pub(super) type Keys = &'static [(&'static str, Rule)];

#[derive(Clone, Copy)]
pub(super) enum Rule {
    /// Needs no translation, whatever the value.
    Any,
    Text,
    Texts,
    Boolean,
    Count,
    /// A whole number that may be negative.
    Integer,
    Number,
    Bytes,
    Duration,
    Mode,
    Choice(&'static [&'static str]),
    /// A mapping of strings.
    Dictionary,
    /// A list whose items the translation checks.
    Items,
    /// A mapping whose values the translation checks.
    Entries,
    Object(Keys),
    List(Keys),
    /// A mapping from names to objects.
    Named(Keys),
    /// A warning, with the reason: the application works without it.
    Ignored(&'static str),
    /// An error, with the reason: the application would not work as written.
    Unsupported(&'static str),
}

const NO_POD_SETTING: &str = "pods have no such setting";
const IPV4_ONLY: &str = "a project's Services have only IPv4";
const NO_SWAP: &str = "the node decides whether pods swap";
const SPREAD: &str = "replicas spread evenly over the nodes";
const ONE_INTERFACE: &str = "a pod has one interface, on the cluster's network";
const NO_GPUS: &str = "name the device's files in `devices`";
const WINDOWS: &str = "it applies only to Windows";
const ROLLOUT: &str = "Kubernetes paces rollouts";
const NO_DRIVERS: &str = "there are no Docker plugins";
const NO_MODELS: &str = "there is no model runner";
const HOOK: &str = "a hook runs with the container's settings";
const LOCAL_CACHE: &str = "the builder uses only its local cache";
const BUILDER: &str = "the builder has no such setting";

pub(super) const ROOT: Keys = &[
    ("version", Any),
    ("name", Text),
    ("include", List(&[("path", Texts), ("env_file", Texts), ("project_directory", Text)])),
    ("services", Named(SERVICE)),
    ("networks", Named(NETWORK)),
    ("volumes", Named(VOLUME)),
    ("secrets", Named(SECRET)),
    ("configs", Named(CONFIG)),
    ("models", Unsupported(NO_MODELS)),
];

const SERVICE: Keys = &[
    ("annotations", Dictionary),
    ("attach", Boolean),
    ("blkio_config", Ignored(NO_POD_SETTING)),
    ("build", Object(BUILD)),
    ("cap_add", Texts),
    ("cap_drop", Texts),
    ("cgroup", Choice(&["host", "private"])),
    ("cgroup_parent", Ignored(NO_POD_SETTING)),
    ("command", Texts),
    ("configs", List(FILE_MOUNT)),
    ("container_name", Text),
    ("cpu_count", Ignored(WINDOWS)),
    ("cpu_percent", Ignored(WINDOWS)),
    ("cpu_period", Count),
    ("cpu_quota", Integer),
    ("cpu_rt_period", Ignored(NO_POD_SETTING)),
    ("cpu_rt_runtime", Ignored(NO_POD_SETTING)),
    ("cpu_shares", Count),
    ("cpus", Number),
    ("cpuset", Text),
    ("credential_spec", Unsupported(WINDOWS)),
    ("depends_on", Named(DEPENDENCY)),
    ("deploy", Object(DEPLOY)),
    ("develop", Ignored("there is no `watch` command")),
    ("device_cgroup_rules", Texts),
    ("devices", Items),
    ("dns", Texts),
    ("dns_opt", Texts),
    ("dns_search", Texts),
    ("domainname", Text),
    ("entrypoint", Texts),
    ("env_file", List(&[("path", Text), ("format", Choice(&["raw"])), ("required", Boolean)])),
    ("environment", Dictionary),
    ("expose", Texts),
    ("extends", Object(&[("service", Text), ("file", Text)])),
    ("external_links", Ignored("the containers on a shared network find each other by name, but get no aliases")),
    ("extra_hosts", Texts),
    ("gpus", Unsupported(NO_GPUS)),
    ("group_add", Texts),
    ("healthcheck", Object(HEALTHCHECK)),
    ("hostname", Text),
    ("image", Text),
    ("init", Boolean),
    ("ipc", Text),
    ("isolation", Ignored(WINDOWS)),
    ("label_file", Texts),
    ("labels", Dictionary),
    ("links", Texts),
    ("logging", Ignored("the node stores and rotates logs")),
    ("mac_address", Ignored(ONE_INTERFACE)),
    ("mem_limit", Bytes),
    ("mem_reservation", Bytes),
    ("mem_swappiness", Ignored(NO_SWAP)),
    ("memswap_limit", Ignored(NO_SWAP)),
    ("models", Unsupported(NO_MODELS)),
    ("network_mode", Text),
    ("networks", Named(ATTACHMENT)),
    ("oom_kill_disable", Ignored(NO_POD_SETTING)),
    ("oom_score_adj", Integer),
    ("pid", Text),
    ("pids_limit", Integer),
    ("platform", Text),
    ("ports", List(PORT)),
    ("post_start", List(SERVICE_HOOK)),
    ("pre_stop", List(SERVICE_HOOK)),
    ("privileged", Boolean),
    ("profiles", Texts),
    ("provider", Unsupported(NO_DRIVERS)),
    ("pull_policy", Text),
    ("pull_refresh_after", Ignored("use `pull_policy: always`")),
    ("read_only", Boolean),
    ("restart", Text),
    ("runtime", Choice(&["runc"])),
    ("scale", Count),
    ("secrets", List(FILE_MOUNT)),
    ("security_opt", Texts),
    ("shm_size", Bytes),
    ("stdin_open", Boolean),
    ("stop_grace_period", Duration),
    ("stop_signal", Text),
    ("storage_opt", Ignored(NO_POD_SETTING)),
    ("sysctls", Dictionary),
    ("tmpfs", Texts),
    ("tty", Boolean),
    ("ulimits", Entries),
    ("use_api_socket", Unsupported("mount the Docker socket instead")),
    ("user", Text),
    ("userns_mode", Choice(&["host"])),
    ("uts", Choice(&["host"])),
    ("volumes", List(MOUNT)),
    ("volumes_from", Texts),
    ("working_dir", Text),
    // A string, or a list of strings and mappings, which the translation checks.
    ("x-corten-ingress", Any),
    ("x-corten-release", Texts),
    ("x-corten-schedule", Text),
];

const BUILD: Keys = &[
    ("additional_contexts", Dictionary),
    ("args", Dictionary),
    ("cache_from", Ignored(LOCAL_CACHE)),
    ("cache_to", Ignored(LOCAL_CACHE)),
    ("context", Text),
    ("dockerfile", Text),
    ("dockerfile_inline", Text),
    ("entitlements", Unsupported(BUILDER)),
    ("extra_hosts", Texts),
    ("isolation", Ignored(WINDOWS)),
    ("labels", Dictionary),
    ("network", Text),
    ("no_cache", Boolean),
    ("platforms", Ignored("images are built for this machine")),
    ("privileged", Unsupported(BUILDER)),
    ("provenance", Ignored(BUILDER)),
    ("pull", Boolean),
    ("sbom", Ignored(BUILDER)),
    ("secrets", List(FILE_MOUNT)),
    ("shm_size", Ignored(BUILDER)),
    ("ssh", Unsupported("pass the key as a build secret")),
    ("tags", Texts),
    ("target", Text),
    ("ulimits", Ignored(BUILDER)),
];

const DEPENDENCY: Keys = &[
    ("condition", Choice(&["service_started", "service_healthy", "service_completed_successfully"])),
    ("required", Boolean),
    ("restart", Boolean),
];

const DEPLOY: Keys = &[
    ("endpoint_mode", Choice(&["dnsrr", "vip"])),
    ("labels", Dictionary),
    ("mode", Choice(&["replicated", "replicated-job", "global"])),
    ("placement", Object(PLACEMENT)),
    ("replicas", Count),
    ("resources", Object(&[("limits", Object(LIMITS)), ("reservations", Object(RESERVATIONS))])),
    ("restart_policy", Object(RESTART_POLICY)),
    ("rollback_config", Ignored(ROLLOUT)),
    ("update_config", Object(UPDATE_CONFIG)),
];

const PLACEMENT: Keys =
    &[("constraints", Texts), ("max_replicas_per_node", Ignored(SPREAD)), ("preferences", Ignored(SPREAD))];

const LIMITS: Keys = &[("cpus", Number), ("memory", Bytes), ("pids", Integer)];

const RESERVATIONS: Keys = &[
    ("cpus", Number),
    ("devices", Unsupported(NO_GPUS)),
    ("generic_resources", Unsupported(NO_GPUS)),
    ("memory", Bytes),
];

const RESTART_POLICY: Keys = &[
    ("condition", Choice(&["none", "on-failure", "any"])),
    ("delay", Ignored("the node sets the restart delay")),
    ("max_attempts", Count),
    ("window", Ignored(NO_POD_SETTING)),
];

const UPDATE_CONFIG: Keys = &[
    ("delay", Ignored(ROLLOUT)),
    ("failure_action", Ignored("`up --wait` rolls a failed update back")),
    ("max_failure_ratio", Ignored(ROLLOUT)),
    ("monitor", Duration),
    ("order", Choice(&["start-first", "stop-first"])),
    ("parallelism", Count),
];

const HEALTHCHECK: Keys = &[
    ("disable", Boolean),
    ("interval", Duration),
    ("retries", Count),
    ("start_interval", Duration),
    ("start_period", Duration),
    ("test", Texts),
    ("timeout", Duration),
];

const SERVICE_HOOK: Keys = &[
    ("command", Texts),
    ("environment", Unsupported(HOOK)),
    ("privileged", Unsupported(HOOK)),
    ("user", Unsupported(HOOK)),
    ("working_dir", Unsupported(HOOK)),
];

const ATTACHMENT: Keys = &[
    ("aliases", Texts),
    ("driver_opts", Ignored(ONE_INTERFACE)),
    ("gw_priority", Ignored(ONE_INTERFACE)),
    ("interface_name", Ignored(ONE_INTERFACE)),
    ("ipv4_address", Text),
    ("ipv6_address", Ignored(IPV4_ONLY)),
    ("link_local_ips", Ignored(ONE_INTERFACE)),
    ("mac_address", Ignored(ONE_INTERFACE)),
    ("priority", Ignored(ONE_INTERFACE)),
];

const PORT: Keys = &[
    ("app_protocol", Text),
    ("host_ip", Text),
    ("mode", Choice(&["ingress", "host"])),
    ("name", Any),
    ("protocol", Choice(&["tcp", "udp", "sctp"])),
    ("published", Text),
    ("target", Count),
];

const MOUNT: Keys = &[
    ("bind", Object(BIND)),
    ("consistency", Any),
    ("image", Object(&[("subpath", Text)])),
    ("read_only", Boolean),
    ("source", Text),
    ("target", Text),
    ("tmpfs", Object(&[("size", Bytes), ("mode", Any)])),
    ("type", Choice(&["bind", "volume", "tmpfs", "image"])),
    ("volume", Object(&[("labels", Ignored("label the top-level volume")), ("nocopy", Boolean), ("subpath", Text)])),
    ("x-corten-mount", Choice(&["files", "volume", "omit"])),
];

const BIND: Keys = &[
    ("create_host_path", Boolean),
    ("propagation", Choice(&["private", "rprivate", "slave", "rslave", "shared", "rshared"])),
    ("recursive", Choice(&["enabled", "writable", "readonly"])),
    ("selinux", Ignored("files are not relabelled")),
];

const FILE_MOUNT: Keys = &[
    ("gid", Ignored("the file belongs to root")),
    ("mode", Mode),
    ("source", Text),
    ("target", Text),
    ("uid", Ignored("the file belongs to root")),
];

const NETWORK: Keys = &[
    ("attachable", Any),
    ("driver", Choice(&["bridge", "overlay"])),
    ("driver_opts", Ignored(ONE_INTERFACE)),
    ("enable_ipv4", Choice(&["true"])),
    ("enable_ipv6", Ignored(IPV4_ONLY)),
    ("external", Boolean),
    ("internal", Boolean),
    ("ipam", Ignored("connections between containers come from the cluster's pod range, not from this subnet")),
    ("labels", Dictionary),
    ("name", Text),
];

const VOLUME: Keys = &[
    ("driver", Choice(&["local"])),
    ("driver_opts", Dictionary),
    ("external", Boolean),
    ("labels", Dictionary),
    ("name", Text),
    ("x-corten-storage", Text),
];

const SECRET: Keys = &[
    ("driver", Unsupported(NO_DRIVERS)),
    ("driver_opts", Unsupported(NO_DRIVERS)),
    ("environment", Text),
    ("external", Boolean),
    ("file", Text),
    ("labels", Dictionary),
    ("name", Text),
    ("template_driver", Unsupported(NO_DRIVERS)),
];

const CONFIG: Keys = &[
    ("content", Text),
    ("environment", Text),
    ("external", Boolean),
    ("file", Text),
    ("labels", Dictionary),
    ("name", Text),
    ("template_driver", Unsupported(NO_DRIVERS)),
];
