//! The options of `corten up`, and their conversion to [`Settings`].
//!
//! [`Options`] is the only declaration: the command line, the configuration file and the saved flags are all parsed by
//! it.

mod audit;
pub(crate) mod datastore;
pub(crate) mod file;
mod ingress;
mod layers;
mod node;
mod oidc;
pub(crate) mod snapshot;
mod values;

use std::net::{IpAddr, Ipv4Addr};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use clap::ArgAction;
use clap::builder::PossibleValuesParser;
use corten_controllers::parse_address_range;
use corten_network::{Overlay, VXLAN_PORT};
use corten_scheduler::Profile;
use ipnet::Ipv4Net;

use crate::cluster_config::{ClusterConfig, parse_overlay};
use crate::ranges::{self, Ranges};
use crate::settings::{
    CGROUP_ROOT, DATA_DIR, ExternalRuntime, KUBECONFIG, NODE_CIDR_MASK_SIZE, RUN_DIR, Settings, ShutdownGrace,
};
use crate::{address, formats, logging, network_namespace};
use audit::{AUDIT_OPTIONS, AuditArguments};
use datastore::{DATASTORE_OPTIONS, Datastore};
use ingress::{INGRESS_OPTIONS, IngressArguments};
pub(crate) use layers::Configuration;
use node::NodeArguments;
use oidc::{OIDC_OPTIONS, OidcArguments};
use snapshot::{SNAPSHOT_OPTIONS, SnapshotArguments};
pub(crate) use values::Values;

/// Returns the options of the control plane, and those that apply to the whole cluster.
pub(crate) fn server_options() -> impl Iterator<Item = &'static str> {
    SERVER_OPTIONS
        .into_iter()
        .chain(DATASTORE_OPTIONS)
        .chain(SNAPSHOT_OPTIONS)
        .chain(AUDIT_OPTIONS)
        .chain(edge_options())
}

/// Returns the options of ingress and sign-in, which all servers should have in common.
pub(crate) fn edge_options() -> impl Iterator<Item = &'static str> {
    INGRESS_OPTIONS.into_iter().chain(OIDC_OPTIONS)
}

const SERVER_OPTIONS: [&str; 14] = [
    "api-port",
    "cluster-cidr",
    "disable-controllers",
    "enable-admission-plugins",
    "history-size",
    "kubeconfig",
    "load-balancer-pool",
    "node-cidr-mask-size",
    "overlay",
    "overlay-port",
    "registry-retention",
    "scheduler-config",
    "service-cidr",
    "tls-san",
];

