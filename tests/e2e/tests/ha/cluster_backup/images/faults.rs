//! Bad input, full disks, lost images, restarts, restores of the store, and a node that is down.

use super::*;

#[test]
fn a_claim_that_cannot_be_met_says_why() {
    check(2, 1, |lan, _| {
        let [server, worker] = &lan.hosts[..] else { unreachable!() };
        create(server, &claim("huge", CLASS, "1Pi"))?;
        create_user(server, "huge", "node-1")?;
        expect_why(server, "pvc/huge", "No node has enough free storage")?;

        // The scheduler chooses a node whose disk has filled since it reported.
        let disk = worker.data_dir().join("agent/volumes");
        lan.join(worker)?;
        wait_for_support(server, "node-2")?;
        fs::create_dir_all(&disk)?;
        Program::new(["mount", "-t", "tmpfs", "-o", "size=100m", "tmpfs"]).args([&disk]).run()?;
        let mut late = claim("late", CLASS, "1Mi");
        late["metadata"]["annotations"] = json!({"volume.kubernetes.io/selected-node": "node-2"});
        start(server, &late, "node-2")?;
        expect(server, "pod/late", ".spec.nodeName", "node-1")?;
        let events = kubectl(server, &["get", "events", "--field-selector=reason=ProvisioningFailed"])?;
        ensure!(events.contains("on node node-2, the node's disk has no room for an image of 258 MiB"), "{events}");
        ensure!(files(worker).is_empty());

        resize(server, "late", "1Pi")?;
        expect_why(server, "pvc/late", "cannot be expanded")?;
        run(server, "late", "echo works > file; sync")?;
        resize(server, "late", "2Mi")?;
        expect(server, "pvc/late", ".status.capacity.storage", "2Mi")?;

        take_snapshot(server, "ready", "late")?;
        for (claim, expected) in [
            (copy_of("a", "VolumeSnapshot", "ready", "1Mi"), "needs a claim of at least 2Mi"),
            (copy_of("b", "VolumeSnapshot", "none", "1Mi"), "\"none\" does not exist"),
            (copy_of("c", "PersistentVolumeClaim", "huge", "1Mi"), "\"huge\" is not bound"),
        ] {
            create(server, &claim)?;
            expect_why(server, &format!("pvc/{}", claim["metadata"]["name"].as_str().unwrap()), expected)?;
        }
        start(server, &claim("plain", "local-path", "1Mi"), "node-1")?;
        create(server, &snapshot("plain", "plain"))?;
        expect(server, "vs/plain", ".status.error.message", "corten volume move --class")?;
        let refusal = server
            .kubectl(["-n", NAMESPACE, "annotate", "pvc", "late", "corten.dev/snapshot-schedule=daily"])
            .fail()?;
        ensure!(refusal.contains("use a cron schedule"), "{refusal}");
        run(server, "plain", "dd if=/dev/urandom of=file bs=1M count=2")?;
        let refusal = corten(server, "volume move demo/plain --class local-volume").fail()?;
        ensure!(refusal.contains("more than it claims"), "{refusal}");
        Ok(())
    });
}

#[test]
fn a_full_volume_is_reported_and_still_backed_up() {
    check(1, 1, |lan, repository| {
        let server = lan.server();
        start(server, &claim("data", CLASS, "1Mi"), "node-1")?;
        start(server, &claim("other", CLASS, "1Mi"), "node-1")?;
        take_snapshot(server, "empty", "data")?;
        // The small files take the room that is left for metadata.
        let fill = "echo kept > file; dd if=/dev/zero of=large bs=1M || true; sync; i=0
            while echo x > small-$i; do i=$((i + 1)); done 2>/dev/null";
        run(server, "data", fill)?;
        run(server, "other", "dd if=/dev/zero of=large bs=1M count=50 conv=fsync")?;
        expect_why(server, "pvc/data", "almost full")?;
        create(server, &snapshot("full", "data"))?;
        expect(server, "vs/full", ".status.error.message", "the volume is full")?;
        expect_why(server, "pvc/data", "A snapshot of claim \"data\" has failed")?;
        run(server, "data", "(while :; do echo x | dd of=large conv=notrunc; usleep 10000; done) >/dev/null 2>&1 &")?;
        let output = repository.backup(server, "create").run()?;
        ensure!(output.contains("claim demo/data of node-1"), "{output}");
        assert_eq!(repository.restic("dump latest /volumes/demo/data/file").run()?.trim(), "kept");
        resize(server, "data", "100Mi")?;
        expect(server, "vs/full", ".status.readyToUse", "true")?;
        expect_why(server, "pvc/data", "is healthy")
    });
}

