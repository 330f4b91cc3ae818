//! Every option of `corten up`, declared once.
//!
//! An entry has the help text, the syntax and default, the name, the type and the [`Policy`]. The flag, the key of the
//! configuration file, saving, `corten config` and docs/reference/options.md derive from it. The value name tells what
//! the value is: `FILE`, `DIR`, `LOCATION` and `OUTPUT` are paths, and the cluster stores the content of a `FILE`.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use clap::ArgAction;
use corten_admin_api::files::Files;
use corten_api::address_range::parse_address_range;
use corten_api::api::core::v1::Taint;
use corten_api::dns_rule::DnsRule;
use corten_api::node_registration::{parse_node_label, parse_taint};
use corten_api::overlay::{Overlay, VXLAN_PORT};
use corten_api::quantity::Quantity;
use corten_backup::Location;
use corten_base::duration::parse_option;
use corten_node_settings::{self as settings, Amount, CpuSet, Signal, Threshold};
use corten_oidc::ALGORITHMS;
use corten_store::Endpoint;
use corten_store::cluster_version::DNS_RULES;
use ipnet::IpNet;

use super::parse::{self, CpuManagerPolicy, MemoryReservationPolicy, ShutdownGrace};
use super::policy::{CLUSTER, INVOCATION, NETWORK, NODE, Policy, SERVER};
use crate::network::{self, NODE_CIDR_MASK_SIZE, NODE_CIDR_MASK_SIZE_IPV6};
use crate::paths::{CGROUP_ROOT, DATA_DIR, KUBECONFIG, RUN_DIR};

