//! The `corten` subcommands and their error handling.

use std::ffi::OsStr;
use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use corten_testkit::{Program, Sandbox, eventually};
use serde_json::{Value, json};

use crate::common::check;

const NONE: [&str; 0] = [];

/// Checks that `corten up` with these arguments fails with a one-line error and creates nothing.
fn expect_up_fails(sandbox: &Sandbox, args: &[&str], expected: &str) -> Result<()> {
    for detach in [&[][..], &["--detach"]] {
        let output = sandbox.up().args(args).args(detach).fail()?;
        ensure!(output.contains(expected) && output.trim().lines().count() == 1, "{args:?}:\n{output}");
    }
    let left: Vec<String> = sandbox
        .leftovers()
        .into_iter()
        .filter(|left| !left.ends_with("/corten.lock") && !left.ends_with("/corten.pid"))
        .collect();
    ensure!(left.is_empty(), "{args:?} left {left:#?}");
    Ok(())
}

#[test]
fn up_rejects_invalid_settings_before_creating_anything() {
    check(|sandbox| {
        let taken = sandbox.enter(|| TcpListener::bind(("0.0.0.0", 6443)).context("cannot bind the port"))?;
        expect_up_fails(
            sandbox,
            &[],
            "error: port 6443 of the API server is taken by another process: stop that one, or choose",
        )?;
        drop(taken);
        expect_up_fails(sandbox, &["--node-port", "6443"], "error: --api-port and --node-port are both 6443")?;
        let other = sandbox.dir().join("other.conf");
        fs::write(&other, "apiVersion: v1\nkind: Config\ncurrent-context: production\n")?;
        let output = sandbox.corten("up", ["--kubeconfig"]).args([&other]).fail()?;
        ensure!(output.contains("is not a kubeconfig that corten wrote"), "{output}");
        ensure!(fs::read_to_string(&other)?.contains("production"));
        for args in [&["--log", "a=b=c"][..], &["--node-ip", "300.1.1.1"], &["--api-port", "0"]] {
            sandbox.up().args(args).fail()?;
        }
        Ok(())
    });
}

#[test]
fn up_rejects_a_disk_that_is_too_small() {
    check(|sandbox| {
        let (data, run) = (sandbox.data_dir(), sandbox.run_dir());
        fs::create_dir_all(&data)?;
        let script = "mount -t tmpfs -o size=32m none \"$1\" && shift && exec \"$@\"";
        let output = sandbox
            .inside(["unshare", "--mount", "sh", "-c", script, "sh"])
            .args([data.as_os_str(), sandbox.program().as_os_str()])
            .args(["up", "--node-name", "node-1", "--cgroup-root", &format!("/{}", sandbox.name())])
            .args([OsStr::new("--kubeconfig"), sandbox.kubeconfig().as_os_str()])
            .args([OsStr::new("--data-dir"), data.as_os_str(), OsStr::new("--run-dir"), run.as_os_str()])
            .fail()?;
        let expected = format!("error: the disk of --data-dir {} has 3", data.display());
        ensure!(
            output.starts_with(&expected) && output.contains(" MiB free, and at least 64 MiB are needed"),
            "{output}"
        );
        ensure!(output.trim().lines().count() == 1, "{output}");
        Ok(())
    });
}

#[test]
fn up_reports_missing_capabilities() {
    check(|sandbox| {
        let (data, run) = (sandbox.data_dir(), sandbox.run_dir());
        let up = |setpriv: &[&str]| {
            sandbox
                .inside(["setpriv"])
                .args(setpriv)
                .args([sandbox.program()])
                .args(["up", "--node-name", "node-1", "--cgroup-root", &format!("/{}", sandbox.name())])
                .args([OsStr::new("--kubeconfig"), sandbox.kubeconfig().as_os_str()])
                .args([OsStr::new("--data-dir"), data.as_os_str(), OsStr::new("--run-dir"), run.as_os_str()])
        };
        let lacks = "error: corten needs to run as root to create containers; this process lacks ";
        let output = up(&["--reuid", "65534", "--regid", "65534", "--clear-groups"]).fail()?;
        ensure!(output.trim() == format!("{lacks}CAP_SYS_ADMIN and CAP_NET_ADMIN"), "{output}");
        // Root in a container that has only the default capabilities.
        let output = up(&["--inh-caps", "-net_admin", "--bounding-set", "-net_admin"]).fail()?;
        ensure!(output.trim() == format!("{lacks}CAP_NET_ADMIN"), "{output}");
        ensure!(sandbox.leftovers().is_empty(), "{:#?}", sandbox.leftovers());
        Ok(())
    });
}

