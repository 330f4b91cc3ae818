//! Installs a release on a firewalled server and follows the README, with default paths. Then adds a worker.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use corten_release::{Artifact, CHECKSUMS, MANIFEST, Manifest, SIGNATURE, Server};

use super::guest::{CONTAINER_URL, Guest, HOST_ADDRESS, SERVER_ADDRESS, WEB_URL, WORKER_ADDRESS};
use super::mirror;
use super::system::System;
use crate::architecture::Architecture;
use crate::run::{self, output, root, step, target, wait_for};
use crate::{clients, dist};

/// The argument with which xtask runs itself in a network namespace that has no route out.
pub(super) const ISOLATED: &str = "--isolated";
/// Emulation is about ten times slower than hardware.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(30);
const START_TIMEOUT: Duration = Duration::from_secs(180);
const KUBECTL: &str = "kubectl --kubeconfig /etc/corten/admin.conf";
/// The README's command that installs a release.
const INSTALL: &str = "sh target/dist/install.sh";
const GET_PAGE: &str =
    r#"timeout 10 bash -c 'exec 3<>/dev/tcp/web/8080 && printf "GET / HTTP/1.0\r\n\r\n" >&3 && grep "<title>" <&3'"#;

/// Tests the release in a directory, or else a new build. Either is signed with a new key.
pub(super) fn run(system: System, given: Option<&str>) -> Result<()> {
    if let Some(directory) = given {
        ensure!(Path::new(directory).join(MANIFEST).exists(), "{directory} is not a release: it has no {MANIFEST}");
    }
    system.prepare()?;
    mirror::prepare(system.architecture)?;
    if !system.has_kubectl() {
        clients::stable_kubectl()?;
    }
    let key = release().with_extension("key");
    dist::generate_key(&key)?;
    let program = match given {
        Some(directory) => format!("--merge={directory}"),
        None if system.architecture == Architecture::host()? => "--native".to_owned(),
        None => format!("--target={}", system.architecture),
    };
    dist::run(&[&program, &format!("--key={}", key.display()), &format!("--out={}", release().display())])?;
    step(format!("installation test on {}", system.name));
    run::run(Command::new("unshare").arg("--net").arg(std::env::current_exe()?).args(["vm", ISOLATED, system.name]))
}

fn release() -> PathBuf {
    target().join("vm/release")
}

pub(super) fn run_isolated(system: System) -> Result<()> {
    run::run(Command::new("ip").args(["link", "set", "lo", "up"]))?;
    let _mirror = mirror::serve(system.architecture)?;
    let guest = Guest::boot_server(system)?;
    let stages =
        [prepare, follow_readme, restart_network_manager, reload_firewall, upgrade, add_worker, reboot, remove];
    stages.iter().try_for_each(|stage| stage(&guest)).inspect_err(|_| {
        let _ =
            guest.run(&format!("set +e; journalctl -n 80 -u 'corten*'; corten status; {KUBECTL} describe pods; true"));
    })?;
    eprintln!("The installation test passed.");
    Ok(())
}

/// Sets up the server, and checks that it has the properties that the test is about.
fn prepare(guest: &Guest) -> Result<()> {
    provide_release(guest, |server| server.deb.as_ref())?;
    if !guest.system.has_kubectl() {
        guest.upload(&clients::stable_kubectl()?, "/usr/local/bin/kubectl")?;
    }
    guest.upload(&root().join("xtask/vm/slow-stop.yaml"), "slow-stop.yaml")?;
    let script = "uname -srm
                  ufw allow ssh
                  ufw --force enable
                  iptables -S | grep -x -e '-P FORWARD DROP'
                  iptables -S | grep -x -e '-P INPUT DROP'
                  findmnt -no OPTIONS /run | grep noexec
                  findmnt -no FSTYPE /sys/fs/cgroup | grep -x cgroup2";
    guest.run(script).map(drop)
}