macro_rules! options {
    ($($heading:literal { $($(#[$attribute:meta])* $name:ident: $type:ty = $policy:expr;)* })*) => {
        /// The parsed options.
        #[derive(Clone, clap::Parser)]
        pub struct Options {
            $($($(#[$attribute])* #[arg(long, help_heading = $heading)] pub $name: $type,)*)*
            /// The content of each cluster option that names a file, or why it cannot be read.
            #[arg(skip)]
            pub(crate) files: BTreeMap<String, Result<Files, String>>,
        }

        /// The policies by field name.
        pub(super) const POLICIES: &[(&str, Policy)] = &[$($((stringify!($name), $policy),)*)*];
    };
}

options! {
    "General" {
        /// Configuration file, with a key for each option [default: /etc/corten/config.yaml, if it exists]
        #[arg(value_name = "FILE")]
        config: Option<PathBuf> = NODE.command_line_only();
        /// Discard the saved values of these options, such as tls-san,api-port
        #[arg(value_name = "OPTIONS", value_delimiter = ',', value_parser = parse::saved_option)]
        forget: Vec<String> = INVOCATION.command_line_only();
        /// Return when the node is Ready, and keep running in the background
        #[arg(short, value_name = "BOOL", action = ArgAction::SetTrue, num_args = 0..=1, require_equals = true)]
        #[arg(hide_default_value = true, hide_possible_values = true)]
        detach: bool = INVOCATION;
        /// Start even if the preflight checks find that pods cannot run on this host
        #[arg(value_name = "BOOL", action = ArgAction::SetTrue, num_args = 0..=1, require_equals = true)]
        #[arg(hide_default_value = true, hide_possible_values = true)]
        ignore_preflight_errors: bool = NODE.for_one_start();
        /// Log filter, such as debug or info,corten_agent=debug
        #[arg(value_name = "FILTER", default_value = "info")]
        log: String = NODE.dropped_silently();
    }
    "Node" {
        /// Name of this machine's node [default: the hostname at the first start]
        #[arg(value_name = "NAME")]
        node_name: Option<String> = NODE;
        /// IP address of this node and, in a dual-stack cluster, one of the other family [default: the source address of
        /// the default route, tracked as it changes]
        #[arg(value_name = "ADDRESSES", value_delimiter = ',', value_parser = parse::node_address)]
        node_ip: Vec<IpAddr> = NODE;
        /// Public address of this node, behind 1:1 NAT or on another interface; shown by Services, Ingresses and links
        #[arg(value_name = "ADDRESS", value_parser = parse::unicast_address)]
        node_external_ip: Option<Ipv4Addr> = NODE;
        /// Network of a worker that cannot use the servers' node IPs; applies when its Node is created [default: detected
        /// by `corten join`]
        #[arg(value_name = "NAME", value_parser = parse::site)]
        node_site: Option<String> = NODE;
        /// Labels of this node, such as pool=db; they apply when its Node is created
        #[arg(value_name = "KEY=VALUE", value_delimiter = ',', value_parser = parse_node_label)]
        #[arg(visible_alias = "node-labels")]
        node_label: Vec<(String, String)> = NODE;
        /// Taints of this node, such as pool=db:NoSchedule; they apply when its Node is created
        #[arg(value_name = "KEY=VALUE:EFFECT", value_delimiter = ',', value_parser = parse_taint)]
        #[arg(visible_alias = "register-with-taints")]
        node_taint: Vec<Taint> = NODE;
        /// With external, a new Node is tainted until a cloud controller manager has initialized it
        #[arg(value_name = "NAME", value_parser = ["external"])]
        cloud_provider: Option<String> = NODE;
        /// ID of this machine at its cloud provider; applies when its Node is created [default: set by the cloud
        /// controller manager]
        #[arg(value_name = "ID", value_parser = clap::builder::NonEmptyStringValueParser::new())]
        provider_id: Option<String> = NODE;
        /// Address on which the API, the kubelet API, replication and the health port listen; becomes the node IP
        #[arg(value_name = "ADDRESS", default_value = "0.0.0.0", value_parser = parse::bind_address)]
        bind_address: Ipv4Addr = NODE;
        /// Port of the kubelet API
        #[arg(value_name = "PORT", default_value_t = 10250, value_parser = clap::value_parser!(u16).range(1..))]
        node_port: u16 = NODE;
        /// Directory for persistent state
        #[arg(value_name = "DIR", default_value = DATA_DIR)]
        data_dir: PathBuf = NODE.unrecorded();
        /// Directory for runtime state, which does not survive a reboot
        #[arg(value_name = "DIR", default_value = RUN_DIR)]
        run_dir: PathBuf = NODE;
        /// Parent cgroup of all pods; under systemd, a scope of that name
        #[arg(value_name = "PATH", default_value = CGROUP_ROOT)]
        cgroup_root: PathBuf = NODE;
        /// Directory for container logs; links to them are kept in the sibling directory `containers`
        #[arg(value_name = "DIR", default_value = "/var/log/pods")]
        pod_logs_dir: PathBuf = NODE;
        /// Directory of static pod manifests [default: manifests in the data directory]
        #[arg(value_name = "DIR")]
        pod_manifest_path: Option<PathBuf> = NODE;
        /// Unsafe sysctls that pods may set, such as kernel.msg*,net.core.somaxconn
        #[arg(value_name = "PATTERNS", value_delimiter = ',', value_parser = corten_api::sysctl::pattern)]
        allowed_unsafe_sysctls: Vec<String> = NODE.for_one_start();
        /// Grace periods for `corten shutdown`, by minimum pod priority
        #[arg(value_name = "PRIORITY=SECONDS", value_delimiter = ',', default_value = "0=20,2000000000=10")]
        shutdown_grace_period_by_pod_priority: Vec<ShutdownGrace> = NODE.for_one_start();
        /// Public keys of the releases that `corten upgrade` may install on this machine, in PEM
        #[arg(value_name = "FILE", default_value = corten_release::KEY_FILE)]
        release_key: PathBuf = NODE;
        /// Shell command for `corten node reboot` [default: systemctl reboot, if corten is a systemd service]
        #[arg(value_name = "COMMAND")]
        reboot_command: Option<String> = NODE;
    }
    "Control plane" {
        /// Port of the API server
        #[arg(value_name = "PORT", default_value_t = network::API_PORT, value_parser = clap::value_parser!(u16).range(1..))]
        api_port: u16 = SERVER;
        /// Additional DNS names and IP addresses for the API server's certificate
        #[arg(value_name = "NAMES", value_delimiter = ',', value_parser = parse::subject_alt_name)]
        tls_san: Vec<String> = SERVER.inherited();
        /// Path to write the admin kubeconfig to
        #[arg(value_name = "FILE", default_value = KUBECONFIG)]
        kubeconfig: PathBuf = SERVER;
        /// Controllers to disable, such as service (the built-in load balancer)
        #[arg(value_name = "NAMES", value_delimiter = ',')]
        disable_controllers: Vec<String> = CLUSTER.for_one_start().inherited();
        /// Time after which the stateless pods of a node that does not respond are replaced, such as 10s [default: as their
        /// tolerations say, usually 350s]
        #[arg(value_name = "DURATION", value_parser = parse_option)]
        replace_pods_after: Option<Duration> = CLUSTER;
        /// Admission plugins to enable in addition to the default ones: DenyServiceExternalIPs
        #[arg(value_name = "NAMES", value_delimiter = ',')]
        enable_admission_plugins: Vec<corten_admin_api::config::OptionalPlugin> = CLUSTER.live().inherited();
        /// KubeSchedulerConfiguration file with scheduler profiles
        #[arg(value_name = "FILE")]
        scheduler_config: Option<PathBuf> = CLUSTER.for_one_start();
        /// Disk space for the history of changes on this server; 0 switches it off and deletes it
        #[arg(value_name = "QUANTITY", default_value = "128Mi", value_parser = parse::history_size)]
        history_size: u64 = SERVER;
    }
    "Network" {
        /// IPv4 CIDR for pod IPs and, for dual stack, an IPv6 one, such as 10.42.0.0/16,fd00:42::/56; each is fixed once it
        /// is set [default: 10.42.0.0/16]
        #[arg(value_name = "CIDRS", value_delimiter = ',', value_parser = network::parse_cidr)]
        cluster_cidr: Vec<IpNet> = NETWORK.fixed();
        /// IPv4 CIDR for service cluster IPs and, for dual stack, an IPv6 one, such as 10.43.0.0/16,fd00:43::/112; each is
        /// fixed once it is set [default: 10.43.0.0/16]
        #[arg(value_name = "CIDRS", value_delimiter = ',', value_parser = network::parse_cidr)]
        #[arg(visible_alias = "service-cluster-ip-range")]
        service_cidr: Vec<IpNet> = NETWORK.fixed();
        /// Prefix length of each new node's IPv4 pod CIDR
        #[arg(value_name = "BITS", default_value_t = NODE_CIDR_MASK_SIZE, value_parser = clap::value_parser!(u8).range(16..=28))]
        #[arg(visible_alias = "node-cidr-mask-size-ipv4")]
        node_cidr_mask_size: u8 = NETWORK;
        /// Prefix length of each new IPv6 pod CIDR of a node
        #[arg(value_name = "BITS", default_value_t = NODE_CIDR_MASK_SIZE_IPV6, value_parser = clap::value_parser!(u8).range(48..=124))]
        node_cidr_mask_size_ipv6: u8 = CLUSTER;
        /// How pod traffic travels between nodes: vxlan, wireguard to encrypt it, or host-gw if all nodes are on one link
        #[arg(value_name = "MODE", default_value = "vxlan", value_parser = network::parse_overlay)]
        overlay: Overlay = NETWORK;
        /// UDP port of the VXLAN or WireGuard overlay
        #[arg(value_name = "PORT", default_value_t = VXLAN_PORT, value_parser = clap::value_parser!(u16).range(1..))]
        overlay_port: u16 = NETWORK;
        /// Addresses for LoadBalancer Services, announced by ARP, such as 192.0.2.240-192.0.2.250 [default: use the nodes'
        /// addresses]
        #[arg(value_name = "RANGES", value_delimiter = ',', value_parser = parse_address_range)]
        load_balancer_pool: Vec<RangeInclusive<Ipv4Addr>> = CLUSTER.inherited();
        /// Port on which external load balancers check this node, as they check kube-proxy; 0 closes it
        #[arg(value_name = "PORT", default_value_t = 10256)]
        proxy_health_port: u16 = NODE;
        /// Address from the load balancer pool at which the API is served by any server that works
        #[arg(value_name = "ADDRESS", value_parser = parse::unicast_address)]
        api_address: Option<Ipv4Addr> = CLUSTER.inherited();
        /// Servers to which cluster DNS forwards a zone, such as corp.example=192.0.2.53; the zone . replaces the nodes' servers
        #[arg(value_name = "ZONE=ADDRESS", value_delimiter = ',', value_parser = DnsRule::forward)]
        dns_forward: Vec<DnsRule> = CLUSTER.live().default_of_workers().since(DNS_RULES);
        /// Addresses that cluster DNS returns for a name, such as db.corp.example=192.0.2.7 or *.test=192.0.2.8
        #[arg(value_name = "NAME=ADDRESS", value_delimiter = ',', value_parser = DnsRule::host)]
        dns_host: Vec<DnsRule> = CLUSTER.live().default_of_workers().since(DNS_RULES);
        /// Names that cluster DNS resolves as another, such as git.example.com=gitea.default.svc.cluster.local
        #[arg(value_name = "NAME=NAME", value_delimiter = ',', value_parser = DnsRule::rewrite)]
        dns_rewrite: Vec<DnsRule> = CLUSTER.live().default_of_workers().since(DNS_RULES);
        /// Do not add rules for pod traffic to the host's firewall
        #[arg(value_name = "BOOL", action = ArgAction::SetTrue, num_args = 0..=1, require_equals = true)]
        #[arg(hide_default_value = true, hide_possible_values = true)]
        disable_firewall_rules: bool = NODE;
    }
    "Images and runtimes" {
        /// Registry mirrors, credentials and TLS settings [default: /etc/corten/registries.yaml, if it exists]
        #[arg(value_name = "FILE")]
        private_registry: Option<PathBuf> = CLUSTER.live().default_of_workers();
        /// Time after which the registry deletes an image that has lost its tag and that no workload names, such as 168h; 0
        /// keeps all
        #[arg(value_name = "DURATION", default_value = "0", value_parser = parse_option)]
        registry_retention: Duration = CLUSTER;
        /// Number of machines that keep each pushed image, and each built or imported one that a workload names
        #[arg(value_name = "COUNT", default_value_t = 2, value_parser = clap::value_parser!(u8).range(1..=9))]
        image_copies: u8 = CLUSTER;
        /// Restrict the images of the cluster's registry to their namespace, unless RBAC shares them
        #[arg(value_name = "BOOL", action = ArgAction::SetTrue, num_args = 0..=1, require_equals = true)]
        #[arg(hide_default_value = true, hide_possible_values = true)]
        image_isolation: bool = CLUSTER.live();
        /// Do not exchange imported images with other nodes
        #[arg(value_name = "BOOL", action = ArgAction::SetTrue, num_args = 0..=1, require_equals = true)]
        #[arg(hide_default_value = true, hide_possible_values = true)]
        disable_image_sharing: bool = NODE;
        /// Disk space for the build cache [default: a tenth of the file system, at most 20Gi]
        #[arg(value_name = "QUANTITY", value_parser = parse::size)]
        build_cache_size: Option<u64> = NODE;
        /// Serve the Docker API on this socket too, such as /var/run/docker.sock [default: only docker.sock in --run-dir]
        #[arg(value_name = "FILE")]
        docker_socket: Option<PathBuf> = NODE;
        /// Let the members of this group use --docker-socket, which amounts to root access
        #[arg(value_name = "GROUP")]
        docker_group: Option<String> = NODE;
        /// Serve the CRI API on this socket, for crictl and similar tools
        #[arg(value_name = "FILE")]
        cri_socket: Option<PathBuf> = NODE.for_one_start();
        /// Endpoint of an external CRI runtime to use instead of the built-in one, such as
        /// unix:///run/containerd/containerd.sock
        #[arg(value_name = "ENDPOINT", value_parser = parse::runtime_endpoint)]
        container_runtime_endpoint: Option<PathBuf> = NODE.for_one_start();
        /// Endpoint of the external CRI image service [default: same as --container-runtime-endpoint]
        #[arg(value_name = "ENDPOINT", value_parser = parse::runtime_endpoint)]
        image_service_endpoint: Option<PathBuf> = NODE.for_one_start();
    }
    "Store" {
        /// Port on which servers replicate the store; used once there is a second server
        #[arg(value_name = "PORT", default_value_t = 6444, value_parser = clap::value_parser!(u16).range(1..))]
        peer_port: u16 = SERVER;
        /// File with the keys that encrypt the store; created at the first start [default: encryption.keys in --data-dir]
        #[arg(value_name = "FILE")]
        encryption_key_file: Option<PathBuf> = SERVER;
        /// Serve the etcd v3 API on this address, such as 127.0.0.1:2379, to administrators' client certificates
        #[arg(value_name = "ADDRESS", value_parser = parse::listen_address)]
        etcd_listen: Option<SocketAddr> = SERVER;
        /// Keep the data in the external etcd cluster at these URLs instead of the built-in store
        #[arg(value_name = "URLS", value_delimiter = ',')]
        datastore_endpoint: Vec<Endpoint> = SERVER;
        /// CA certificate of the external etcd [default: the system's]
        #[arg(value_name = "FILE")]
        datastore_cafile: Option<PathBuf> = SERVER;
        /// Client certificate for the external etcd
        #[arg(value_name = "FILE")]
        datastore_certfile: Option<PathBuf> = SERVER;
        /// Private key of --datastore-certfile
        #[arg(value_name = "FILE")]
        datastore_keyfile: Option<PathBuf> = SERVER;
    }
    "Snapshots" {
        /// Time between scheduled snapshots; 0 disables them
        #[arg(value_name = "DURATION", default_value = "12h", value_parser = parse::interval)]
        snapshot_interval: Duration = CLUSTER.live();
        /// Number of scheduled snapshots that each server keeps
        #[arg(value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..))]
        snapshot_retention: u16 = CLUSTER.live();
        /// Directory for scheduled snapshots, or s3://BUCKET/PREFIX [default: snapshots in the data directory]
        #[arg(value_name = "LOCATION")]
        snapshot_dir: Option<Location> = CLUSTER.live();
        /// URL of an S3-compatible service, such as https://s3.example.com [default: $AWS_ENDPOINT_URL, or Amazon S3]
        #[arg(value_name = "URL", value_parser = parse::s3_endpoint)]
        snapshot_s3_endpoint: Option<String> = CLUSTER.live();
        /// Region of the S3 bucket [default: $AWS_REGION, or us-east-1]
        #[arg(value_name = "REGION", value_parser = parse::s3_region)]
        snapshot_s3_region: Option<String> = CLUSTER.live();
        /// File with aws_access_key_id and aws_secret_access_key [default: $AWS_ACCESS_KEY_ID and $AWS_SECRET_ACCESS_KEY]
        #[arg(value_name = "FILE")]
        snapshot_s3_credentials_file: Option<PathBuf> = CLUSTER.live().volatile();
        /// Name the S3 bucket in the host name instead of the path, as Alibaba OSS requires
        #[arg(value_name = "BOOL", action = ArgAction::SetTrue, num_args = 0..=1, require_equals = true)]
        #[arg(hide_default_value = true, hide_possible_values = true)]
        snapshot_s3_virtual_hosted: bool = CLUSTER.live();
        /// Send a SHA-256 checksum with each upload to S3, as Object Lock requires
        #[arg(value_name = "BOOL", action = ArgAction::SetTrue, num_args = 0..=1, require_equals = true)]
        #[arg(hide_default_value = true, hide_possible_values = true)]
        snapshot_s3_checksums: bool = CLUSTER.live();
        /// File with the passphrase that encrypts snapshots [default: anyone who has a snapshot can read it]
        #[arg(value_name = "FILE")]
        snapshot_passphrase_file: Option<PathBuf> = CLUSTER.live().volatile();
    }
    "Backups" {
        /// Repository for backups: a directory that exists on one server, or s3://BUCKET/PREFIX with the snapshot-s3 options
        #[arg(value_name = "LOCATION")]
        backup_repository: Option<Location> = CLUSTER.live();
        /// File with the password that encrypts the repository; keep a copy outside the cluster
        #[arg(value_name = "FILE")]
        backup_password_file: Option<PathBuf> = CLUSTER.live().volatile();
        /// Time between scheduled backups; 0 disables them
        #[arg(value_name = "DURATION", default_value = "24h", value_parser = parse::interval)]
        backup_interval: Duration = CLUSTER.live();
        /// Time between scheduled verifications, which read the whole repository; 0 disables them
        #[arg(value_name = "DURATION", default_value = "168h", value_parser = parse::interval)]
        backup_verify_interval: Duration = CLUSTER.live();
        /// Number of hours of which one backup is kept
        #[arg(value_name = "N", default_value_t = 6)]
        backup_keep_hourly: u16 = CLUSTER.live();
        /// Number of days of which one backup is kept
        #[arg(value_name = "N", default_value_t = 7)]
        backup_keep_daily: u16 = CLUSTER.live();
        /// Number of weeks of which one backup is kept
        #[arg(value_name = "N", default_value_t = 4)]
        backup_keep_weekly: u16 = CLUSTER.live();
        /// Longest time for which a backup pauses the containers that write to a volume; 0 copies volumes as they change
        #[arg(value_name = "DURATION", default_value = "5s", value_parser = parse::pause)]
        backup_max_pause: Duration = CLUSTER.live();
        /// Keep a restored copy from acting as the original: no pool addresses, alerts, ACME, scheduled snapshots or backups
        #[arg(value_name = "BOOL", action = ArgAction::SetTrue, num_args = 0..=1, require_equals = true)]
        #[arg(hide_default_value = true, hide_possible_values = true)]
        passive: bool = CLUSTER.default_of_workers().inherited();
    }
    "Alerts" {
        /// Where to send alerts: a webhook, Alertmanager, SMTP server, ntfy, Slack or DingTalk; repeat it for several
        #[arg(value_name = "URL")]
        alert_url: Vec<String> = CLUSTER.live().secret();
        /// URL to request every minute while alerts work, for a service that reports when the requests stop
        #[arg(value_name = "URL")]
        alert_heartbeat_url: Option<String> = CLUSTER.live().secret();
        /// Name of the cluster in alerts [default: the start of its CA's fingerprint]
        #[arg(value_name = "NAME")]
        alert_cluster_name: Option<String> = CLUSTER.live();
        /// Include lines of containers' logs in alerts
        #[arg(value_name = "BOOL", action = ArgAction::SetTrue, num_args = 0..=1, require_equals = true)]
        #[arg(hide_default_value = true, hide_possible_values = true)]
        alert_logs: bool = CLUSTER.live();
        /// CA certificates of the targets, besides those of the machine
        #[arg(value_name = "FILE")]
        alert_ca_file: Option<PathBuf> = CLUSTER.live();
    }
    "Audit log" {
        /// An audit.k8s.io/v1 Policy, which selects the requests to log
        #[arg(value_name = "FILE")]
        audit_policy_file: Option<PathBuf> = CLUSTER;
        /// Path of the audit log on each server, or - for standard output
        #[arg(value_name = "OUTPUT")]
        audit_log_path: Option<PathBuf> = CLUSTER;
        /// Size in MiB at which the audit log is rotated [default: 100]
        #[arg(value_name = "MIB", value_parser = clap::value_parser!(u32).range(1..))]
        audit_log_maxsize: Option<u32> = CLUSTER;
        /// Number of rotated audit logs to keep; 0 keeps all [default: 10]
        #[arg(value_name = "N")]
        audit_log_maxbackup: Option<usize> = CLUSTER;
        /// Days to keep rotated audit logs; 0 sets no limit [default: 0]
        #[arg(value_name = "DAYS")]
        audit_log_maxage: Option<u32> = CLUSTER;
    }
    "Ingress" {
        /// Enable automatic HTTPS with this contact address, and accept the ACME server's terms of service
        #[arg(value_name = "ADDRESS", value_parser = parse::email)]
        acme_email: Option<String> = CLUSTER.inherited();
        /// Directory URL of the ACME server [default: that of Let's Encrypt]
        #[arg(value_name = "URL")]
        acme_directory: Option<String> = CLUSTER.inherited();
        /// CA certificates of the ACME server [default: the system's]
        #[arg(value_name = "FILE")]
        acme_ca_file: Option<PathBuf> = CLUSTER;
        /// Key ID for external account binding, if the ACME server requires that
        #[arg(value_name = "ID")]
        acme_eab_key_id: Option<String> = CLUSTER;
        /// The HMAC key with that ID, in base64
        #[arg(value_name = "FILE")]
        acme_eab_key_file: Option<PathBuf> = CLUSTER;
        /// DNS zones and their credentials, for wildcard certificates
        #[arg(value_name = "FILE")]
        acme_dns_file: Option<PathBuf> = CLUSTER;
        /// Serve the Ingresses of these classes too, such as nginx; cert-manager stands for its issuer annotations
        #[arg(value_name = "NAMES", value_delimiter = ',', value_parser = parse::object_name)]
        ingress_replaces: Vec<String> = CLUSTER;
        /// TLS Secret for the hosts that have no certificate [default: a self-signed one]
        #[arg(value_name = "NAMESPACE/NAME", value_parser = parse::namespaced_name)]
        ingress_default_certificate: Option<String> = CLUSTER;
        /// Load balancers in front of the nodes, whose PROXY protocol and X-Forwarded-* headers are believed
        #[arg(value_name = "CIDRS", value_delimiter = ',', value_parser = parse::network)]
        ingress_trusted_proxies: Vec<IpNet> = CLUSTER.inherited();
    }
    "OpenID Connect" {
        /// Accept the tokens of the issuers in this AuthenticationConfiguration, such as those of CI jobs
        #[arg(value_name = "FILE")]
        authentication_config: Option<PathBuf> = CLUSTER.live();
        /// Accept the ID tokens of this provider, in the API and the dashboard
        #[arg(value_name = "URL")]
        oidc_issuer_url: Option<String> = CLUSTER.inherited();
        /// The client for which the tokens must be issued
        #[arg(value_name = "ID")]
        oidc_client_id: Option<String> = CLUSTER.inherited();
        /// The client's secret, if it has one; only the dashboard needs it
        #[arg(value_name = "FILE")]
        oidc_client_secret_file: Option<PathBuf> = CLUSTER;
        /// CA certificates of the provider [default: the system's]
        #[arg(value_name = "FILE")]
        oidc_ca_file: Option<PathBuf> = CLUSTER;
        /// The claim that names the user [default: sub]
        #[arg(value_name = "CLAIM")]
        oidc_username_claim: Option<String> = CLUSTER.inherited();
        /// Prefix of user names, or - for none [default: none for the claim email, otherwise the issuer and #]
        #[arg(value_name = "PREFIX")]
        oidc_username_prefix: Option<String> = CLUSTER.inherited();
        /// The claim that lists the user's groups
        #[arg(value_name = "CLAIM")]
        oidc_groups_claim: Option<String> = CLUSTER.inherited();
        /// Prefix of group names, such as oidc:
        #[arg(value_name = "PREFIX")]
        oidc_groups_prefix: Option<String> = CLUSTER.inherited();
        /// A claim that tokens must have; repeat the option for several
        #[arg(value_name = "CLAIM=VALUE", value_parser = parse::required_claim)]
        oidc_required_claim: Vec<(String, String)> = CLUSTER.inherited();
        /// Accepted signature algorithms [default: RS256]
        #[arg(value_name = "NAMES", value_delimiter = ',', value_parser = ALGORITHMS)]
        oidc_signing_algs: Vec<String> = CLUSTER.inherited();
    }
    "Node resources" {
        /// Maximum number of pods on the node [default: 110, limited by the size of the node's pod CIDR]
        #[arg(value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
        max_pods: Option<u32> = NODE.for_one_start();
        /// Maximum number of processes and threads per pod; -1 for the node's limit
        #[arg(value_name = "N", default_value_t = -1, allow_negative_numbers = true)]
        pod_max_pids: i64 = NODE.for_one_start();
        /// Resources reserved for Kubernetes components, such as cpu=200m,memory=500Mi
        #[arg(value_name = "RESOURCES", value_delimiter = ',', value_parser = settings::list_item(settings::parse_reservation))]
        kube_reserved: Vec<Option<(String, Quantity)>> = NODE.for_one_start();
        /// Resources reserved for the operating system, in the format of --kube-reserved
        #[arg(value_name = "RESOURCES", value_delimiter = ',', value_parser = settings::list_item(settings::parse_reservation))]
        system_reserved: Vec<Option<(String, Quantity)>> = NODE.for_one_start();
        /// CPUs that are never assigned exclusively to a container, such as 0-1; overrides the cpu value of --kube-reserved
        /// and --system-reserved
        #[arg(value_name = "CPUS", default_value = "", hide_default_value = true)]
        reserved_cpus: CpuSet = NODE.for_one_start();
        /// CPU manager policy; static gives exclusive CPUs to containers of Guaranteed pods with integer CPU requests
        #[arg(value_enum, value_name = "POLICY", default_value_t)]
        cpu_manager_policy: CpuManagerPolicy = NODE.for_one_start();
        /// Throttle a container at this fraction of the range from its memory request to its limit (memory.high), such as
        /// 0.9 [default: no throttling]
        #[arg(value_name = "FACTOR", value_parser = parse::factor)]
        memory_throttling_factor: Option<f64> = NODE.for_one_start();
        /// Memory reservation policy; TieredReservation protects the memory that pods request from reclaim
        #[arg(value_enum, value_name = "POLICY", default_value_t, ignore_case = true)]
        memory_reservation_policy: MemoryReservationPolicy = NODE.for_one_start();
        /// Thresholds that trigger immediate pod eviction [default: memory.available<100Mi, nodefs.available<10% (capped at
        /// 2Gi), nodefs.inodesFree<5%, pid.available<5%]
        #[arg(value_name = "THRESHOLDS", value_delimiter = ',', value_parser = settings::parse_threshold)]
        eviction_hard: Option<Vec<Option<Threshold>>> = NODE.for_one_start();
        /// Thresholds that trigger pod eviction after a grace period, such as memory.available<1Gi
        #[arg(value_name = "THRESHOLDS", value_delimiter = ',', value_parser = settings::parse_threshold)]
        eviction_soft: Vec<Option<Threshold>> = NODE.for_one_start();
        /// Time that each soft threshold must be met before eviction, such as memory.available=1m30s
        #[arg(value_name = "DURATIONS", value_delimiter = ',', value_parser = settings::list_item(settings::parse_grace_period))]
        eviction_soft_grace_period: Vec<Option<(Signal, Duration)>> = NODE.for_one_start();
        /// Maximum termination grace period in seconds for soft evictions; -1 uses the pod's own value
        #[arg(value_name = "SECONDS", default_value_t = 0, allow_negative_numbers = true)]
        eviction_max_pod_grace_period: i32 = NODE.for_one_start();
        /// Minimum amount to reclaim beyond a threshold during eviction, such as nodefs.available=500Mi
        #[arg(value_name = "AMOUNTS", value_delimiter = ',', value_parser = settings::list_item(settings::parse_minimum_reclaim))]
        eviction_minimum_reclaim: Vec<Option<(Signal, Amount)>> = NODE.for_one_start();
        /// Time before a pressure condition is cleared
        #[arg(value_name = "DURATION", default_value = "5m", value_parser = parse_option)]
        eviction_pressure_transition_period: Duration = NODE.for_one_start();
        /// Disk usage percentage at which image garbage collection starts [default: 85; with neither threshold set, only if
        /// less than 5Gi is free]
        #[arg(value_name = "PERCENT", value_parser = clap::value_parser!(u8).range(1..=100))]
        image_gc_high_threshold: Option<u8> = NODE.for_one_start();
        /// Disk usage percentage at which image garbage collection stops [default: 80; with neither threshold set, also
        /// once 8Gi is free]
        #[arg(value_name = "PERCENT", value_parser = clap::value_parser!(u8).range(0..100))]
        image_gc_low_threshold: Option<u8> = NODE.for_one_start();
        /// Minimum age of an unused image before it is garbage collected
        #[arg(value_name = "DURATION", default_value = "2m", value_parser = parse_option)]
        minimum_image_ttl_duration: Duration = NODE.for_one_start();
        /// Maximum size of a container log file before it is rotated
        #[arg(value_name = "QUANTITY", default_value = "10Mi", value_parser = parse::size)]
        container_log_max_size: u64 = NODE.for_one_start();
        /// Maximum number of log files per container
        #[arg(value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u32).range(2..))]
        container_log_max_files: u32 = NODE.for_one_start();
        /// Disk space for the logs of deleted pods and of old container attempts; 0 keeps none
        #[arg(value_name = "QUANTITY", default_value = "1Gi", value_parser = parse::log_archive_size)]
        log_archive_size: u64 = NODE.for_one_start();
        /// Maximum size of the node's metrics history on disk; 0 records none
        #[arg(value_name = "QUANTITY", default_value = "64Mi", value_parser = parse::metrics_history_size)]
        metrics_history_size: u64 = NODE.for_one_start();
    }
}
