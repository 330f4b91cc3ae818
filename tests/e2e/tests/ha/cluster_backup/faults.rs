//! Failures during a backup, and its effect on the running pods.

use std::time::{Duration, Instant};

use corten_e2e::cluster::{create_pod, get};
use rustix::process::{Pid, Signal, kill_process};

use super::*;

/// Makes each round over the volume take long enough to be interrupted.
pub(super) const BUSY_FILE: &str = "dd if=/dev/urandom of=/a/large bs=1M count=1; for i in $(seq 7); do cat /a/large /a/large > /a/x; mv /a/x /a/large; done
    (for i in $(seq 3000); do dd if=/dev/urandom of=/a/large count=1 conv=notrunc; usleep 50000; done) > /dev/null 2>&1 &";

fn signal(pid: u32, signal: Signal) -> Result<()> {
    Ok(kill_process(Pid::from_raw(pid.cast_signed()).context("no PID")?, signal)?)
}

fn counts_again(host: &Sandbox) -> Result<()> {
    let before = count(host)?;
    eventually("the counter counts", TIMEOUT, || (count(host)? > before).then_some(()).context("it is frozen"))
}

fn pause_file(host: &Sandbox) -> std::path::PathBuf {
    host.run_dir().join("agent/paused")
}

/// Freezes the cgroups of a record in the pause file.
fn freeze(record: &Value) -> Result<()> {
    let freezer = corten_runtime::Freezer::open(Path::new(record["root"].as_str().context("no root")?))?;
    let cgroups = record["cgroups"].as_array().filter(|list| !list.is_empty()).context("no cgroups")?;
    Ok(cgroups.iter().filter_map(Value::as_str).try_for_each(|cgroup| freezer.set(Path::new(cgroup), true))?)
}

/// Starts a backup, and stops its process during the pause. Returns it, and the process that guards the pause.
fn stop_during_pause(host: &Sandbox, repository: &Repository) -> Result<(corten_testkit::Background, u32)> {
    let backup = host.in_background(&repository.backup(host, "create"), &host.dir().join("backup.log"))?;
    let is_paused = || pause_file(host).metadata().is_ok_and(|file| file.len() > 0);
    let start = Instant::now();
    while !is_paused() {
        ensure!(start.elapsed() < 2 * TIMEOUT && backup.is_running()?, "there was no pause");
        std::thread::sleep(Duration::from_millis(1));
    }
    std::thread::sleep(Duration::from_millis(10));
    signal(backup.pid(), Signal::STOP)?;
    ensure!(is_paused(), "the pause has ended too soon");
    let guard = Program::new(["pgrep", "--parent", &backup.pid().to_string()]).run()?.trim().parse()?;
    Ok((backup, guard))
}

#[test]
fn a_pause_fails_no_probe_and_ends_whatever_is_killed() {
    check(1, 1, |lan, repository| {
        let host = lan.server();
        let probe =
            json!({"exec": {"command": ["true"]}, "periodSeconds": 1, "timeoutSeconds": 2, "failureThreshold": 1});
        start_counter(host, "node-1", &json!({}), &json!({"livenessProbe": probe, "readinessProbe": probe}))?;
        sh(host, NAMESPACE, BUSY_FILE)?;

        // The backup hangs, and so the pause lasts its five seconds. A prune must wait for it.
        let (backup, _) = stop_during_pause(host, repository)?;
        let (stopped, record) = (Instant::now(), fs::read(pause_file(host))?);
        counts_again(host)?;
        ensure!(repository.backup(host, "prune").fail()?.contains("in use by process"));
        ensure!(repository.restic("prune").fail()?.contains("already locked"));
        // As if it had hung just before it froze the containers.
        std::thread::sleep(Duration::from_secs(6).saturating_sub(stopped.elapsed()));
        freeze(&serde_json::from_slice(&record)?)?;
        signal(backup.pid(), Signal::CONT)?;
        assert_eq!(backup.wait(4 * TIMEOUT)?, 1);
        counts_again(host)?;
        let log = fs::read_to_string(host.dir().join("backup.log"))?;
        ensure!(log.contains("is partial") && log.contains("backup-max-pause"), "{log}");

        let (backup, _) = stop_during_pause(host, repository)?;
        signal(backup.pid(), Signal::KILL)?;
        drop(backup);
        counts_again(host)?;

        let (backup, guard) = stop_during_pause(host, repository)?;
        [guard, backup.pid()].into_iter().try_for_each(|pid| signal(pid, Signal::KILL))?;
        drop(backup);
        host.kill()?;
        host.start()?;
        counts_again(host)?;

        let status = &get(host, &["pod", "counter-0"])?["status"]["containerStatuses"][0];
        ensure!(status["restartCount"] == 0 && !kubectl(host, &["get", "events"])?.contains("Unhealthy"), "{status}");
        repository.backup(host, "create").run()?;
        assert_eq!(files(host).len(), 2, "nothing stays staged");
        repository.backup(host, "prune").run()?;
        repository.restic("check --read-data").run().map(drop)
    });
}

