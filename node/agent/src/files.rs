//! Generated pod files: `/etc/hosts`, `/etc/hostname`, `/etc/resolv.conf` and the termination log.
//!
//! Source: pkg/kubelet/kubelet_pods.go and pkg/kubelet/network/dns of Kubernetes v1.36.

use std::fs;
use std::io::{self, Write};
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

use corten_api::api::core::v1::{HostAlias, Pod, PodDNSConfig};
use corten_api::networks::{self, RESOLVER_ADDRESS};
use corten_api::pod_options::PodOptions;
use corten_api::well_known::OWN_NAMES_ANNOTATION;
use corten_base::ResolvConf;

use crate::node_info::NodeInfo;

/// Linux allows host names of 64 characters; a DNS label has at most 63.
const LABEL_MAX: usize = 63;
const FQDN_MAX: usize = 64;
const NAMESERVERS_MAX: usize = 3;
const SEARCHES_MAX: usize = 32;
/// A longer search domain crashes some C libraries on the first lookup.
const SEARCH_MAX: usize = 253;
const SEARCH_LIST_CHARS_MAX: usize = 2048;

/// A pod's host name and domain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HostName {
    /// The host name inside the pod.
    pub(crate) hostname: String,
    /// First label of the FQDN.
    short: String,
    /// The rest of the FQDN; empty without a subdomain.
    domain: String,
}

/// Returns the host name and domain of a pod.
pub(crate) fn host_name(pod: &Pod, node: &NodeInfo) -> Result<HostName, String> {
    let spec = pod.spec.clone().unwrap_or_default();
    let options = PodOptions::of(pod);
    if options.host_uts == Some(true) {
        return Ok(HostName { short: node.hostname.clone(), hostname: node.hostname.clone(), domain: String::new() });
    }
    if options.hostname.is_some() || options.domain_name.is_some() {
        let hostname = options.hostname.unwrap_or_else(|| truncated(pod.metadata.name.as_deref().unwrap_or_default()));
        let full = [Some(&hostname), options.domain_name.as_ref()]
            .into_iter()
            .flatten()
            .cloned()
            .collect::<Vec<_>>()
            .join(".");
        let (short, domain) = full.split_once('.').unwrap_or((&full, ""));
        return Ok(HostName { hostname, short: short.to_owned(), domain: domain.to_owned() });
    }
    if let Some(name) = spec.hostname_override.filter(|name| !name.is_empty()) {
        return Ok(HostName { short: name.clone(), hostname: name, domain: String::new() });
    }
    let given = spec.hostname.filter(|name| !name.is_empty());
    let short = given.unwrap_or_else(|| truncated(pod.metadata.name.as_deref().unwrap_or_default()));
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let domain = spec.subdomain.filter(|subdomain| !subdomain.is_empty());
    let domain =
        domain.map(|subdomain| format!("{subdomain}.{namespace}.svc.{}", node.cluster_domain)).unwrap_or_default();
    let hostname = if spec.host_network == Some(true) {
        node.hostname.clone()
    } else if spec.set_hostname_as_fqdn == Some(true) && !domain.is_empty() {
        let full = format!("{short}.{domain}");
        if full.len() > FQDN_MAX {
            return Err(format!(
                "failed to construct FQDN from pod hostname and cluster domain, FQDN {full} is too long ({FQDN_MAX} characters is the max, {} characters requested)",
                full.len()
            ));
        }
        full
    } else {
        short.clone()
    };
    Ok(HostName { hostname, short, domain })
}

/// Truncates a pod name to a valid host name, which must end in a letter or digit.
fn truncated(name: &str) -> String {
    name.get(..LABEL_MAX).unwrap_or(name).trim_end_matches(['-', '.']).to_owned()
}

