//! Options and identity across restarts.

use std::fs;

use corten_testkit::eventually;
use serde_json::json;

use super::{TIMEOUT, after, assert_contains, check, corten, start_pod, wait_for};

#[test]
fn identity_and_locations_survive_omitted_flags() {
    check(|sandbox| {
        sandbox.up().args(["-d", "--api-port=7443", "--tls-san=k8s.team.test,192.0.2.9", "--max-pods=17"]).run()?;
        assert_contains(&corten(sandbox, &["status"]).run()?, "Running");
        corten(sandbox, &["down"]).run()?;
        assert_contains(&corten(sandbox, &["up", "-d", "--node-name=other"]).fail()?, "this node is named \"node-1\"");

        let started = corten(sandbox, &["up", "-d"]).output()?;
        assert_contains(&started.stdout, &format!("node node-1, API server https://{}:7443", sandbox.address()));
        assert_contains(&started.stderr, "no longer apply: --max-pods=17;");
        let nodes = |name| sandbox.kubectl(["get", "nodes", "-oname", "--tls-server-name", name]);
        for name in ["k8s.team.test", "192.0.2.9"] {
            assert_eq!(nodes(name).run()?, "node/node-1\n");
        }
        corten(sandbox, &["down"]).run()?;
        corten(sandbox, &["up", "-d", "--forget=tls-san"]).run()?;
        assert_contains(&nodes("k8s.team.test").fail()?, "x509");
        Ok(())
    });
}

#[test]
fn the_file_configures_every_command_and_the_hostname_may_change() {
    check(|sandbox| {
        let file = sandbox.dir().join("config.yaml");
        let run =
            |arguments: &[&str]| sandbox.inside([sandbox.program()]).args(arguments).args(["--config"]).args([&file]);
        let paths = "data-dir: data\nrun-dir: run/corten\nkubeconfig: admin.conf\npod-logs-dir: log/pods";
        let text = format!("{paths}\ncgroup-root: /{}\ndetach: true\nmax-pods: 17\n", sandbox.name());
        fs::write(&file, &text)?;
        after(sandbox, "echo First >/proc/sys/kernel/hostname", run(&["up"])).run()?;
        wait_for(sandbox, "node/first", ".status.capacity.pods", "17")?;
        sandbox.import("v1")?;
        assert_contains(&run(&["image", "ls"]).run()?, "testbox");

        fs::write(&file, format!("{text}api-prot: 1\n"))?;
        assert_contains(&run(&["down"]).run()?, "stopped");
        assert_contains(&run(&["up"]).fail()?, "did you mean \"api-port\"?");

        fs::write(&file, &text)?;
        after(sandbox, "echo second >/proc/sys/kernel/hostname", corten(sandbox, &["up", "--max-pods=18"])).run()?;
        wait_for(sandbox, "nodes", ".items[*].metadata.name", "first")?;
        wait_for(sandbox, "node/first", ".status.capacity.pods", "18")
    });
}

#[test]
fn a_restart_waits_for_a_command_that_has_taken_the_data_directory() {
    check(|sandbox| {
        sandbox.start()?;
        let (pid, lock) = (sandbox.pid()?, fs::File::open(sandbox.data_dir().join("corten.lock"))?);
        // The kernel passes the lock to this thread when the process replaces itself.
        let taken = std::thread::spawn(move || lock.lock().map(|()| lock));
        let set = corten(sandbox, &["config", "set", "disable-controllers", "service"]);
        let _set = sandbox.in_background(&set, &sandbox.dir().join("set.log"))?;
        eventually("the restart waits", TIMEOUT, || {
            anyhow::ensure!(sandbox.log().contains("the restart continues when it is released"), "it has not said so");
            Ok(())
        })?;
        drop(taken.join().expect("no panic")?);
        wait_for(sandbox, "node/node-1", ".metadata.name", "node-1")?;
        assert_eq!(sandbox.pid()?, pid);
        Ok(())
    });
}

#[test]
fn the_callers_environment_does_not_affect_pods() {
    check(|sandbox| {
        let lock = sandbox.dir().join("lock").display().to_string();
        let caller = ["flock", &lock, "sh", "-c", "umask 077; exec env -i --ignore-signal=CHLD \"$@\"", "sh"];
        sandbox.up().args(["-d"]).under(caller).run()?;
        fs::File::open(lock)?.try_lock()?;
        start_pod(sandbox, "web", json!({"securityContext": {"runAsUser": 1000}}), json!({}))?;
        let files = ["/etc/hosts", "/etc/resolv.conf", "/var/run/secrets/kubernetes.io/serviceaccount/namespace"];
        assert_contains(&sandbox.kubectl(["exec", "web", "--", "/testbox", "cat"]).args(files).run()?, "nameserver");
        Ok(())
    });
}