#[test]
fn the_volumes_of_a_lost_node_stay_in_the_backups_and_return_on_another() {
    check(2, 2, |lan, repository| {
        let [server, worker] = &lan.hosts[..] else { unreachable!() };
        start_counter(server, "node-2", &json!({}), &json!({}))?;
        corten(server, "config set backup-keep-hourly 0 backup-keep-daily 0 backup-keep-weekly 0").run()?;
        // No backup is complete, so that only its volumes can keep one.
        let deep = (0..300).fold(server.data_dir().join("corten-docker/volumes/deep/_data"), |path, _| path.join("d"));
        fs::create_dir_all(deep)?;
        let create = || repository.backup(server, "create").fail();
        ensure!(create()?.contains("Docker volume deep of node-1: cannot read _data/d/d/"));
        let before = count(server)?;
        create()?;
        let saved = before..=count(server)?;
        destroy(std::slice::from_ref(worker))?;
        for _ in 0..2 {
            let error = create()?;
            ensure!(
                error.contains("cannot reach the node node-2") && error.contains("claim demo/a-counter-0"),
                "{error}"
            );
        }
        ensure!(corten(server, "status").run()?.contains("BackupFailed"));
        let ids = |backups: Vec<Value>| backups.iter().map(|backup| backup["id"].clone()).collect::<Vec<_>>();
        let all = ids(repository.list(server)?);
        repository.backup(server, "prune").run()?;
        assert_eq!(ids(repository.list(server)?), [all[1].clone(), all[3].clone()]);

        server.kubectl(["wait", "node/node-2", "--for=condition=Ready=Unknown", "--timeout=55s"]).run()?;
        let refusal = repository.backup(server, "restore latest --node node-2 --to node-1").fail()?;
        ensure!(refusal.contains("the pod demo/counter-0 will run twice"), "{refusal}");

        server.kubectl(["delete", "node", "node-2"]).run()?;
        ensure!(repository.backup(server, "restore latest --node node-2 --yes").fail()?.contains("--to"));
        let output = repository.backup(server, "restore latest --node node-2 --to node-1 --yes").run()?;
        ensure!(output.contains("lacks a complete copy of claim demo/a-counter-0"), "{output}");
        starts_between(server, NAMESPACE, saved)
    });
}

#[test]
fn a_bad_repository_changes_no_data_and_no_earlier_backup() {
    check(2, 1, |lan, repository| {
        let [host, storage] = &lan.hosts[..] else { unreachable!() };
        storage.limit_disk(24)?;
        let dir = storage.data_dir().join("repository");
        let repository = &Repository { dir, password: repository.password.clone(), restic: repository.restic.clone() };
        start_counter(host, "node-1", &json!({}), &json!({}))?;
        sh(host, NAMESPACE, "dd if=/dev/urandom of=/a/data bs=1M count=4")?;
        ensure!(repository.backup(host, "list").fail()?.contains("there is no backup repository"));
        repository.backup(host, "create").run()?;

        sh(host, NAMESPACE, "dd if=/dev/urandom of=/a/more bs=1M count=30")?;
        ensure!(repository.backup(host, "create").fail()?.contains("would stay free"));
        sh(host, NAMESPACE, "rm /a/more")?;
        repository.backup(host, "verify").run()?;
        repository.backup(host, "prune").run()?;
        repository.restic("check --read-data").run()?;
        assert_eq!(repository.list(host)?.len(), 1);

        fs::write(&repository.password, "wrong")?;
        for command in ["create", "prune", "restore latest --namespace demo --yes"] {
            ensure!(repository.backup(host, command).fail()?.contains("the password does not open"));
        }
        fs::write(&repository.password, " correct horse")?;

        let packs = Program::new(["find"])
            .args([repository.dir.join("data")])
            .args(["-size", "+4000k", "-size", "-4400k"])
            .run()?;
        let pack = Path::new(packs.lines().next().context("no pack")?);
        let mut bytes = fs::read(pack)?;
        bytes[2 << 20] ^= 1;
        fs::write(pack, bytes)?;
        let name = pack.file_name().unwrap().to_str().unwrap();
        ensure!(repository.backup(host, "verify").fail()?.contains(&name[..8]));
        ensure!(corten(host, "status").run()?.contains("BackupDamaged"));
        let last = count(host)?;
        let error = repository.backup(host, "restore latest --namespace demo --yes").fail()?;
        ensure!(error.contains(name) && error.contains("nothing was changed") && count(host)? > last, "{error}");
        assert_eq!(files(host).len(), 2);
        Ok(())
    });
}