#[test]
fn data_survives_restarts_and_is_never_replaced_silently() {
    check(1, 1, |lan, _| {
        let server = lan.server();
        start(server, &claim("data", CLASS, "1Mi"), "node-1")?;
        run(server, "data", "echo first > file")?;
        take_snapshot(server, "one", "data")?;
        let saved = server.dir().join("store.snapshot");
        corten(server, "snapshot save").args([&saved]).run()?;
        run(server, "data", "echo second > file")?;
        take_snapshot(server, "two", "data")?;
        let handle = r#"-ojsonpath={.items[?(@.spec.volumeSnapshotRef.name=="two")].status.snapshotHandle}"#;
        let handle = kubectl(server, &["get", "volumesnapshotcontents", handle])?;

        run(server, "data", "(while :; do echo x >> log; sync log; usleep 10000; done) >/dev/null 2>&1 &")?;
        let image = image_of(server, server, "data")?;
        let log = server.data_dir().join("agent/volume-mounts").join(image.file_stem().unwrap()).join("data/log");
        server.kill()?;
        let length = log.metadata().map_or(0, |metadata| metadata.len());
        eventually("the pod writes without corten", TIMEOUT, || {
            ensure!(log.metadata()?.len() > length + 20);
            Ok(())
        })?;
        server.resume()?;
        assert_eq!(run(server, "data", "cat file")?, "second");
        expect(server, "pod/data", ".status.containerStatuses[0].restartCount", "0")?;

        // The store forgets the second snapshot. It stays, and can be imported.
        server.corten("down", [""; 0]).run()?;
        ensure!(!log.exists());
        corten(server, "snapshot restore").args([&saved]).run()?;
        server.resume()?;
        let content = json!({"apiVersion": "snapshot.storage.k8s.io/v1", "kind": "VolumeSnapshotContent", "metadata": {"name": "two"},
            "spec": {"driver": "local-volume.corten.dev", "deletionPolicy": "Delete", "source": {"snapshotHandle": handle},
                "volumeSnapshotRef": {"namespace": NAMESPACE, "name": "two"}}});
        create(server, &content)?;
        let mut imported = snapshot("two", "");
        imported["spec"]["source"] = json!({"volumeSnapshotContentName": "two"});
        create(server, &imported)?;
        start(server, &copy_of("copy", "VolumeSnapshot", "two", "1Mi"), "node-1")?;
        assert_eq!(run(server, "copy", "cat file")?, "second");

        server.corten("down", [""; 0]).run()?;
        let aside = image.with_extension("aside");
        fs::rename(&image, &aside)?;
        server.resume()?;
        expect_why(server, "pod/data", "corten backup restore latest --namespace demo --claim data")?;
        expect(server, "vs/one", ".status.error.message", "data is missing")?;
        ensure!(!image.exists());
        fs::rename(&aside, &image)?;
        expect(server, "vs/one", ".status.readyToUse", "true")?;
        assert_eq!(eventually("the pod starts", 4 * TIMEOUT, || run(server, "data", "cat file"))?, "second");

        let listed = server.corten("reset", [""; 0]).output()?.all();
        ensure!(listed.contains("(claim demo/data)"), "{listed}");
        server.kubectl(["delete", "namespace", NAMESPACE]).timeout(3 * TIMEOUT).run()?;
        // Since the restore, it is kept until the administrator releases it.
        let volume = image.file_stem().unwrap().to_str().unwrap();
        expect(server, &format!("pv/{volume}"), ".spec.persistentVolumeReclaimPolicy", "Retain")?;
        ensure!(image.exists());
        kubectl(server, &["patch", "pv", volume, "-p", r#"{"spec": {"persistentVolumeReclaimPolicy": "Delete"}}"#])?;
        eventually("the images are deleted", TIMEOUT, || {
            ensure!(files(server).is_empty(), "{:?}", files(server));
            Ok(())
        })
    });
}

#[test]
fn a_schedule_continues_after_the_loss_of_a_server_and_waits_for_its_node() {
    check(4, 1, |lan, _| {
        let [leader, server, third, worker] = &lan.hosts[..] else { unreachable!() };
        [server, third].into_iter().try_for_each(|host| lan.join_server(host).map(drop))?;
        lan.join(worker)?;
        wait_for_support(server, "node-4")?;
        let mut scheduled = claim("data", CLASS, "1Mi");
        scheduled["metadata"]["annotations"] =
            json!({"corten.dev/snapshot-schedule": "@every 3s", "corten.dev/snapshot-retention": "2"});
        start(server, &scheduled, "node-4")?;
        take_snapshot(server, "manual", "data")?;
        let states =
            || kubectl(server, &["get", "vs", "-lcorten.dev/scheduled", "-ojsonpath={.items[*].status.readyToUse}"]);
        let has_new_ones = || {
            let old = eventually("the API responds", TIMEOUT, || names(server, "vs"))?;
            eventually("two new snapshots are kept", 3 * TIMEOUT, || {
                let all = names(server, "vs")?;
                let kept = Vec::from_iter(all.iter().filter(|name| old.contains(name)));
                ensure!(kept == ["manual"] && states()? == "true true", "{all:?}");
                Ok(())
            })
        };
        has_new_ones()?;
        leader.power_off()?;
        has_new_ones()?;
        worker.power_off()?;
        std::thread::sleep(std::time::Duration::from_secs(10));
        ensure!(states()?.ends_with("true true false") && states()?.matches("false").count() == 1, "{}", states()?);
        worker.resume()?;
        has_new_ones()
    });
}