#[derive(clap::Parser)]
pub(crate) struct Options {
    /// Configuration file, with a key for each option [default: /etc/corten/config.yaml, if it exists]
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Discard the saved values of these options, such as tls-san,api-port
    #[arg(long, value_name = "OPTIONS", value_delimiter = ',', value_parser = PossibleValuesParser::new(layers::saved()), hide_possible_values = true)]
    forget: Vec<String>,
    /// Return when the node is Ready, and keep running in the background
    #[arg(short, long, value_name = "BOOL", action = ArgAction::SetTrue, num_args = 0..=1, require_equals = true)]
    #[arg(hide_default_value = true, hide_possible_values = true)]
    pub(crate) detach: bool,
    /// Directory for persistent state
    #[arg(long, value_name = "DIR", default_value = DATA_DIR)]
    data_dir: PathBuf,
    /// Directory for runtime state, which does not survive a reboot
    #[arg(long, value_name = "DIR", default_value = RUN_DIR)]
    run_dir: PathBuf,
    /// Name of this machine's node [default: the hostname at the first start]
    #[arg(long, value_name = "NAME")]
    node_name: Option<String>,
    /// IP address of this node [default: the source address of the default route, tracked as it changes]
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) node_ip: Option<Ipv4Addr>,
    /// Additional DNS names and IP addresses for the API server's certificate
    #[arg(long, value_name = "NAMES", value_delimiter = ',', value_parser = subject_alt_name)]
    tls_san: Vec<String>,
    /// CIDR for pod IPs; fixed at the first start [default: 10.42.0.0/16]
    #[arg(long, value_name = "CIDR", value_parser = ranges::parse_cidr)]
    cluster_cidr: Option<Ipv4Net>,
    /// Prefix length of each node's pod CIDR
    #[arg(long, value_name = "BITS", default_value_t = NODE_CIDR_MASK_SIZE, value_parser = clap::value_parser!(u8).range(16..=28))]
    node_cidr_mask_size: u8,
    /// CIDR for service cluster IPs; fixed at the first start [default: 10.43.0.0/16]
    #[arg(long, value_name = "CIDR", value_parser = ranges::parse_cidr)]
    service_cidr: Option<Ipv4Net>,
    /// How pod traffic travels between nodes: vxlan, or host-gw if all nodes are on one link
    #[arg(long, value_name = "MODE", default_value = "vxlan", value_parser = parse_overlay)]
    overlay: Overlay,
    /// UDP port of the VXLAN overlay
    #[arg(long, value_name = "PORT", default_value_t = VXLAN_PORT, value_parser = clap::value_parser!(u16).range(1..))]
    overlay_port: u16,
    /// Addresses for LoadBalancer Services, announced by ARP, such as 192.0.2.240-192.0.2.250 [default: use the nodes'
    /// addresses]
    #[arg(long, value_name = "RANGES", value_delimiter = ',', value_parser = parse_address_range)]
    load_balancer_pool: Vec<RangeInclusive<Ipv4Addr>>,
    /// Parent cgroup of all pods; under systemd, a scope of that name
    #[arg(long, value_name = "PATH", default_value = CGROUP_ROOT)]
    cgroup_root: PathBuf,
    /// Port of the API server
    #[arg(long, value_name = "PORT", default_value_t = 6443, value_parser = clap::value_parser!(u16).range(1..))]
    api_port: u16,
    /// Port of the kubelet API
    #[arg(long, value_name = "PORT", default_value_t = 10250, value_parser = clap::value_parser!(u16).range(1..))]
    node_port: u16,
    /// Path to write the admin kubeconfig to
    #[arg(long, value_name = "FILE", default_value = KUBECONFIG)]
    kubeconfig: PathBuf,
    /// Unsafe sysctls that pods may set, such as kernel.msg*,net.core.somaxconn
    #[arg(long, value_name = "PATTERNS", value_delimiter = ',', value_parser = corten_agent::sysctl_pattern)]
    allowed_unsafe_sysctls: Vec<String>,
    /// Controllers to disable, such as service (the built-in load balancer)
    #[arg(long, value_name = "NAMES", value_delimiter = ',', value_parser = corten_controllers::parse_controller_name)]
    disable_controllers: Vec<String>,
    /// Admission plugins to enable in addition to the default ones: DenyServiceExternalIPs
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    enable_admission_plugins: Vec<corten_apiserver::OptionalPlugin>,
    /// KubeSchedulerConfiguration file with scheduler profiles
    #[arg(long, value_name = "FILE")]
    scheduler_config: Option<PathBuf>,
    /// Disk space for the history of changes on this server; 0 switches it off and deletes it
    #[arg(long, value_name = "QUANTITY", default_value = "128Mi", value_parser = history_size)]
    history_size: u64,
    /// Time after which the registry deletes an image that has lost its tag and that no workload names, such as 168h; 0
    /// keeps all
    #[arg(long, value_name = "DURATION", default_value = "0", value_parser = corten_agent::settings::parse_duration)]
    registry_retention: std::time::Duration,
    /// Directory of static pod manifests [default: manifests in the data directory]
    #[arg(long, value_name = "DIR")]
    pod_manifest_path: Option<PathBuf>,
    /// Grace periods for `corten shutdown`, by minimum pod priority
    #[arg(long, value_name = "PRIORITY=SECONDS", value_delimiter = ',', default_value = "0=20,2000000000=10")]
    shutdown_grace_period_by_pod_priority: Vec<ShutdownGrace>,
    /// Endpoint of an external CRI runtime to use instead of the built-in one, such as
    /// unix:///run/containerd/containerd.sock
    #[arg(long, value_name = "ENDPOINT", value_parser = corten_cri::parse_endpoint)]
    container_runtime_endpoint: Option<PathBuf>,
    /// Endpoint of the external CRI image service [default: same as --container-runtime-endpoint]
    #[arg(long, value_name = "ENDPOINT", value_parser = corten_cri::parse_endpoint)]
    image_service_endpoint: Option<PathBuf>,
    /// Serve the CRI API on this socket, for crictl and similar tools
    #[arg(long, value_name = "FILE")]
    cri_socket: Option<PathBuf>,
    /// Serve the Docker API on this socket too, such as /var/run/docker.sock [default: only docker.sock in --run-dir]
    #[arg(long, value_name = "FILE")]
    docker_socket: Option<PathBuf>,
    /// Let the members of this group use --docker-socket, which amounts to root access
    #[arg(long, value_name = "GROUP")]
    docker_group: Option<String>,
    /// Disk space for the build cache [default: a tenth of the file system, at most 20Gi]
    #[arg(long, value_name = "QUANTITY", value_parser = node::parse_size)]
    build_cache_size: Option<u64>,
    /// Registry mirrors, credentials and TLS settings [default: /etc/corten/registries.yaml, if it exists]
    #[arg(long, value_name = "FILE")]
    private_registry: Option<PathBuf>,
    /// Do not add rules for pod traffic to the host's firewall
    #[arg(long, value_name = "BOOL", action = ArgAction::SetTrue, num_args = 0..=1, require_equals = true)]
    #[arg(hide_default_value = true, hide_possible_values = true)]
    disable_firewall_rules: bool,
    /// Do not exchange imported images with other nodes
    #[arg(long, value_name = "BOOL", action = ArgAction::SetTrue, num_args = 0..=1, require_equals = true)]
    #[arg(hide_default_value = true, hide_possible_values = true)]
    disable_image_sharing: bool,
    /// Directory for container logs; links to them are kept in the sibling directory `containers`
    #[arg(long, value_name = "DIR", default_value = "/var/log/pods")]
    pod_logs_dir: PathBuf,
    /// Start even if the preflight checks find that pods cannot run on this host
    #[arg(long, value_name = "BOOL", action = ArgAction::SetTrue, num_args = 0..=1, require_equals = true)]
    #[arg(hide_default_value = true, hide_possible_values = true)]
    pub(crate) ignore_preflight_errors: bool,
    /// Log filter, such as debug or info,corten_agent=debug
    #[arg(long, value_name = "FILTER", default_value = "info")]
    pub(crate) log: String,
    // Last, because later options would be listed under their headings.
    #[command(flatten)]
    datastore: Datastore,
    #[command(flatten)]
    snapshots: SnapshotArguments,
    #[command(flatten)]
    audit: AuditArguments,
    #[command(flatten)]
    ingress: IngressArguments,
    #[command(flatten)]
    oidc: OidcArguments,
    #[command(flatten)]
    node: NodeArguments,
}

