//! Host problems in the output of `doctor`, `up` and `status`, and in the node condition.

use std::net::TcpListener;

use serde_json::{Value, json};

use super::{NONE, after, assert_contains, check, corten, ip, start_pod, wait_for};

const OVERLAY: &str = "cd $0; mkdir -p scratch data; mount -t tmpfs scratch scratch; cd scratch; mkdir l u w
                       mount -t overlay -o lowerdir=l,upperdir=u,workdir=w overlay $0/data";

#[test]
fn doctor_names_each_problem_and_creates_nothing() {
    check(|sandbox| {
        let doctor = || sandbox.corten("doctor", ["--node-name=node-1", "--config=/dev/null", "-ojson"]);
        doctor().run()?;
        assert_eq!(sandbox.leftovers(), NONE);
        let port = sandbox.enter(|| Ok(TcpListener::bind("0.0.0.0:10250")?))?;
        assert_contains(&doctor().output()?.stdout, "port 10250 of the node is taken");
        drop(port);
        for (script, reason, code) in [
            ("set -- setarch --uname-2.6 \"$@\"", "KernelTooOld", 1),
            ("set -- setpriv --bounding-set -mknod --inh-caps -mknod \"$@\"", "InsufficientPrivileges", 1),
            (OVERLAY, "UnsupportedFileSystem", 1),
            ("mount -t tmpfs none /sys/fs/cgroup", "CgroupControllersMissing", 0),
            ("export SSL_CERT_FILE=/dev/null SSL_CERT_DIR=$0/none", "CABundleMissing", 0),
            ("mkdir -p $0/data/pki; touch -d '+3 days' $0/data/pki/ca.crt", "ClockBehind", 1),
        ] {
            let output = after(sandbox, script, doctor()).output()?;
            assert_contains(&output.all(), reason);
            let report: Value = serde_json::from_str(&output.stdout)?;
            assert_eq!((report["problems"][0]["reason"].as_str(), output.code), (Some(reason), code));
        }
        Ok(())
    });
}

#[test]
fn up_fails_on_preflight_errors_unless_they_are_ignored() {
    check(|sandbox| {
        assert_contains(&after(sandbox, OVERLAY, sandbox.up().args(["-d"])).fail()?, "is on overlayfs");
        let old_kernel = || sandbox.up().args(["-d"]).under(["setarch", "--uname-2.6"]);
        let long = format!("--run-dir={}", sandbox.run_dir().join("d".repeat(100)).display());
        assert_contains(&corten(sandbox, &["doctor", "--config=/dev/null", &long]).fail()?, "choose a shorter path");
        assert_contains(&old_kernel().fail()?, "upgrade the kernel to 5.12");
        assert_contains(&old_kernel().args(["--ignore-preflight-errors"]).run()?, "pods may not work");
        Ok(())
    });
}

#[test]
fn problems_are_reported_until_they_are_fixed() {
    check(|sandbox| {
        let condition = |expected| {
            wait_for(
                sandbox,
                "node/node-1",
                ".status.conditions[?(@.type=='HostProblem')]['status','reason']",
                expected,
            )
        };
        let nft = |command: &str| sandbox.inside(["nft", command]).run();
        nft("add table inet host; add chain inet host forward { type filter hook forward priority 0; policy drop; }")?;
        let started = sandbox.up().args(["-d", "--disable-firewall-rules"]).run()?;
        assert!(!started.contains("is ready"), "{started}");
        let doctor = sandbox.corten("doctor", NONE).output()?;
        assert_eq!(doctor.code, 1);
        for text in [started, sandbox.corten("status", NONE).run()?, doctor.stdout] {
            assert_contains(text.split_once("fix: ").unwrap_or_default().1, "inet host forward");
        }
        nft("delete table inet host")?;
        condition("False HostChecksPassed")?;
        ip(sandbox, "addr add 10.42.7.1/24 dev eth0")?;
        condition("True AddressRangeOverlap")
    });
}

#[test]
fn a_failure_that_no_check_predicts_is_found_by_a_test_container() {
    check(|sandbox| {
        // Only the containers' own directory is unsuitable.
        let script =
            format!("{}/runtime/containers", OVERLAY.replace("scratch data", "scratch data/runtime/containers"));
        let started = after(sandbox, &script, sandbox.up().args(["-d"])).run()?;
        assert_contains(&started, "pods may not work");
        assert_contains(&started, "error: a test container failed: cannot mount");
        wait_for(
            sandbox,
            "node/node-1",
            ".status.conditions[?(@.type=='HostProblem')].reason",
            "ContainersCannotStart",
        )?;
        sandbox.kill()?;
        assert_contains(&sandbox.up().args(["-d"]).run()?, "The cluster is ready");
        assert_eq!(std::fs::read_dir(sandbox.run_dir().join("runtime/pods"))?.count(), 0);
        Ok(())
    });
}

#[test]
fn pods_run_when_cgroup_mounts_are_covered() {
    check(|sandbox| {
        let started = after(sandbox, "mount -t tmpfs none /sys/fs/cgroup", sandbox.up().args(["-d"])).run()?;
        assert_contains(&started, "CgroupControllersMissing");
        start_pod(sandbox, "web", json!({}), json!({}))
    });
}
