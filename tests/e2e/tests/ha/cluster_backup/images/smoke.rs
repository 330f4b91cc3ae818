//! The main path, with the manual's examples, on a server and a worker.

use super::*;

#[test]
fn a_volume_is_limited_expanded_copied_and_restored() {
    check(2, 2, |lan, repository| {
        let [server, worker] = &lan.hosts[..] else { unreachable!() };
        ensure!(names(server, "crd")?.is_empty());
        wait_for_support(server, "node-2")?;
        let [data, saved, restored] = examples()?;
        let apply = |user: &str, text: &str| {
            server.kubectl(["-n", NAMESPACE, "--as", user, "apply", "-f", "-"]).input(text).run().map(drop)
        };
        kubectl(server, &["create", "rolebinding", "developer", "--clusterrole=edit", "--user=developer"])?;
        eventually("the role is aggregated", TIMEOUT, || apply("developer", &data))?;
        create_user(server, "data", "node-2")?;
        expect(server, "pod/data", ".status.phase", "Running")?;
        ensure!(image_of(server, worker, "data")?.metadata()?.len() == 258 << 20);

        run(server, "data", "echo first > file; chown 12:34 file")?;
        eventually("the snapshot API is served", TIMEOUT, || apply("developer", &saved))?;
        expect(server, "vs/before-upgrade", ".status.readyToUse", "true")?;
        let full = run(server, "data", "echo second > file; dd if=/dev/zero of=large bs=1M count=300 2>&1 || true")?;
        ensure!(full.contains("No space left"), "{full}");
        resize(server, "data", "40Mi")?;
        expect(server, "pvc/data", ".status.capacity.storage", "40Mi")?;
        run(server, "data", "dd if=/dev/zero of=more bs=1M count=50 conv=fsync; rm large more")?;

        // The copies are on the node of their source, whatever their pods prefer.
        apply("developer", &restored)?;
        create_user(server, "restored", "node-1")?;
        start(server, &copy_of("clone", "PersistentVolumeClaim", "data", "40Mi"), "node-1")?;
        expect(server, "pod/restored", ".status.phase", "Running")?;
        assert_eq!(run(server, "restored", "stat -c %u:%g file; cat file")?, "12:34\nfirst");
        assert_eq!(run(server, "clone", "cat file")?, "second");
        delete(server, "pod/clone pvc/clone pod/restored pvc/restored")?;

        run(server, "data", "(while :; do echo x >> log; usleep 10000; done) >/dev/null 2>&1 &")?;
        let output = repository.backup(server, "create").run()?;
        ensure!(output.contains("claim demo/data of node-2") && !output.contains("paused"), "{output}");
        let rows: Vec<Value> = serde_json::from_str(&corten(server, "volume ls -o json").run()?)?;
        let row = rows.iter().find(|row| row["claim"] == "demo/data").context("not listed")?;
        ensure!(row["class"] == CLASS && row["snapshots"] == 1 && row["state"] == "Bound", "{row}");

        // The snapshot outlives its claim, and the image goes with the last of them.
        delete(server, "pod/data pvc/data")?;
        start(server, &copy_of("data", "VolumeSnapshot", "before-upgrade", "1Mi"), "node-2")?;
        assert_eq!(run(server, "data", "cat file")?, "first");
        delete(server, "vs/before-upgrade pod/data pvc/data")?;
        eventually("nothing is left", TIMEOUT, || {
            let left = [names(server, "pv")?, names(server, "volumesnapshotcontents")?, files(worker)].concat();
            ensure!(left.is_empty(), "{left:?}");
            Ok(())
        })?;

        repository.backup(server, "restore latest --namespace demo --claim data").run()?;
        create_user(server, "data", "node-1")?;
        expect(server, "pod/data", ".status.phase", "Running")?;
        assert_eq!(
            run(server, "data", "cat file; head -n 1 log; grep -c \"/data btrfs\" /proc/mounts")?,
            "second\nx\n1"
        );
        Ok(())
    });
}

/// Returns the manual's claim, snapshot and restored claim, with a small size.
fn examples() -> Result<[String; 3]> {
    let page = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/applications/local-volumes.md"))?;
    let blocks = page.split("```yaml\n").skip(1).filter_map(|rest| rest.split("```").next());
    let blocks = blocks.filter(|block| block.contains("namespace: demo")).map(|block| block.replace("10Gi", "1Mi"));
    Vec::from_iter(blocks).try_into().ok().context("the manual has other examples")
}