impl Configuration {
    /// Validates the options and fills in the defaults that depend on the host or on the previous start.
    pub(crate) fn settings(&self) -> anyhow::Result<Settings> {
        let (options, previous) = (&self.options, self.previous.as_ref());
        ensure!(
            options.image_service_endpoint.is_none() || options.container_runtime_endpoint.is_some(),
            "--image-service-endpoint requires --container-runtime-endpoint"
        );
        logging::filter(&options.log)?;
        options.datastore.check()?;
        let server = self.membership.as_ref().map(|membership| membership.server.clone());
        let ClusterConfig { ranges, node_cidr_mask_size, overlay, overlay_port } = match &self.membership {
            Some(membership) => membership.config,
            None => ClusterConfig {
                ranges: Ranges::choose(options.cluster_cidr, options.service_cidr, self.existing_ranges())?,
                node_cidr_mask_size: options.node_cidr_mask_size,
                overlay: options.overlay,
                overlay_port: options.overlay_port,
            },
        };
        let detect = || address::node_ip(&ranges, server.as_ref(), previous.map(|saved| saved.node_ip));
        Ok(Settings {
            version: formats::SETTINGS,
            node_name: self.node_name(),
            datastore: options.datastore.clone(),
            backup: options.snapshots.settings(&options.data_dir)?,
            audit: options.audit.settings()?,
            oidc: options.oidc.settings()?,
            acme: options.ingress.acme()?,
            admission_plugins: options.enable_admission_plugins.clone(),
            trusted_proxies: options.ingress.ingress_trusted_proxies.clone(),
            history_size: options.history_size,
            registry_retention: Some(options.registry_retention).filter(|time| !time.is_zero()),
            inherited: self.inherited.clone(),
            node_ip: options.node_ip.map_or_else(detect, Ok)?,
            tls_sans: options.tls_san.clone(),
            ranges,
            node_cidr_mask_size,
            server,
            overlay,
            overlay_port,
            load_balancer_pool: options.load_balancer_pool.clone(),
            api_port: options.api_port,
            node_port: options.node_port,
            cgroup_root: corten_runtime::cgroup_root(&options.cgroup_root),
            kubeconfig: options.kubeconfig.clone(),
            pod_manifest_path: options.pod_manifest_path.clone().unwrap_or_else(|| options.data_dir.join("manifests")),
            shutdown_graces: options.shutdown_grace_period_by_pod_priority.clone(),
            cri_socket: options.cri_socket.clone(),
            docker_socket: options.docker_socket.clone(),
            docker_group: options.docker_group.clone(),
            build_cache_size: options.build_cache_size,
            private_registry: options.private_registry.clone(),
            disable_firewall_rules: options.disable_firewall_rules,
            disable_image_sharing: options.disable_image_sharing,
            pod_logs_dir: Some(options.pod_logs_dir.clone()),
            foreign_runtime: options.container_runtime_endpoint.clone().map(|socket| ExternalRuntime {
                image_socket: options.image_service_endpoint.clone().unwrap_or_else(|| socket.clone()),
                socket,
            }),
            data_dir: options.data_dir.clone(),
            run_dir: options.run_dir.clone(),
            unsafe_sysctls: options.allowed_unsafe_sysctls.clone(),
            disabled_controllers: options.disable_controllers.clone(),
            scheduler_profiles: scheduler_profiles(options.scheduler_config.as_deref())?,
            network_namespace: network_namespace::current_id()?,
            node: options.node.settings(node_cidr_mask_size)?,
            logs: options.node.logs(),
            flags: Some(
                self.flags.filter(|name| self.membership.is_none() || server_options().all(|other| other != name)),
            ),
            file_options: self.file_options.clone(),
        })
    }