/// `/etc/hosts` of a pod.
pub(crate) fn hosts(pod: &Pod, name: &HostName, ips: &[IpAddr], node_hosts: &str) -> String {
    let host_network = pod.spec.as_ref().and_then(|spec| spec.host_network) == Some(true);
    let mut text = if host_network {
        let end = if node_hosts.is_empty() || node_hosts.ends_with('\n') { "" } else { "\n" };
        format!("# Kubernetes-managed hosts file (host network).\n{node_hosts}{end}")
    } else {
        let mut text = String::from(
            "# Kubernetes-managed hosts file.\n127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n\
             fe00::0\tip6-localnet\nfe00::0\tip6-mcastprefix\nfe00::1\tip6-allnodes\nfe00::2\tip6-allrouters\n",
        );
        for ip in ips {
            let HostName { short, domain, .. } = name;
            let names = if domain.is_empty() { short.clone() } else { format!("{short}.{domain}\t{short}") };
            text += &format!("{ip}\t{}\n", [vec![names.as_str()], own_names(pod)].concat().join("\t"));
        }
        text
    };
    let aliases = pod.spec.as_ref().and_then(|spec| spec.host_aliases.as_deref()).unwrap_or_default();
    if !aliases.is_empty() {
        text += "\n# Entries added by HostAliases.\n";
    }
    for HostAlias { ip, hostnames } in aliases {
        text += &format!("{ip}\t{}\n", hostnames.as_deref().unwrap_or_default().join("\t"));
    }
    text
}

/// Returns the valid names in a pod's annotation.
fn own_names(pod: &Pod) -> Vec<&str> {
    let list = pod.metadata.annotations.as_ref().and_then(|all| all.get(OWN_NAMES_ANNOTATION));
    list.into_iter().flat_map(|list| list.split(',')).filter(|name| networks::is_name(name)).collect()
}

/// Replaces the servers that only the host can reach (loopback, IPv6, or the implied localhost) with the cluster's
/// DNS, which forwards to them.
fn for_pod_network(mut resolver: ResolvConf, cluster_dns: &[IpAddr]) -> ResolvConf {
    let Some(forwarder) = cluster_dns.first().map(ToString::to_string) else { return resolver };
    for server in &mut resolver.nameservers {
        if !server.parse::<Ipv4Addr>().is_ok_and(|address| !address.is_loopback() && !address.is_unspecified()) {
            server.clone_from(&forwarder);
        }
    }
    if resolver.nameservers.is_empty() {
        resolver.nameservers.push(forwarder);
    }
    resolver
}

fn add_dns_config(resolver: &mut ResolvConf, config: &PodDNSConfig) {
    resolver.nameservers.extend(config.nameservers.iter().flatten().cloned());
    resolver.searches.extend(config.searches.iter().flatten().cloned());
    for option in config.options.iter().flatten() {
        let name = option.name.as_deref().unwrap_or_default();
        let text = match option.value.as_deref().filter(|value| !value.is_empty()) {
            Some(value) => format!("{name}:{value}"),
            None => name.to_owned(),
        };
        let same = |existing: &String| existing.split_once(':').map_or(existing.as_str(), |(name, _)| name) == name;
        match resolver.options.iter_mut().find(|existing| same(existing)) {
            Some(existing) => *existing = text,
            None => resolver.options.push(text),
        }
    }
}

/// Drops entries beyond the resolver limits and returns warnings about them.
fn apply_limits(resolver: &mut ResolvConf) -> Vec<String> {
    dedup(&mut resolver.nameservers);
    dedup(&mut resolver.searches);
    let (servers, searches) = (resolver.nameservers.len(), resolver.searches.len());
    resolver.nameservers.truncate(NAMESERVERS_MAX);
    resolver.searches.truncate(SEARCHES_MAX);
    resolver.searches.retain(|search| search.len() <= SEARCH_MAX);
    while resolver.searches.join(" ").len() > SEARCH_LIST_CHARS_MAX {
        resolver.searches.pop();
    }
    let mut warnings = Vec::new();
    if resolver.nameservers.len() < servers {
        warnings.push(format!(
            "Nameserver limits were exceeded, some nameservers have been omitted, the applied nameserver line is: {}",
            resolver.nameservers.join(" ")
        ));
    }
    if resolver.searches.len() < searches {
        warnings.push(format!(
            "Search Line limits were exceeded, some search paths have been omitted, the applied search line is: {}",
            resolver.searches.join(" ")
        ));
    }
    warnings
}