#[test]
fn the_schedule_honours_the_annotations_of_velero() {
    check(1, 1, |lan, repository| {
        let host = lan.server();
        let annotations = json!({
            "backup.velero.io/backup-volumes-excludes": "b",
            "pre.hook.backup.velero.io/command": r#"["sh", "-c", "echo dumped > /a/dump; while test -e /a/wait; do usleep 10000; done; test ! -e /a/fail"]"#,
            "post.hook.backup.velero.io/command": r#"["rm", "/a/dump"]"#,
        });
        start_counter(host, "node-1", &annotations, &json!({}))?;
        let set = format!("config set backup-repository {} backup-interval 2s", repository.dir.display());
        ensure!(corten(host, &set).fail()?.contains("backup-password-file"));
        corten(host, &format!("{set} backup-password-file {}", repository.password.display())).run()?;
        ensure!(corten(host, "backup create").fail()?.contains("this server does not have"));
        fs::create_dir(&repository.dir)?;
        let record = || -> Result<Value> {
            let text = host
                .kubectl(["-nkube-system", "get", "configmap", "corten-backups", "-ojsonpath={.data.status}"])
                .run()?;
            Ok(serde_json::from_str(&text)?)
        };
        let first = eventually("a backup is verified", 2 * TIMEOUT, || {
            let record = record()?;
            ensure!(
                record["lastVerification"].is_object() && record["lastVerification"]["error"].is_null(),
                "{record}"
            );
            Ok(record["backups"][0]["id"].clone())
        })?;
        eventually("the retention deletes it", 2 * TIMEOUT, || {
            let record = record()?;
            ensure!(
                !record["backups"].to_string().contains(first.as_str().unwrap())
                    && record["lastBackup"]["error"].is_null(),
                "{record}"
            );
            Ok(())
        })?;
        corten(host, "config set backup-interval 0").run()?;
        eventually("the last run has ended", TIMEOUT, || repository.restic("check").run())?;

        let content = corten(host, "backup list latest").run()?;
        ensure!(content.contains("Left out: claim demo/b-counter-0: it is excluded"), "{content}");
        assert_eq!(repository.restic("dump latest /volumes/demo/a-counter-0/dump").run()?, "dumped\n");
        ensure!(
            corten(host, "status").run()?.contains("1 volume has no recent backup off its machine: demo/a-counter-0")
        );
        sh(host, NAMESPACE, "touch /a/fail")?;
        ensure!(
            corten(host, "backup create")
                .fail()?
                .contains("pre.hook.backup.velero.io of the pod demo/counter-0 failed")
        );
        sh(host, NAMESPACE, "test ! -e /a/dump")?;

        sh(host, NAMESPACE, "mv /a/fail /a/wait")?;
        let backup = host.in_background(&corten(host, "backup create"), &host.dir().join("backup.log"))?;
        eventually("the first hook runs", TIMEOUT, || sh(host, NAMESPACE, "test -e /a/dump"))?;
        signal(backup.pid(), Signal::INT)?;
        sh(host, NAMESPACE, "rm /a/wait")?;
        assert_eq!(backup.wait(TIMEOUT)?, 130);
        sh(host, NAMESPACE, "test ! -e /a/dump")?;

        // As if its disk were not mounted.
        fs::remove_dir_all(&repository.dir).and_then(|()| fs::create_dir(&repository.dir))?;
        ensure!(corten(host, "backup create").fail()?.contains("pass --repository to start over"));
        Ok(())
    });
}