#[test]
fn running_cluster_blocks_a_second_instance_and_reports_status() {
    check(|sandbox| {
        let status = sandbox.corten("status", NONE).output()?;
        ensure!(status.code == 3, "{}", status.all());
        sandbox.start()?;
        let output = sandbox.up().args(["--detach"]).fail()?;
        ensure!(output.contains(&format!("is running already, as process {}", sandbox.pid()?)), "{output}");

        // A second cluster cannot share the network namespace or the data directory, even if everything else differs.
        let (data, run) = (sandbox.data_dir(), sandbox.run_dir());
        let other = Sandbox::new().context("no second sandbox")?;
        let second = |target: &Sandbox, data: &Path| {
            target
                .inside([sandbox.program()])
                .args(["up", "--node-name", "node-2", "--api-port", "7443", "--node-port", "7444"])
                .args(["--cgroup-root", &format!("/{}", other.name())])
                .args([OsStr::new("--kubeconfig"), other.kubeconfig().as_os_str()])
                .args([
                    OsStr::new("--data-dir"),
                    data.as_os_str(),
                    OsStr::new("--run-dir"),
                    other.run_dir().as_os_str(),
                ])
        };
        let output = second(sandbox, &other.data_dir()).fail()?;
        ensure!(output.contains("another cluster runs in this network namespace"), "{output}");
        let output = second(&other, &data).fail()?;
        let expected = format!("--data-dir {} is in use by process {}", data.display(), sandbox.pid()?);
        ensure!(output.contains(&expected), "{expected:?} is missing in\n{output}");
        ensure!(!other.kubeconfig().exists() && !other.run_dir().exists(), "the rejected start created files");

        // `corten status` works from any network namespace, here the host's.
        let outside = Program::new([sandbox.program()]).args(["status", "-o", "json"]).args([
            OsStr::new("--data-dir"),
            data.as_os_str(),
            OsStr::new("--run-dir"),
            run.as_os_str(),
        ]);
        for program in [sandbox.corten("status", ["-o", "json"]), outside] {
            let status: Value = serde_json::from_str(&program.run()?)?;
            ensure!(status["running"] == true && status["nodes"][0]["ready"] == true, "{status}");
            ensure!(status["apiServer"] == format!("https://{}:6443", sandbox.address()), "{status}");
        }

        // A second start after a clean stop, and a third after a crash.
        sandbox.corten("down", NONE).run()?;
        ensure!(sandbox.corten("status", NONE).output()?.code == 3);
        ensure!(!sandbox.log().contains("ERROR"), "{}", sandbox.log());
        sandbox.start()?;
        sandbox.kill()?;
        ensure!(sandbox.corten("status", NONE).output()?.code == 3);
        sandbox.start()?;
        Ok(())
    });
}

/// Sends SIGKILL without waiting for the process to exit.
fn kill_without_waiting(sandbox: &Sandbox) -> Result<()> {
    let pid = rustix::process::Pid::from_raw(sandbox.pid()?).context("no process id")?;
    rustix::process::kill_process(pid, rustix::process::Signal::KILL).context("cannot kill corten")
}

#[test]
fn commands_succeed_immediately_after_a_crash() {
    check(|sandbox| {
        for _ in 0..3 {
            sandbox.start()?;
            kill_without_waiting(sandbox)?;
            sandbox.start()?;
            kill_without_waiting(sandbox)?;
            sandbox.corten("down", NONE).run()?;
        }
        Ok(())
    });
}