fn dedup(list: &mut Vec<String>) {
    let mut seen = std::collections::HashSet::new();
    list.retain(|item| seen.insert(item.clone()));
}

/// Returns a pod's `/etc/resolv.conf` and any warnings. `host` is the content of the node's file.
fn resolv_conf(pod: &Pod, node: &NodeInfo, host: &str) -> (String, Vec<String>) {
    let spec = pod.spec.clone().unwrap_or_default();
    let mut host = ResolvConf::parse(host);
    for domain in &mut host.searches {
        domain.truncate(domain.trim_end_matches('.').len());
    }
    let host_network = spec.host_network == Some(true);
    let options = PodOptions::of(pod);
    let mut resolver = match spec.dns_policy.as_deref().unwrap_or("ClusterFirst") {
        _ if options.resolver.is_some() || !options.network_of.is_empty() => embedded(host, spec.dns_config.as_ref()),
        "None" => ResolvConf::default(),
        "ClusterFirst" if !host_network && !node.cluster_dns.is_empty() => cluster_first(pod, node, host),
        "ClusterFirstWithHostNet" if !node.cluster_dns.is_empty() => cluster_first(pod, node, host),
        _ if host_network => host,
        _ => for_pod_network(host, &node.cluster_dns),
    };
    if let Some(config) = &spec.dns_config {
        add_dns_config(&mut resolver, config);
    }
    let warnings = apply_limits(&mut resolver);
    (resolver.to_pod_file(), warnings)
}

/// Returns the configuration of a Docker container, whose own search domains and options replace the host's.
fn embedded(mut host: ResolvConf, own: Option<&PodDNSConfig>) -> ResolvConf {
    if own.is_some_and(|dns| dns.searches.iter().flatten().next().is_some()) {
        host.searches.clear();
    }
    if own.is_some_and(|dns| dns.options.iter().flatten().next().is_some()) {
        host.options.clear();
    }
    if !host.options.iter().any(|option| option.starts_with("ndots:")) {
        host.options.push("ndots:0".to_owned());
    }
    ResolvConf { nameservers: vec![RESOLVER_ADDRESS.to_string()], ..host }
}

fn cluster_first(pod: &Pod, node: &NodeInfo, host: ResolvConf) -> ResolvConf {
    let (namespace, domain) = (pod.metadata.namespace.as_deref().unwrap_or_default(), &node.cluster_domain);
    let mut searches = vec![format!("{namespace}.svc.{domain}"), format!("svc.{domain}"), domain.clone()];
    searches.extend(host.searches);
    ResolvConf {
        nameservers: node.cluster_dns.iter().map(ToString::to_string).collect(),
        searches,
        options: vec!["ndots:5".to_owned()],
    }
}

/// The generated files of a pod, in its directory.
pub(crate) struct PodFiles;

impl PodFiles {
    /// Mounted on `/etc/hosts`.
    pub(crate) const HOSTS: &str = "etc-hosts";
    /// Mounted on `/etc/hostname`.
    pub(crate) const HOSTNAME: &str = "hostname";
    /// Mounted on `/etc/resolv.conf`.
    pub(crate) const RESOLV_CONF: &str = "resolv.conf";

    /// Writes the files that changed. Returns DNS configuration warnings.
    pub(crate) fn write(dir: &Path, pod: &Pod, ips: &[IpAddr], node: &NodeInfo) -> Result<Vec<String>, String> {
        let name = host_name(pod, node)?;
        let host_network = pod.spec.as_ref().and_then(|spec| spec.host_network) == Some(true);
        let node_hosts =
            if host_network { fs::read_to_string("/etc/hosts").unwrap_or_default() } else { String::new() };
        let host = fs::read(&node.resolv_conf).unwrap_or_default();
        let (resolv_conf, warnings) = resolv_conf(pod, node, &String::from_utf8_lossy(&host));
        for (file, text) in [
            (Self::HOSTS, hosts(pod, &name, ips, &node_hosts)),
            (Self::HOSTNAME, format!("{}\n", name.hostname)),
            (Self::RESOLV_CONF, resolv_conf),
        ] {
            let path = dir.join(file);
            write_in_place(&path, &text).map_err(|error| format!("cannot write {}: {error}", path.display()))?;
        }
        Ok(warnings)
    }
}