#[test]
fn other_tools_find_a_volume_and_its_usage_but_not_the_nodes_files() {
    check(1, 1, |lan, _| {
        let host = lan.server();
        start_counter(host, "node-1", &json!({}), &json!({}))?;
        sh(host, NAMESPACE, "dd if=/dev/urandom of=/a/data bs=1M count=8")?;
        let metrics = host.kubectl(["get", "--raw", "/api/v1/nodes/node-1/proxy/metrics"]).run()?;
        let used = |claim: &str| -> Option<f64> {
            let line = metrics
                .lines()
                .find(|line| line.starts_with("kubelet_volume_stats_used_bytes") && line.contains(claim))?;
            line.rsplit(' ').next()?.parse().ok()
        };
        assert_eq!(
            ["a-counter-0", "b-counter-0"].map(|claim| used(claim).map(|bytes| bytes as u64 >> 20)),
            [Some(8), Some(0)]
        );

        let uid = kubectl(host, &["get", "pod", "counter-0", "-ojsonpath={.metadata.uid}"])?;
        let volume = volume_dir(host, host, "a")?;
        let pod_dir = host.data_dir().join("agent/pods").join(uid);
        ensure!(
            pod_dir.join("volumes/kubernetes.io~local-volume").join(volume.file_name().unwrap()).join("data").exists()
        );
        kubectl(host, &["scale", "statefulset", "counter", "--replicas=0"])?;
        eventually("the pod's directory is gone", TIMEOUT, || (!pod_dir.exists()).then_some(()).context("it exists"))?;
        ensure!(volume.join("data").exists());

        kubectl(host, &["create", "clusterrole", "proxy", "--verb=*", "--resource=nodes/proxy"])?;
        kubectl(
            host,
            &["create", "clusterrolebinding", "proxy", "--clusterrole=proxy", "--serviceaccount=demo:default"],
        )?;
        let token = format!("Authorization: Bearer {}", kubectl(host, &["create", "token", "default"])?.trim());
        let request = |url: String, protocol: &str| {
            let headers = ["-H", &token, "-H", "Connection: Upgrade", "-H", &format!("Upgrade: {protocol}")];
            let curl = host.inside([
                "curl",
                "-sk",
                "--http1.1",
                "--noproxy",
                "*",
                "-m5",
                "-XPOST",
                "-o/dev/null",
                "-w%{http_code}",
            ]);
            curl.args(headers).args([url]).run()
        };
        let proxy = format!("{}/api/v1/nodes/node-1/proxy/corten/transfer", host.url());
        assert_eq!(request(proxy.clone(), "corten-transfer")?, "403");
        assert_eq!(request(proxy, "Corten-Transfer, h2c")?, "400");
        assert_eq!(request(format!("https://{}:10250/corten/transfer", host.address()), "corten-transfer")?, "403");
        Ok(())
    });
}