    /// Fails if a worker has an option that only the server can set. Repeating the server's value is allowed.
    pub(crate) fn check_worker_options(&self) -> anyhow::Result<()> {
        let Some(membership) = &self.membership else { return Ok(()) };
        let (given, shared) = (self.flags.over(&self.file_options), membership.config.options());
        for (name, value) in server_options().filter_map(|name| Some((name, given.first(name)?))) {
            match shared.iter().find(|(option, _)| *option == name) {
                Some((_, actual)) => ensure!(
                    actual == value,
                    "the cluster has --{name} {actual}, not {value}: omit the option, because workers follow the server"
                ),
                None => bail!("--{name} applies to the server, and this machine is a worker: omit the option"),
            }
        }
        Ok(())
    }

    /// Fails if the node would be renamed by accident.
    pub(crate) fn check_node_name(&self, settings: &Settings) -> anyhow::Result<()> {
        if let Some(worker) = self.previous.as_ref().filter(|saved| saved.server.is_some()) {
            ensure!(
                worker.node_name == settings.node_name,
                "this worker's certificates are for the node {:?}: to rename it, run `corten down` and join with \
                 another --data-dir",
                worker.node_name
            );
        }
        let Some(saved) = self.saved_node_name() else { return Ok(()) };
        ensure!(
            saved == settings.node_name,
            "this node is named {saved:?}, and --node-name {:?} would register a second node and strand its pods and \
             volumes: omit the option, or add `--forget node-name` to rename it anyway",
            settings.node_name
        );
        Ok(())
    }

