//! Installs a release on a firewalled server and follows the README, with default paths. Then adds a worker, and
//! upgrades both.

use std::fs;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use corten_release::{Artifact, Server};

use super::guest::{CONTAINER_URL, Guest, HOST_ADDRESS, SERVER_ADDRESS, WEB_URL, WORKER_ADDRESS};
use super::mirror;
use super::release::{self, Release};
use super::system::System;
use crate::clients;
use crate::run::{self, output, root, step, wait_for};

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
    given.map(release::check).transpose()?;
    system.prepare()?;
    mirror::prepare(system.architecture)?;
    if !system.has_kubectl() {
        clients::stable_kubectl()?;
    }
    release::build(system.architecture, given)?;
    step(format!("installation test on {}", system.name));
    run::run(Command::new("unshare").arg("--net").arg(std::env::current_exe()?).args(["vm", ISOLATED, system.name]))
}

pub(super) fn run_isolated(system: System) -> Result<()> {
    run::run(Command::new("ip").args(["link", "set", "lo", "up"]))?;
    let _mirror = mirror::serve(system.architecture)?;
    let guest = Guest::boot_server(system)?;
    let stages = [
        prepare,
        follow_readme,
        restart_network_manager,
        reload_firewall,
        reinstall,
        add_worker,
        reboot,
        start_slowly,
        remove,
    ];
    stages.iter().try_for_each(|stage| stage(&guest)).inspect_err(|_| {
        let _ =
            guest.run(&format!("set +e; journalctl -n 80 -u 'corten*'; corten status; {KUBECTL} describe pods; true"));
    })?;
    eprintln!("The installation test passed.");
    Ok(())
}

/// Sets up the server, and checks that it has the properties that the test is about.
fn prepare(guest: &Guest) -> Result<()> {
    provide_release(guest, |server| vec![server.deb])?;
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
fn provide_release(guest: &Guest, select: fn(Server) -> Vec<Option<Artifact>>) -> Result<()> {
    Release::First.upload(guest, "target/dist", select)?;
    guest.upload(&release::public_key(), "release.pub")?;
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

fn reinstall(guest: &Guest) -> Result<()> {
    let nginx = guest.run("pgrep -x nginx")?;
    let daemon = guest.run("cat /run/corten/corten.pid")?;
    guest.run("dpkg -i target/dist/corten_*.deb")?;
    ensure!(guest.run("cat /run/corten/corten.pid")? != daemon, "the package did not restart the service");
    guest.run(
        "systemctl stop corten
         nsenter --target $(pgrep -ox nginx) --net --mount getent hosts web
         systemctl start corten",
    )?;
    wait_until_serving(guest, REPAIR_TIMEOUT)?;
    ensure!(guest.run("pgrep -x nginx")? == nginx, "nginx was restarted");
    Ok(())
}

/// Joins a machine over SSH, with sudo. Its pod reaches the server's, and outlasts install.sh and an upgrade.
fn add_worker(server: &Guest) -> Result<()> {
    let worker = server.boot_worker()?;
    provide_release(&worker, |server| vec![Some(server.archive)])?;
    server.run(&format!("ufw allow from {WORKER_ADDRESS}"))?;
    let public_key = server.run("ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519\ncat .ssh/id_ed25519.pub")?;
    worker.run(&format!(
        "useradd --create-home deploy
         echo 'deploy ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/deploy
         echo '{public_key}' | install -D /dev/stdin ~deploy/.ssh/authorized_keys"
    ))?;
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
        server.run(&format!(
            "corten node add deploy@{WORKER_ADDRESS} --ssh-option StrictHostKeyChecking=no -- --node-name worker"
        ))?;
        worker.run("systemctl is-active corten")?;
        server.run(&format!(
            r#"{KUBECTL} run remote --image=nginx --overrides='{{"spec": {{"nodeName": "worker"}}}}'"#
        ))?;
        wait_for_page()?;
        let nginx = worker.run("pgrep -x nginx")?;
        worker.run(&join)?;
        wait_for_page()?;
        ensure!(worker.run("pgrep -x nginx")? == nginx, "nginx was restarted");
        upgrade(server, &worker)?;
        wait_for_page()?;
        let boot = worker.boot_id()?;
        server.run("corten node reboot worker")?;
        ensure!(worker.boot_id()? != boot, "the worker has not rebooted");
        wait_for_page()
    };
    check().inspect_err(|_| drop(worker.run("journalctl -n 80 -u 'corten*'")))?;
    server.run(&format!("{KUBECTL} delete pod remote"))?;
    drop(worker);
    server.run(&format!("{KUBECTL} delete node worker")).map(drop)
}

/// Upgrades a server with the package and a worker with the tarball.
fn upgrade(server: &Guest, worker: &Guest) -> Result<()> {
    Release::Next.upload(server, "next", |server| vec![server.deb, Some(server.archive)])?;
    let run_on_both = |script| [server, worker].iter().map(|guest| guest.run(script)).collect::<Result<Vec<_>>>();
    let expect_binary = |release: Release, script| {
        let expected = release.server(server.system.architecture)?.binary.sha256;
        ensure!(run_on_both(script)?.iter().all(|sum| sum.starts_with(&expected)), "expected {expected}");
        Ok(())
    };
    let (running, installed) = ("sha256sum /proc/$(cat /run/corten/corten.pid)/exe", "sha256sum $(command -v corten)");
    let nginx = run_on_both("pgrep -x nginx")?;
    server.run("corten upgrade next")?;
    expect_binary(Release::Next, running)?;
    expect_binary(Release::First, installed)?;
    server.run("corten upgrade finalize\ndpkg --verify corten\nrm -r next")?;
    expect_binary(Release::Next, installed)?;
    run_on_both("systemctl is-active corten")?;
    ensure!(run_on_both("pgrep -x nginx")? == nginx, "nginx was restarted");
    wait_until_serving(server, REPAIR_TIMEOUT)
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

/// A policy keeps the node from registering. `corten install` and the package say so, and systemd leaves the process alone.
fn start_slowly(guest: &Guest) -> Result<()> {
    guest.upload(&root().join("xtask/vm/no-new-nodes.yaml"), "no-new-nodes.yaml")?;
    let installed = guest.run(&format!(
        "{KUBECTL} apply -f no-new-nodes.yaml
         {KUBECTL} delete node debian
         if corten install 2>&1; then exit 1; fi"
    ))?;
    ensure!(installed.contains("the node did not become Ready"), "`corten install` did not give the cause");
    let upgraded = guest.run("dpkg -i target/dist/corten_*.deb 2>&1")?;
    ensure!(upgraded.contains("the node did not become Ready"), "the package did not give the cause");
    let state = "systemctl show --property=ActiveState,MainPID,NRestarts corten";
    let waiting = guest.run(state)?;
    ensure!(waiting.contains("ActiveState=active") && waiting.contains("NRestarts=0"), "the service does not run");
    guest.run(&format!("{KUBECTL} delete -f no-new-nodes.yaml"))?;
    wait_for("an empty status", START_TIMEOUT, || {
        guest.run("systemctl show --property=StatusText corten | grep -x StatusText=")
    })?;
    guest.run(&format!(
        "{KUBECTL} wait --for=condition=Ready node/debian\n{KUBECTL} rollout status --timeout=180s deployment/web"
    ))?;
    ensure!(guest.run(state)? == waiting, "the service was restarted");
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
         find /run/corten /usr/bin/.corten-upgrade /var/log/pods/* /var/log/containers/* 2>/dev/null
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
