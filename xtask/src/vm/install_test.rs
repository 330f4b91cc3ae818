//! Installs the Debian package on a firewalled server and follows the README, with default paths.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::guest::{CONTAINER_URL, Guest, HOST_ADDRESS, WEB_URL};
use super::mirror;
use crate::run::{self, output, root, step, wait_for};
use crate::{clients, dist};

/// The argument with which xtask runs itself in a network namespace that has no route out.
pub(super) const ISOLATED: &str = "--isolated";
/// Emulation is about ten times slower than hardware.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(30);
const START_TIMEOUT: Duration = Duration::from_secs(180);
const KUBECTL: &str = "kubectl --kubeconfig /etc/corten/admin.conf";

pub(super) fn run() -> Result<()> {
    mirror::prepare()?;
    clients::stable_kubectl()?;
    let package = dist::build()?;
    step("installation test in the virtual machine");
    run::run(Command::new("unshare").arg("--net").arg(std::env::current_exe()?).args(["vm", ISOLATED]).arg(package))
}

pub(super) fn run_isolated(package: &Path) -> Result<()> {
    run::run(Command::new("ip").args(["link", "set", "lo", "up"]))?;
    let _mirror = mirror::serve()?;
    let guest = Guest::boot()?;
    let stages = [follow_readme, reload_firewall, upgrade, reboot, remove];
    prepare(&guest, package).and_then(|()| stages.iter().try_for_each(|stage| stage(&guest))).inspect_err(|_| {
        let _ =
            guest.run(&format!("set +e; journalctl -n 80 -u 'corten*'; corten status; {KUBECTL} describe pods; true"));
    })?;
    eprintln!("The installation test passed.");
    Ok(())
}

/// Sets up the server, and checks that it has the properties that the test is about.
fn prepare(guest: &Guest, package: &Path) -> Result<()> {
    guest.upload(package, &format!("target/dist/{}", package.file_name().unwrap_or_default().display()))?;
    guest.upload(&clients::stable_kubectl()?, "/usr/local/bin/kubectl")?;
    guest.upload(&root().join("xtask/vm/slow-stop.yaml"), "slow-stop.yaml")?;
    let script = format!(
        "ufw allow ssh
         ufw --force enable
         iptables -S | grep -x -e '-P FORWARD DROP'
         iptables -S | grep -x -e '-P INPUT DROP'
         findmnt -no OPTIONS /run | grep noexec
         findmnt -no FSTYPE /sys/fs/cgroup | grep -x cgroup2
         mkdir /etc/corten
         echo 'mirrors: {{docker.io: {{endpoint: [\"http://{HOST_ADDRESS}:{}\"]}}}}' >/etc/corten/registries.yaml",
        mirror::PORT
    );
    guest.run(&script).map(drop)
}

fn follow_readme(guest: &Guest) -> Result<()> {
    let readme = fs::read_to_string(root().join("README.md"))?;
    let installed = guest.run(code_block(&readme, "apt install")?)?;
    ensure!(installed.contains("The cluster is ready"), "`corten install` reported problems");
    ensure!(
        guest.run(code_block(&readme, "export KUBECONFIG")?)?.contains("Welcome to nginx!"),
        "no page on localhost"
    );
    guest.run(&format!(
        "{KUBECTL} apply -f slow-stop.yaml\n{KUBECTL} wait --for=condition=Ready --timeout=120s pod/slow-stop"
    ))?;
    guest.run(
        "mkdir site
         printf 'FROM nginx\\nRUN date > /built\\n' > site/Dockerfile
         corten build -t site site
         corten run -d --restart always -p 8081:80 site",
    )?;
    wait_until_serving(guest, REPAIR_TIMEOUT)?;
    guest.run("corten doctor | grep 'no problems found'\ngrep 'GET / ' /var/log/containers/web-*.log").map(drop)
}