/// Uploads the key and what install.sh needs for one kind of package, and configures the registry mirror.
fn provide_release(guest: &Guest, select: fn(&Server) -> Option<&Artifact>) -> Result<()> {
    let manifest: Manifest = serde_json::from_slice(&fs::read(release().join(MANIFEST))?)?;
    let package = select(manifest.server(&guest.system.architecture.to_string())?).context("no such package")?;
    for name in ["install.sh", CHECKSUMS, SIGNATURE, MANIFEST, &package.name] {
        guest.upload(&release().join(name), &format!("target/dist/{name}"))?;
    }
    guest.upload(&release().with_extension("pub"), "release.pub")?;
    let script = format!(
        "mkdir /etc/corten
         echo 'mirrors: {{docker.io: {{endpoint: [\"http://{HOST_ADDRESS}:{}\"]}}}}' >/etc/corten/registries.yaml",
        mirror::PORT
    );
    guest.run(&script).map(drop)
}

fn follow_readme(guest: &Guest) -> Result<()> {
    let readme = fs::read_to_string(root().join("README.md"))?;
    let installed = guest.run(code_block(&readme, INSTALL)?)?;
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

fn restart_network_manager(guest: &Guest) -> Result<()> {
    let Some(unit) = guest.system.network_manager else { return Ok(()) };
    guest.run(&format!("systemctl is-active {unit}\nsystemctl restart {unit}"))?;
    wait_until_serving(guest, START_TIMEOUT)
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

/// Joins a machine with the tarball. Its pod reaches the server's, and outlasts a second run of the script.
fn add_worker(server: &Guest) -> Result<()> {
    let worker = server.boot_worker()?;
    provide_release(&worker, |server| Some(&server.archive))?;
    server.run(&format!("ufw allow from {WORKER_ADDRESS}"))?;
    let token = server.run("corten token create 2>/dev/null")?;
    let join = format!(
        "echo {} | {INSTALL} target/dist --key release.pub --format tar --join https://{SERVER_ADDRESS}:6443 \
         --token-file - -- --node-name worker",
        token.trim()
    );
    let wait_for_page = || {
        let get = format!("{KUBECTL} exec remote -- {GET_PAGE}");
        wait_for("the page from the worker's pod", START_TIMEOUT, || is_page(server.run(&get)?))
    };
    let check = || {
        worker.run(&format!("{join}\nsystemctl is-active corten"))?;
        server.run(&format!(
            r#"{KUBECTL} run remote --image=nginx --overrides='{{"spec": {{"nodeName": "worker"}}}}'"#
        ))?;
        wait_for_page()?;
        let nginx = worker.run("pgrep -x nginx")?;
        worker.run(&join)?;
        wait_for_page()?;
        ensure!(worker.run("pgrep -x nginx")? == nginx, "nginx was restarted");
        worker.reboot()?;
        wait_for_page()
    };
    check().inspect_err(|_| drop(worker.run("journalctl -n 80 -u 'corten*'")))?;
    server.run(&format!("{KUBECTL} delete pod remote"))?;
    drop(worker);
    server.run(&format!("{KUBECTL} delete node worker")).map(drop)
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
    for url in [WEB_URL, CONTAINER_URL] {
        wait_for(url, timeout, || is_page(output(mirror::curl(url).args(["--max-time", "3"]))?))?;
    }
    eprintln!("Got both pages from outside the node.");
    let from_pod = format!("{KUBECTL} exec slow-stop -- {GET_PAGE}");
    wait_for("the page from a pod", timeout, || is_page(guest.run(&from_pod)?))
}

fn is_page(text: String) -> Result<()> {
    text.contains("Welcome to nginx!").then_some(()).context(text)
}

/// The README's shell block that starts with this text.
fn code_block<'a>(readme: &'a str, start: &str) -> Result<&'a str> {
    let mut blocks = readme.split("```").filter_map(|block| block.strip_prefix("sh\n"));
    blocks
        .find(|block| block.starts_with(start))
        .with_context(|| format!("no block in the README starts with {start:?}"))
}