    pub(crate) fn node_name(&self) -> String {
        self.options.node_name.clone().or_else(|| self.saved_node_name()).unwrap_or_else(address::node_name)
    }

    /// Returns the ranges of the cluster that this machine ran, restored or is joining as a server.
    fn existing_ranges(&self) -> Option<Ranges> {
        let range = |name| self.inherited.first(name)?.parse().ok();
        let inherited = range("cluster-cidr").zip(range("service-cidr"));
        let inherited = inherited.map(|(cluster_cidr, service_cidr)| Ranges { cluster_cidr, service_cidr });
        inherited.or(self.previous.as_ref().map(|saved| saved.ranges))
    }

    fn saved_node_name(&self) -> Option<String> {
        let forgotten = self.options.forget.iter().any(|name| name == "node-name");
        self.previous.as_ref().filter(|_| !forgotten).map(|saved| saved.node_name.clone())
    }
}

fn scheduler_profiles(file: Option<&Path>) -> anyhow::Result<Vec<Profile>> {
    let Some(file) = file else { return Ok(vec![Profile::default()]) };
    let read = || anyhow::Ok(corten_scheduler::profiles(&std::fs::read(file)?)?);
    read().with_context(|| format!("cannot use --scheduler-config {}", file.display()))
}

/// Reads a small file that an option names. It is read again by the detached process and at later starts.
fn read_small_file(path: &Path) -> anyhow::Result<Vec<u8>> {
    const MAX_BYTES: u64 = 1 << 20;
    let metadata = path.metadata()?;
    ensure!(metadata.is_file(), "it is not a regular file");
    ensure!(metadata.len() <= MAX_BYTES, "it is larger than {} MiB", MAX_BYTES >> 20);
    Ok(std::fs::read(path)?)
}

fn read_text(option: &str, path: Option<&Path>) -> anyhow::Result<Option<String>> {
    let Some(path) = path else { return Ok(None) };
    let bytes = read_small_file(path).with_context(|| format!("cannot use --{option} {}", path.display()))?;
    Ok(Some(String::from_utf8_lossy(&bytes).trim_start_matches('\u{feff}').trim().to_owned()))
}

fn history_size(text: &str) -> Result<u64, String> {
    // Each of the journal's two parts must hold a change of the largest object.
    const MIN_BYTES: u64 = 16 << 20;
    let size = text.parse::<corten_api::quantity::Quantity>().map_err(|error| error.to_string())?;
    let size = u64::try_from(size.units()).ok().filter(|size| *size == 0 || *size >= MIN_BYTES);
    size.ok_or_else(|| format!("it must be 0 or at least {}Mi", MIN_BYTES >> 20))
}

fn subject_alt_name(text: &str) -> Result<String, &'static str> {
    let name = text.trim().trim_end_matches('.').to_ascii_lowercase();
    let is_numeric = name.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    let is_dns_name = !is_numeric && address::check_node_name(name.strip_prefix("*.").unwrap_or(&name)).is_ok();
    if is_dns_name || name.parse::<IpAddr>().is_ok() {
        return Ok(name);
    }
    Err("expected a DNS name or an IP address, without a scheme or port")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subject_alt_names_are_normalized_and_validated() {
        for (text, name) in [(" K8s.Team.test.", "k8s.team.test"), ("*.a.test", "*.a.test"), ("fd00::1", "fd00::1")] {
            assert_eq!(subject_alt_name(text).as_deref(), Ok(name));
        }
        for text in ["", "https://a.test", "a.test:6443", "10.0.0.300", "a b", "*"] {
            assert!(subject_alt_name(text).is_err(), "{text}");
        }
    }

    #[test]
    fn every_option_is_documented() {
        let manual = include_str!("../../../../docs/operations/configuration.md");
        for name in values::declarations().iter().filter_map(clap::Arg::get_long) {
            assert!(manual.contains(&format!("`{name}`")) || manual.contains(&format!("`--{name} ")), "{name}");
        }
    }
}
