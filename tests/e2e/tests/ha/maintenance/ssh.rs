//! `corten node add`, with OpenSSH's server.

use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};
use corten_e2e::blank_machine;
use corten_e2e::cluster::{TIMEOUT, kubectl};
use corten_e2e::publisher::{Publisher, VERSION, trusted_key};
use corten_e2e::servers::members;
use corten_testkit::{Background, Lan, Program, Sandbox, eventually};

use super::{ensure_runs, mentions, upgrade, upgrade_to};
use crate::objects::corten;

const SERVE: &str = r#"
    mkdir -p /var/empty
    echo sshd:x:990:65534::/var/empty:/bin/false >>/etc/passwd
    ssh-keygen -q -t ed25519 -N '' -f key
    exec "$0" -D -e -f /dev/null -h "$PWD/key" -o "AuthorizedKeysFile=$PWD/key.pub" -o StrictModes=no -o PidFile=none
"#;

fn serve_ssh(host: &Sandbox, sshd: &Path) -> Result<Background> {
    let log = host.dir().join("sshd.log");
    let server = host.in_background(&blank_machine::run(host, SERVE).args([sshd]), &log)?;
    eventually("sshd listens", TIMEOUT, || mentions(&fs::read_to_string(&log)?, &["Server listening"]))?;
    Ok(server)
}

/// `options` are those of `node add`, and `join` those for the machine.
fn add(lan: &Lan, host: &Sandbox, options: &[&str], join: &[&str]) -> Program {
    let text = |name: &str| host.dir().join(name).display().to_string();
    let ssh = [&format!("IdentityFile={}", text("key")), "StrictHostKeyChecking=no", "UserKnownHostsFile=/dev/null"];
    (corten(lan.server(), &format!("node add root@{}", host.address())))
        .args(ssh.map(|option| format!("--ssh-option={option}")))
        .args(options)
        .args(["--"])
        .args(blank_machine::node_options(host))
        .args(join)
        .timeout(5 * TIMEOUT)
}

fn on_machines(test: impl FnOnce(&Lan, &Sandbox, &Publisher) -> Result<()>) {
    let Some((sshd, mut lan)) = Sandbox::tool("CORTEN_SSHD").zip(Lan::new(2)) else { return };
    let run = || {
        let publisher = Publisher::new(&lan.outside.dir().join("releases"))?;
        publisher.install(&mut lan.hosts[0])?;
        lan.server()
            .up()
            .args(["--detach", "--release-key"])
            .args([trusted_key(lan.server())])
            .timeout(3 * TIMEOUT)
            .run()?;
        let _sshd = serve_ssh(&lan.hosts[1], &sshd)?;
        test(&lan, &lan.hosts[1], &publisher)?;
        ensure!(lan.server().token(["list", "-o", "json"]).run()?.trim() == "[]");
        ensure!(fs::read_dir(lan.hosts[1].dir().join("layers/var/tmp"))?.next().is_none());
        Ok(())
    };
    run().unwrap_or_else(|error: anyhow::Error| panic!("{error:?}"));
}

mod smoke {
    use super::*;

    #[test]
    fn a_worker_gets_a_copy_of_the_program() {
        on_machines(|lan, host, _| {
            mentions(&add(lan, host, &["-oPort=23"], &[]).fail()?, &["Connection refused", "ssh failed"])?;
            mentions(&add(lan, host, &[], &["--reboot-command", "echo 'a  b'"]).run()?, &["The worker", "node-2"])?;
            kubectl(lan.server(), &["wait", "--for=condition=Ready", "node/node-2"])?;
            mentions(&corten(host, "config get reboot-command").run()?, &["echo 'a  b'"])
        });
    }
}

#[test]
fn a_server_gets_a_verified_package_and_an_upgrade_keeps_dpkg_informed() {
    on_machines(|lan, host, publisher| {
        let stranger = Publisher::new(&lan.outside.dir().join("stranger"))?;
        let release = publisher.publish_package("first", lan.outside.program())?;
        let add = |publisher: &Publisher, join: &[&str]| {
            let key = publisher.key();
            add(lan, host, &["--server", "--release", release.to_str().unwrap(), "--key", key.to_str().unwrap()], join)
        };
        mentions(&add(&stranger, &[]).fail()?, &["matches no trusted key"])?;
        mentions(&add(publisher, &["--node-ip", "192.0.2.99"]).fail()?, &["192.0.2.99", "was not added"])?;
        let installed = host.dir().join("layers/usr/bin/corten");
        ensure!(!installed.is_file());
        add(publisher, &["--kubeconfig", host.kubeconfig().to_str().unwrap()]).run()?;
        assert_eq!(members(lan.server())?.len(), 2);

        let on_host = |script: &str| {
            Program::new(["nsenter", "--mount", "--target", &host.pid()?.to_string(), "sh", "-ec", script]).run()
        };
        let package = || on_host("dpkg --verify corten; dpkg-query --show corten; ls -A /usr/bin | grep corten");
        let bare = publisher.publish_script("bare", "", |_| {})?;
        mentions(&upgrade_to(lan.server(), &bare).fail()?, &["node-2: /usr/bin/corten belongs to a .deb package"])?;
        let next = publisher.publish_package("second", lan.outside.program())?;
        on_host("echo corten hold | dpkg --set-selections")?;
        mentions(&upgrade_to(lan.server(), &next).fail()?, &["apt-mark unhold corten"])?;
        on_host("echo corten install | dpkg --set-selections")?;

        upgrade_to(lan.server(), &next).run()?;
        assert_eq!(package()?, format!("corten\t{VERSION}+first\n.corten-upgrade\ncorten\n"));
        let process = host.pid()?;
        upgrade(lan.server(), "finalize").run()?;
        assert_eq!(package()?, format!("corten\t{VERSION}+second\ncorten\n"));
        assert_eq!(host.pid()?, process);
        ensure_runs([host], &installed)?;
        ensure_runs(&lan.hosts, &publisher.binary("second")?)
    });
}