fn reload_firewall(guest: &Guest) -> Result<()> {
    // nftables.service flushes every table, including ufw's.
    for reload in ["ufw reload", "systemctl restart nftables", "ufw disable; ufw --force enable"] {
        guest.run(reload)?;
        wait_until_serving(guest, REPAIR_TIMEOUT)?;
    }
    Ok(())
}

fn upgrade(guest: &Guest) -> Result<()> {
    let nginx = guest.run("pgrep -x nginx")?;
    let daemon = guest.run("cat /run/corten/corten.pid")?;
    guest.run("dpkg -i target/dist/corten_*.deb")?;
    ensure!(guest.run("cat /run/corten/corten.pid")? != daemon, "the upgrade did not restart the service");
    guest.run(
        "systemctl stop corten
         nsenter --target $(pgrep -ox nginx) --net --mount getent hosts web
         systemctl start corten",
    )?;
    wait_until_serving(guest, REPAIR_TIMEOUT)?;
    ensure!(guest.run("pgrep -x nginx")? == nginx, "nginx was restarted");
    Ok(())
}

fn reboot(guest: &Guest) -> Result<()> {
    guest.run("echo renamed >/etc/hostname")?;
    guest.reboot()?;
    wait_until_serving(guest, START_TIMEOUT)?;
    guest.run("ufw status | grep 'Status: active'\niptables -S | grep -x -e '-P FORWARD DROP'")?;
    ensure!(guest.run("cat /srv/stop")? == "prestop\nquit\nflushed\n", "the pod was not stopped gracefully");
    guest.run("journalctl -b -1 -u corten-shutdown | grep 'Deactivated successfully'")?;
    ensure!(guest.run(&format!("{KUBECTL} get nodes -o name"))? == "node/debian\n", "the node changed its name");
    Ok(())
}

fn remove(guest: &Guest) -> Result<()> {
    // A reset keeps the snapshots. A slow run also has a scheduled one by now.
    guest.run(
        "mkdir -p /var/lib/corten/snapshots
         corten snapshot save /var/lib/corten/snapshots/last.snapshot
         corten uninstall
         test -d /var/lib/corten/store
         corten reset --yes
         dpkg --purge corten
         test -s /var/lib/corten/snapshots/last.snapshot
         rm /var/lib/corten/snapshots/*.snapshot
         rmdir /var/lib/corten/snapshots /var/lib/corten",
    )?;
    let left = guest.run(
        "set +e
         { nft list ruleset; iptables -S; ip link; mount; ps -eo comm; systemctl list-units; } | grep -E 'corten|nginx'
         find /run/corten /var/log/pods/* /var/log/containers/* 2>/dev/null
         find /etc/systemd /sys/fs/cgroup -name 'corten*'",
    )?;
    ensure!(left.is_empty(), "the removal is incomplete");
    Ok(())
}

/// Gets the pages of the Service and the Docker container from outside the node, and the Service's from a pod by name.
fn wait_until_serving(guest: &Guest, timeout: Duration) -> Result<()> {
    let is_page = |text: String| text.contains("Welcome to nginx!").then_some(()).context(text);
    for url in [WEB_URL, CONTAINER_URL] {
        wait_for(url, timeout, || is_page(output(mirror::curl(url).args(["--max-time", "3"]))?))?;
    }
    eprintln!("Got both pages from outside the node.");
    let get = r#"exec 3<>/dev/tcp/web/8080 && printf "GET / HTTP/1.0\r\n\r\n" >&3 && grep "<title>" <&3"#;
    let from_pod = format!("{KUBECTL} exec slow-stop -- timeout 10 bash -c '{get}'");
    wait_for("the page from a pod", timeout, || is_page(guest.run(&from_pod)?))
}

/// The README's shell block that starts with this text.
fn code_block<'a>(readme: &'a str, start: &str) -> Result<&'a str> {
    let mut blocks = readme.split("```").filter_map(|block| block.strip_prefix("sh\n"));
    blocks
        .find(|block| block.starts_with(start))
        .with_context(|| format!("no block in the README starts with {start:?}"))
}
