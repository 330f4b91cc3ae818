//! Maps the settings to the configuration of each role.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use corten_agent::{ShutdownGracePeriod, log_root};
use corten_base::{Clock, Random};
use corten_network::Server;
use corten_roles::{
    BuiltinRuntime, ControlPlaneConfig, FilesFor, HOST_RESOLV_CONF, NodeConfig, RuntimeConfig, dns_process,
};
use corten_store::{Endpoint, EtcdOptions, Location};

use crate::ranges::split_cidr;
use crate::settings::{DOMAIN, Settings};
use crate::{cluster_files, kubeconfig, registries};

pub(crate) fn control_plane(settings: &Settings, clock: Clock, random: Random) -> anyhow::Result<ControlPlaneConfig> {
    let (path, url, shared) = (settings.kubeconfig.clone(), settings.url(), settings.clone());
    Ok(ControlPlaneConfig {
        node_name: settings.node_name.clone(),
        address: settings.node_ip,
        port: settings.api_port,
        tls_sans: settings.tls_sans.clone(),
        store: store_location(settings)?,
        peer_port: settings.datastore.peer_port,
        etcd_listen: settings.datastore.etcd_listen,
        backup: settings.backup.clone(),
        audit: settings.audit.clone(),
        oidc: settings.oidc.clone(),
        acme: settings.acme.clone(),
        trusted_proxies: settings.trusted_proxies.clone(),
        journal_dir: settings.data_dir.join("journal"),
        history_size: settings.history_size,
        read_files: Arc::new(move |receiver| match receiver {
            FilesFor::Snapshot => cluster_files::collect(&shared),
            FilesFor::Server => cluster_files::collect_for_server(&shared),
        }),
        pki_dir: settings.pki_dir(),
        images_dir: settings.images_dir(),
        eviction: settings.node.eviction.clone(),
        registry_retention: settings.registry_retention,
        cluster_cidr: settings.ranges.cluster_cidr,
        node_cidr_mask_size: settings.node_cidr_mask_size,
        service_cidr: settings.ranges.service_cidr,
        api_service_address: settings.ranges.api_address(),
        dns_address: settings.ranges.dns_address(),
        load_balancer_pool: settings.load_balancer_pool.clone(),
        overlay_port: settings.overlay_port,
        admission_plugins: settings.admission_plugins.clone(),
        disabled_controllers: settings.disabled_controllers.clone(),
        scheduler_profiles: settings.scheduler_profiles.clone(),
        save_credentials: Arc::new(move |pki| kubeconfig::write(&path, &pki.admin_kubeconfig(&url))),
        clock,
        random,
    })
}

fn store_location(settings: &Settings) -> anyhow::Result<Location> {
    let (datastore, directory) = (&settings.datastore, settings.store_directory());
    if !datastore.is_external() {
        return Ok(Location::Disk(directory));
    }
    let (endpoints, encrypted_prefix) = (datastore.datastore_endpoint.clone(), corten_roles::SECRETS_PREFIX.into());
    Ok(Location::Etcd(EtcdOptions { endpoints, tls: datastore.tls()?, directory, encrypted_prefix }))
}

pub(crate) fn node(settings: &Settings, clock: &Clock, random: &Random) -> anyhow::Result<NodeConfig> {
    let shutdown = settings
        .shutdown_graces
        .iter()
        .map(|grace| ShutdownGracePeriod { priority: grace.priority, time: Duration::from_secs(grace.seconds.into()) });
    Ok(NodeConfig {
        network: network_config(settings),
        runtime: runtime_config(settings, clock)?,
        share_images: !settings.disable_image_sharing,
        cri_socket: settings.cri_socket.clone(),
        port: settings.node_port,
        agent_dir: settings.agent_dir(),
        agent_run_dir: settings.agent_run_dir(),
        ingress_dir: settings.data_dir.join("corten-ingress"),
        run_dir: settings.run_dir.clone(),
        pod_logs_dir: settings.pod_logs_dir.clone(),
        manifests_dir: settings.pod_manifest_path.clone(),
        settings: settings.node.clone(),
        unsafe_sysctls: settings.unsafe_sysctls.clone(),
        shutdown: shutdown.collect(),
        clock: clock.clone(),
        random: random.clone(),
    })
}

fn network_config(settings: &Settings) -> corten_network::Config {
    corten_network::Config {
        node_name: settings.node_name.clone(),
        node_ip: IpAddr::V4(settings.node_ip),
        cluster_range: split_cidr(settings.ranges.cluster_cidr),
        service_range: split_cidr(settings.ranges.service_cidr),
        dns_address: settings.ranges.dns_address(),
        cluster_domain: DOMAIN.to_owned(),
        // Upstream queries are sent from the host network namespace, so a stub resolver is reachable.
        resolv_conf: PathBuf::from(HOST_RESOLV_CONF),
        dns: dns_process(&settings.run_dir, &settings.cgroup_root),
        overlay: settings.overlay,
        overlay_port: settings.overlay_port,
        reserved_ports: reserved_ports(settings),
        servers: servers(settings),
        ingress_user: corten_ingress::USER_ID,
        manage_firewall: !settings.disable_firewall_rules,
    }
}

fn reserved_ports(settings: &Settings) -> Vec<u16> {
    match settings.server {
        Some(_) => vec![settings.node_port],
        None => vec![settings.node_port, settings.api_port, settings.datastore.peer_port],
    }
}

/// Returns the servers of a node that need not be nodes themselves: a load balancer, etcd, or a member that is joining.
fn servers(settings: &Settings) -> Vec<Server> {
    if let Some(url) = &settings.server {
        return vec![Server { address: url.address(), port: url.port() }];
    }
    let etcd = settings.datastore.datastore_endpoint.iter().map(Endpoint::port);
    etcd.chain([settings.datastore.peer_port]).map(|port| Server { address: None, port }).collect()
}

fn runtime_config(settings: &Settings, clock: &Clock) -> anyhow::Result<RuntimeConfig> {
    let Some(external) = settings.foreign_runtime.clone() else {
        let file = settings.private_registry.clone();
        return Ok(RuntimeConfig::Builtin(Box::new(BuiltinRuntime {
            engine: settings.engine(),
            cri_engine: settings.cri_engine(),
            docker: settings.docker(),
            images_dir: settings.images_dir(),
            load_registries: Arc::new(move || registries::load(file.as_deref())),
        })));
    };
    let cri = corten_cri::Config {
        runtime: external.socket,
        images: external.image_socket,
        owner: settings.owner(),
        log_root: log_root(&settings.agent_dir()),
        cni_socket: settings.cni_socket(),
        program: std::env::current_exe().context("cannot find this program")?,
        log_limits: (settings.logs.size, settings.logs.files),
        clock: clock.clone(),
    };
    Ok(RuntimeConfig::External { cri: Box::new(cri), cgroup_root: settings.cgroup_root.clone() })
}