/// Keeps the inode, because running containers have the file bind-mounted.
fn write_in_place(path: &Path, text: &str) -> io::Result<()> {
    if fs::read(path).is_ok_and(|old| old == text.as_bytes()) {
        return Ok(());
    }
    let mut file = fs::OpenOptions::new().write(true).create(true).truncate(true).open(path)?;
    file.set_permissions(fs::Permissions::from_mode(0o644))?;
    file.write_all(text.as_bytes())
}

/// Returns the path of a container's termination message file.
pub(crate) fn termination_log(pod_dir: &Path, container: &str, attempt: u32) -> PathBuf {
    pod_dir.join("containers").join(container).join(format!("{attempt}.termination-log"))
}

/// Creates an empty, world-writable termination message file.
pub(crate) fn create_termination_log(path: &Path) -> io::Result<()> {
    if let Some(parent) = path.parent() {
        fs::DirBuilder::new().recursive(true).mode(0o750).create(parent)?;
    }
    let file = fs::OpenOptions::new().write(true).create(true).truncate(true).open(path)?;
    file.set_permissions(fs::Permissions::from_mode(0o666))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;
    use expect_test::{Expect, expect};
    use serde_json::{Value, json};

    fn pod(spec: &Value) -> Pod {
        testing::pod(json!({"metadata": {"name": "web-1", "namespace": "demo"}, "spec": spec}))
    }

    #[test]
    fn hosts_files() {
        let check = |mut spec: Value, expect: &Expect| {
            spec["containers"] = json!([]);
            let pod = pod(&spec);
            let name = host_name(&pod, &NodeInfo::example()).expect("a name");
            let ips = ["10.42.0.5".parse().expect("an address")];
            expect.assert_eq(&hosts(&pod, &name, &ips, "127.0.0.1 localhost"));
        };
        let alias = json!([{"ip": "10.1.2.3", "hostnames": ["a", "b.c"]}]);
        check(
            json!({"subdomain": "db", "hostAliases": alias.clone()}),
            &expect![[r"
            # Kubernetes-managed hosts file.
            127.0.0.1	localhost
            ::1	localhost ip6-localhost ip6-loopback
            fe00::0	ip6-localnet
            fe00::0	ip6-mcastprefix
            fe00::1	ip6-allnodes
            fe00::2	ip6-allrouters
            10.42.0.5	web-1.db.demo.svc.cluster.local	web-1

            # Entries added by HostAliases.
            10.1.2.3	a	b.c
        "]],
        );
        check(
            json!({"hostNetwork": true, "hostAliases": alias}),
            &expect![[r"
            # Kubernetes-managed hosts file (host network).
            127.0.0.1 localhost

            # Entries added by HostAliases.
            10.1.2.3	a	b.c
        "]],
        );
    }

    #[test]
    fn host_names() {
        let check = |mut spec: Value, expected: Result<&str, &str>| {
            spec["containers"] = json!([]);
            let name = host_name(&pod(&spec), &NodeInfo::example()).map(|name| name.hostname);
            assert_eq!(name.as_deref().map_err(|error| error.get(..24).unwrap_or(error)), expected, "{spec}");
        };
        check(json!({}), Ok("web-1"));
        check(json!({"hostname": "db-0", "subdomain": "db"}), Ok("db-0"));
        check(
            json!({"hostname": "db-0", "subdomain": "db", "setHostnameAsFQDN": true}),
            Ok("db-0.db.demo.svc.cluster.local"),
        );
        check(json!({"subdomain": "d".repeat(60), "setHostnameAsFQDN": true}), Err("failed to construct FQDN"));
        check(json!({"hostNetwork": true}), Ok("n1"));
        check(json!({"hostnameOverride": "own.name"}), Ok("own.name"));
        assert_eq!(truncated(&format!("{}-{}", "a".repeat(62), "b")), "a".repeat(62));
    }

    #[test]
    fn resolver_configurations() {
        const HOST_CONF: &str = "# by hand\nnameserver 192.0.2.53\nsearch corp.example. .\noptions rotate\n";
        let check = |mut spec: Value, expect: &Expect| {
            spec["containers"] = json!([]);
            expect.assert_eq(&resolv_conf(&pod(&spec), &NodeInfo::example(), HOST_CONF).0);
        };
        check(
            json!({}),
            &expect![[r"
            search demo.svc.cluster.local svc.cluster.local cluster.local corp.example
            nameserver 10.43.0.10
            options ndots:5
        "]],
        );
        check(
            json!({"hostNetwork": true}),
            &expect![[r"
            search corp.example
            nameserver 192.0.2.53
            options rotate
        "]],
        );
        let config = json!({"nameservers": ["10.0.0.1", "10.43.0.10"], "searches": ["more.example"],
            "options": [{"name": "ndots", "value": "2"}, {"name": "edns0"}]});
        check(
            json!({"dnsPolicy": "ClusterFirstWithHostNet", "hostNetwork": true, "dnsConfig": config.clone()}),
            &expect![[r"
            search demo.svc.cluster.local svc.cluster.local cluster.local corp.example more.example
            nameserver 10.43.0.10
            nameserver 10.0.0.1
            options ndots:2 edns0
        "]],
        );
        check(
            json!({"dnsPolicy": "Default"}),
            &expect![[r"
            search corp.example
            nameserver 192.0.2.53
            options rotate
        "]],
        );
        check(
            json!({"dnsPolicy": "None", "dnsConfig": config}),
            &expect![[r"
            search more.example
            nameserver 10.0.0.1
            nameserver 10.43.0.10
            options ndots:2 edns0
        "]],
        );
    }

    #[test]
    fn host_configurations_are_adapted_to_the_pod_network() {
        let default = pod(&json!({"containers": [], "dnsPolicy": "Default"}));
        for (host, expected) in [
            ("", "nameserver 10.43.0.10\n"),
            ("nameserver 127.0.0.53\noptions edns0 # why\nsearch .", "nameserver 10.43.0.10\noptions edns0\n"),
            ("nameserver fe80::1%eth0\nnameserver 2001:db8::1\nnameserver 0.0.0.0", "nameserver 10.43.0.10\n"),
            ("nameserver 192.0.2.1;x\nnameserver ::1", "nameserver 192.0.2.1\nnameserver 10.43.0.10\n"),
            ("search a b\ndomain lan. x\r\nnameserver 192.0.2.1", "search lan\nnameserver 192.0.2.1\n"),
            ("domain lan\nsearch a . b # c\nnameserver 192.0.2.1", "search a b\nnameserver 192.0.2.1\n"),
        ] {
            assert_eq!(resolv_conf(&default, &NodeInfo::example(), host), (expected.to_owned(), Vec::new()), "{host}");
        }
        let on_host = pod(&json!({"containers": [], "hostNetwork": true}));
        assert_eq!(resolv_conf(&on_host, &NodeInfo::example(), "nameserver 127.0.0.53").0, "nameserver 127.0.0.53\n");
    }

    #[test]
    fn entries_beyond_resolver_limits_are_dropped_with_warnings() {
        let mut searches: Vec<String> = (1..=8).map(|number| format!("{number}{}", "a".repeat(252))).collect();
        let kept = searches.join(" ");
        searches.insert(1, "b".repeat(254));
        searches.push("c".repeat(17));
        let config = json!({"nameservers": ["10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.4"], "searches": searches});
        let pod = pod(&json!({"containers": [], "dnsPolicy": "None", "dnsConfig": config}));
        let (text, warnings) = resolv_conf(&pod, &NodeInfo::example(), "");
        let servers = "nameserver 10.0.0.1\nnameserver 10.0.0.2\nnameserver 10.0.0.3\n";
        assert_eq!(text, format!("search {kept}\n{servers}"));
        let [servers, searches] = &warnings[..] else { panic!("{warnings:?}") };
        assert!(servers.ends_with("the applied nameserver line is: 10.0.0.1 10.0.0.2 10.0.0.3"), "{servers}");
        assert!(searches.ends_with(&format!("the applied search line is: {kept}")), "{searches}");
    }
}