#[test]
fn writes_through_a_mapping_are_noticed_although_no_timestamp_changes() {
    check(1, 1, |lan, repository| {
        let host = lan.server();
        host.import("v1")?;
        let volume = json!({"name": "data", "ephemeral": {"volumeClaimTemplate":
            {"spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}}}});
        let container = json!({"name": "main", "image": "localhost/testbox:v1", "command": ["/testbox", "mmap", "/data/count"],
            "volumeMounts": [{"name": "data", "mountPath": "/data"}]});
        create_pod(host, "mapper", &json!({"containers": [container], "volumes": [volume], "restartPolicy": "Never"}))?;
        let live = || {
            anyhow::Ok(
                exec_in(host, NAMESPACE, "mapper", &["/testbox", "cat", "/data/count"]).run()?.trim().parse::<u64>()?,
            )
        };
        eventually("the file's timestamp is old", TIMEOUT, || {
            live().and_then(|count| (count > 200).then_some(()).context("not yet"))
        })?;
        let is_saved = |before: u64| {
            let output = repository.backup(host, "create").run()?;
            let saved: u64 = repository.restic("dump latest /volumes/demo/mapper-data/count").run()?.trim().parse()?;
            ensure!(saved >= before, "{saved} is older than {before}");
            Ok(output)
        };
        for _ in 0..2 {
            ensure!(is_saved(live()?)?.contains("paused for"));
        }
        // Nothing shows any more that the file was mapped.
        let last = live()?;
        host.kubectl(["-n", NAMESPACE, "exec", "mapper", "--", "/testbox", "write", "/data/count.stop", ""])
            .output()?;
        kubectl(host, &["wait", "--for=jsonpath={.status.phase}=Succeeded", "pod", "mapper"])?;
        is_saved(last).map(drop)
    });
}

#[test]
fn a_move_that_fails_or_is_killed_loses_nothing() {
    check(2, 2, |lan, _| {
        let [server, worker] = &lan.hosts[..] else { unreachable!() };
        start_counter(server, "node-2", &json!({}), &json!({}))?;
        sh(server, NAMESPACE, "dd if=/dev/urandom of=/a/data bs=1M count=8")?;
        let content = sh(server, NAMESPACE, "sha256sum /a/data")?;
        let command = || corten(server, "volume move --from node-2 --to node-1").timeout(4 * TIMEOUT);

        let deep = (0..300).fold(volume_dir(server, worker, "b")?, |path, _| path.join("d"));
        fs::create_dir_all(deep)?;
        let last = count(server)?;
        ensure!(command().fail()?.contains("the volumes stay where they were"));
        starts_between(server, NAMESPACE, last..=u64::MAX)?;
        assert_eq!(node_of_counter(server)?, "node-2");
        sh(server, NAMESPACE, "rm -r /b/d")?;

        let last = count(server)?;
        lan.throttle(0, 500)?;
        let moving = server.in_background(&command(), &server.dir().join("move.log"))?;
        eventually("the pod waits for its data", 2 * TIMEOUT, || {
            let events = kubectl(server, &["get", "events", "--field-selector=reason=FailedMount"])?;
            ensure!(
                events.contains("being moved here from node-2") && node_of_counter(server)? == "node-1",
                "{events}"
            );
            Ok(())
        })?;
        signal(moving.pid(), Signal::KILL)?;
        drop(moving);
        lan.unblock_all()?;
        ensure!(corten(server, "volume ls").run()?.contains("Moving") && count(server).is_err());
        command().run()?;
        starts_between(server, NAMESPACE, last..=u64::MAX)?;
        assert_eq!(
            (node_of_counter(server)?, sh(server, NAMESPACE, "sha256sum /a/data")?),
            ("node-1".to_owned(), content)
        );
        Ok(())
    });
}

#[test]
fn an_interrupted_restore_does_not_lose_a_pod_without_a_controller() {
    check(1, 1, |lan, repository| {
        let host = lan.server();
        start_counter(host, "node-1", &json!({}), &json!({}))?;
        let container = json!({"name": "main", "image": "busybox:latest", "imagePullPolicy": "IfNotPresent",
            "command": ["sleep", "600"], "volumeMounts": [{"name": "a", "mountPath": "/a"}]});
        let volume = json!({"name": "a", "persistentVolumeClaim": {"claimName": "a-counter-0"}});
        let spec = json!({"containers": [container], "volumes": [volume], "terminationGracePeriodSeconds": 8});
        create_pod(host, "bare", &spec)?;
        let is_ready = || kubectl(host, &["wait", "--for=condition=Ready", "pod", "bare"]);
        is_ready()?;
        sh(host, NAMESPACE, "echo saved > /a/note")?;
        repository.backup(host, "create").run()?;
        sh(host, NAMESPACE, "echo changed > /a/note")?;

        let restore = repository.backup(host, "restore latest --namespace demo --claim a-counter-0 --yes");
        let restore = host.in_background(&restore, &host.dir().join("restore.log"))?;
        kubectl(host, &["wait", "--for=jsonpath={.metadata.deletionTimestamp}", "pod", "bare"])?;
        signal(restore.pid(), Signal::INT)?;
        restore.wait(2 * TIMEOUT)?;
        ensure!(get(host, &["pod", "bare"])?["metadata"]["deletionTimestamp"].is_null());
        is_ready()?;
        assert_eq!(exec_in(host, NAMESPACE, "bare", &["cat", "/a/note"]).run()?, "saved\n");
        Ok(())
    });
}