#[test]
fn orphaned_pods_are_reported_and_stopped_gracefully() {
    check(|sandbox| {
        sandbox.start()?;
        sandbox.import("v1")?;
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web"}, "spec": {
            "containers": [{"name": "c", "image": "localhost/testbox:v1"}],
        }});
        let apply = || sandbox.kubectl(["apply", "-f", "-"]).input(pod.to_string()).run();
        eventually("the pod is admitted", Duration::from_secs(10), apply)?;
        sandbox.kubectl(["wait", "--for=condition=Ready", "pod/web", "--timeout=30s"]).run()?;
        sandbox.kill()?;
        let status = sandbox.corten("status", NONE).output()?;
        let expected = "The cluster's process is gone, but 1 pod still runs.";
        ensure!(status.code == 3 && status.stdout.contains(expected), "{}", status.all());
        let logs = fs::read_dir(sandbox.data_dir().join("agent/logs/pods")).context("no logs")?.flatten();
        let mut logs = logs.filter(|entry| entry.file_name().to_string_lossy().starts_with("default_web_"));
        let log = logs.next().context("no log of the pod")?.path().join("c/0.log");
        let output = sandbox.corten("down", NONE).run()?;
        ensure!(output.contains("was gone already; 1 pod still runs: ending"), "{output}");
        let text = fs::read_to_string(&log).with_context(|| log.display().to_string())?;
        ensure!(text.contains("testbox got SIGTERM"), "{text}");
        let output = sandbox.corten("down", NONE).run()?;
        ensure!(output.contains("no cluster was running") && output.contains("The data stays in"), "{output}");
        Ok(())
    });
}

#[test]
fn image_ls_and_down_do_not_create_the_data_directory() {
    check(|sandbox| {
        let nowhere = sandbox.dir().join("nowhere");
        let data = nowhere.display().to_string();
        let list = sandbox.corten_image(["ls", "--data-dir", &data]).run()?;
        ensure!(list.lines().count() == 1, "{list}");
        let run = sandbox.dir().join("no-run").display().to_string();
        let output =
            sandbox.inside([sandbox.program()]).args(["down", "--data-dir", &data, "--run-dir", &run]).run()?;
        ensure!(output.trim() == "no cluster was running", "{output}");
        ensure!(!nowhere.exists(), "{data} was created");
        Ok(())
    });
}

#[test]
fn image_import_reports_a_full_disk() {
    check(|sandbox| {
        let small = sandbox.dir().join("small");
        fs::create_dir_all(&small)?;
        let script = "mount -t tmpfs -o size=$1 none \"$2\" && exec \"$3\" image import --data-dir \"$2\" \"$4\"";
        let room_for_one_copy = (fs::metadata(sandbox.image("v1"))?.len() * 3 / 2).to_string();
        for (size, expected) in [("64k", "cannot write "), (&room_for_one_copy, "cannot unpack a layer into ")] {
            let output = sandbox
                .inside(["unshare", "--mount", "sh", "-c", script, "sh", size])
                .args([small.as_os_str(), sandbox.program().as_os_str(), sandbox.image("v1").as_os_str()])
                .fail()?;
            ensure!(output.contains(expected) && output.contains("No space left on device"), "{output}");
        }
        Ok(())
    });
}

#[test]
fn images_are_imported_without_a_cluster() {
    check(|sandbox| {
        let output = sandbox.import("v1")?;
        ensure!(output.starts_with("localhost/testbox:v1 sha256:"), "{output}");
        let data = sandbox.data_dir().display().to_string();
        let image = |args: &[&str]| sandbox.corten_image(args).args(["--data-dir", &data]);
        let list = image(&["ls"]).run()?;
        ensure!(list.lines().count() == 2 && list.contains("localhost/testbox:v1"), "{list}");
        let list: Value = serde_json::from_str(&image(&["ls", "-o", "json"]).run()?)?;
        ensure!(list[0]["tags"][0] == "localhost/testbox:v1", "{list}");
        let missing = image(&["import", "/does/not/exist.tar"]).fail()?;
        ensure!(missing.starts_with("error: cannot import /does/not/exist.tar:"), "{missing}");
        let junk = image(&["import", "/etc/passwd"]).fail()?;
        ensure!(junk.starts_with("error: cannot import /etc/passwd:"), "{junk}");
        Ok(())
    });
}
