//! `corten install` and `uninstall` on a private copy of the system directories. `cargo xtask vm` runs the service.

use corten_testkit::{Program, eventually};

use super::{NONE, TIMEOUT, after, assert_contains, check};

const PRIVATE_SYSTEM: &str = "cd $0; mkdir scratch; mount -t tmpfs scratch scratch; mkdir scratch/upper scratch/work
    mount -t overlay -o lowerdir=/etc,upperdir=scratch/upper,workdir=scratch/work overlay /etc
    rm -rf /etc/corten /etc/systemd/system/corten*
    for directory in /usr/local/bin /run/systemd /run/corten; do
        if [ -d $directory ]; then mount -t tmpfs none $directory; fi
    done";

const SCRIPT: &str = r#"exec 2>&1
    if "$0" install; then exit 1; fi
    "$0" install --no-start --node-name n1 --data-dir data --run-dir run --tls-san a.test
    /usr/local/bin/corten install --no-start --tls-san a.test --max-pods 9
    echo "service: $(systemctl is-enabled corten)"
    grep -h ^Exec /etc/systemd/system/corten*.service
    "$0" uninstall
    test -z "$(find /etc/systemd -name 'corten*')"
    cat /etc/corten/config.yaml
    echo '[Service]' >/etc/systemd/system/corten.service
    if "$0" install --no-start || "$0" uninstall; then exit 1; fi
    test "$(cat /etc/systemd/system/corten.service)" = '[Service]'"#;

#[test]
fn the_service_is_installed_and_removed_but_a_foreign_unit_is_kept() {
    check(|sandbox| {
        let output =
            after(sandbox, PRIVATE_SYSTEM, sandbox.inside(["sh", "-ec", SCRIPT]).args([sandbox.program()])).run()?;
        for expected in [
            "systemd is not running here",
            "service: enabled",
            "ExecStart=/usr/local/bin/corten up",
            "ExecStop=/usr/local/bin/corten down",
            &format!("data-dir: \"{}\"\n", sandbox.data_dir().display()),
            "node-name: \"n1\"\n",
            "tls-san: [\"a.test\"]\nmax-pods: \"9\"\n",
            "was not written by `corten install`",
        ] {
            assert_contains(&output, expected);
        }
        Ok(())
    });
}

#[test]
fn the_binary_of_a_stopped_cluster_can_be_overwritten_while_dns_runs() {
    check(|sandbox| {
        sandbox.start()?;
        sandbox.kill()?;
        let binary = sandbox.dir().join("corten");
        for _ in 0..2 {
            std::fs::copy(sandbox.program(), &binary)?;
            sandbox.inside([&binary]).args(["up", "-d", "--data-dir"]).args([sandbox.data_dir()]).run()?;
            let pid = sandbox.pid()?;
            Program::new(["sh", "-c", &format!("kill {pid}")]).run()?;
            eventually("corten exits", TIMEOUT, || {
                anyhow::ensure!(std::fs::read_link(format!("/proc/{pid}/exe")).is_err());
                sandbox.corten("status", NONE).fail()
            })?;
            std::fs::write(&binary, "")?;
            let address = sandbox.testbox(["resolve", "kubernetes.default.svc.cluster.local.", "10.43.0.10"]).run()?;
            assert_eq!(address.trim(), "10.43.0.1");
        }
        Ok(())
    });
}
