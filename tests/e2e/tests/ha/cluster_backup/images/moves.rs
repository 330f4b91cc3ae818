//! Conversions between the classes, moves, and restores of a whole machine.

use super::*;

const BOTH: &str = "volume move demo/a-counter-0 demo/b-counter-0";

#[test]
fn claims_are_converted_moved_and_restored_on_a_new_machine() {
    check(3, 2, |lan, repository| {
        let [server, worker, new] = &lan.hosts[..] else { unreachable!() };
        let class = json!({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": "small"},
            "provisioner": "local-volume.corten.dev", "volumeBindingMode": "WaitForFirstConsumer",
            "parameters": {"reservePercent": "0"}});
        create(server, &class)?;
        start_counter(server, "node-2", &json!({}), &json!({}))?;
        sh(server, NAMESPACE, super::super::smoke::FILES)?;
        let tree = describe(&volume_dir(server, worker, "b")?.join("files"))?;
        let mounted = |server: &Sandbox, host: &Sandbox| {
            let volume = kubectl(server, &["get", "pvc", "b-counter-0", "-ojsonpath={.spec.volumeName}"])?;
            describe(&host.data_dir().join("agent/volume-mounts").join(volume).join("data/files"))
        };

        let forged = r#"{"metadata": {"annotations": {"corten.dev/converted-to": "small"}}, "spec": {"storageClassName": "small"}}"#;
        let refusal = server.kubectl(["-n", NAMESPACE, "patch", "pvc", "a-counter-0", "-p", forged]).fail()?;
        ensure!(refusal.contains("its volume has another class"), "{refusal}");
        let refusal = corten(server, &format!("{BOTH} --class none")).fail()?;
        ensure!(refusal.contains("there is no class \"none\""), "{refusal}");

        let last = count(server)?;
        let output = corten(server, &format!("{BOTH} --class small")).run()?;
        ensure!(output.matches(".replaced-").count() == 2, "{output}");
        starts_between(server, NAMESPACE, last..=u64::MAX)?;
        assert_eq!(mounted(server, worker)?, tree);
        expect(server, "pvc/b-counter-0", ".spec.storageClassName", "small")?;
        ensure!(image_of(server, worker, "b-counter-0")?.metadata()?.len() == 1280 << 20);
        ensure!(corten(server, &format!("{BOTH} --class small")).run()?.contains("nothing to move"));

        // Two volumes of one pod are still saved at one instant.
        let before = count(server)?;
        let output = repository.backup(server, "create").run()?;
        let saved = before..=count(server)?;
        ensure!(output.contains("paused for"), "{output}");
        take_snapshot(server, "left", "a-counter-0")?;
        repository.backup(server, "restore latest --namespace demo --yes").run()?;
        starts_between(server, NAMESPACE, saved.clone())?;
        expect(server, "vs/left", ".status.error.message", "does not have this snapshot")?;
        delete(server, "vs/left")?;
        remove_replaced(worker)?;

        let last = count(server)?;
        corten(server, "volume move --from node-2 --to node-1").run()?;
        starts_between(server, NAMESPACE, last..=u64::MAX)?;
        assert_eq!(mounted(server, server)?, tree);
        take_snapshot(server, "moved", "a-counter-0")?;
        remove_replaced(worker)?;

        let last = count(server)?;
        let output = corten(server, &format!("{BOTH} --class local-path --to node-2")).output()?.all();
        ensure!(output.contains("snapshots of demo/a-counter-0 stay") && output.contains("Moved 2"), "{output}");
        starts_between(server, NAMESPACE, last..=u64::MAX)?;
        assert_eq!(describe(&volume_dir(server, worker, "b")?.join("files"))?, tree);
        expect(server, "vs/moved", ".status.error.message", "deleted or converted")?;

        destroy(&lan.hosts[..2])?;
        repository.backup(new, "restore latest --node-name node-3").run()?;
        new.start()?;
        starts_between(new, NAMESPACE, saved)?;
        assert_eq!(mounted(new, new)?, tree);
        Ok(())
    });
}

fn remove_replaced(host: &Sandbox) -> Result<()> {
    let replaced = files(host).into_iter().filter(|name| name.contains(".replaced-") && name.ends_with(".img"));
    let replaced = Vec::from_iter(replaced);
    ensure!(replaced.len() == 2, "{:?}", files(host));
    Ok(replaced.iter().try_for_each(|name| fs::remove_file(host.data_dir().join("agent/volumes").join(name)))?)
}
