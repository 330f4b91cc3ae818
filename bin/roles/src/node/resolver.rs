//! Name resolution for pods: the DNS server process, and the host's resolver configuration.

use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use corten_base::{ResolvConf, THIS_BINARY, Tasks, blocking};
use corten_config::Configuration;
use corten_network::{DNS_PROGRAM, Network, Processes};
use corten_runtime::Executable;
use tokio::sync::watch;

/// The host's resolver configuration.
pub(super) const HOST_RESOLV_CONF: &str = "/etc/resolv.conf";
/// The upstream name servers of systemd-resolved.
const SYSTEMD_RESOLV_CONF: &str = "/run/systemd/resolve/resolv.conf";
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(4);

/// Configures the DNS server and userspace WireGuard to run from the current executable, even if an upgrade has replaced the file.
pub(super) fn network_processes(run_dir: &Path, cgroup_root: &Path) -> Processes {
    let root = cgroup_root.to_owned();
    Processes {
        program: PathBuf::from(THIS_BINARY),
        run_dir: run_dir.to_owned(),
        move_to_cgroup: Arc::new(move |pid| corten_runtime::move_to_auxiliary_cgroup(&root, pid)),
    }
}

/// Gives the DNS server the rules of the options, now and whenever they change.
pub(super) fn follow_rules(mut config: watch::Receiver<Arc<Configuration>>, network: Arc<Network>, tasks: &Tasks) {
    network.set_dns_rules(config.borrow_and_update().options.dns_rules());
    tasks.spawn_until_stopped("dns-rules", async move {
        while config.changed().await.is_ok() {
            network.set_dns_rules(config.borrow_and_update().options.dns_rules());
        }
    });
}

/// Moves the DNS server to an in-memory copy of this binary. Otherwise `cp` onto the binary of a stopped corten would
/// fail with "Text file busy". The next start frees the copy.
pub(crate) async fn release_binary(network: &Network) -> anyhow::Result<()> {
    let copy = blocking(|| Executable::new(DNS_PROGRAM.name, fs::File::open(THIS_BINARY)?)).await??;
    let program = copy.path();
    Ok(tokio::time::timeout(HANDOVER_TIMEOUT, network.run_dns_from(program)).await??)
}

/// Returns the resolv.conf for pods created through the CRI socket without a DNS configuration.
pub(crate) fn pod_resolv_conf() -> PathBuf {
    choose(Path::new(HOST_RESOLV_CONF), Path::new(SYSTEMD_RESOLV_CONF))
}

/// Returns `host`, unless pods cannot reach its name servers and `upstream` exists.
fn choose(host: &Path, upstream: &Path) -> PathBuf {
    let is_stub = fs::read_to_string(host).is_ok_and(|text| has_only_loopback_servers(&text));
    if is_stub && upstream.exists() { upstream.to_owned() } else { host.to_owned() }
}

/// Whether all name servers have loopback addresses, which a pod cannot reach.
fn has_only_loopback_servers(text: &str) -> bool {
    ResolvConf::parse(text)
        .nameservers
        .iter()
        .all(|server| server.parse::<IpAddr>().is_ok_and(|address| address.is_loopback()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pods_do_not_get_a_name_server_that_only_the_node_reaches() {
        let dir = tempfile::tempdir().expect("a directory");
        let [host, upstream] = ["own", "behind"].map(|name| dir.path().join(name));
        let stub = "# by systemd-resolved\nnameserver 127.0.0.53\noptions edns0\n";
        fs::write(&host, stub).expect("written");
        assert_eq!(choose(&host, &upstream), host, "there is no upstream file");
        fs::write(&upstream, "nameserver 192.0.2.1\n").expect("written");
        for (text, chosen) in [
            (stub, &upstream),
            ("nameserver ::1\nnameserver 127.0.0.1\n", &upstream),
            ("nameserver 127.0.0.1\nnameserver 192.0.2.2\n", &host),
            ("nameserver fe80::1%eth0\n", &host),
        ] {
            fs::write(&host, text).expect("written");
            assert_eq!(choose(&host, &upstream), *chosen, "{text}");
        }
    }
}
