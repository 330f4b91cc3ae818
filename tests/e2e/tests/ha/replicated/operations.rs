//! What an operator does to a replicated volume. The steps share their machines, which take minutes to start.

use corten_e2e::replicated::{CLAIM, CLASS, TIMEOUT, VOLUMES};

use super::*;

#[test]
fn operations_lose_no_commit() {
    check(Guests::Workers(3), &json!({"rebuildAfter": "30s"}), |cluster| {
        rebuild(cluster)?;
        accept_an_older_copy(cluster)?;
        restart_corten(cluster)?;
        expand_and_take_a_snapshot(cluster)?;
        drain(cluster)?;
        reboot_with_full_disks(cluster)?;
        restore_the_store(cluster)?;
        restore_a_backup(cluster)?;
        convert(cluster)?;
        delete(cluster)
    });
}

fn rebuild(cluster: &mut Cluster<'_>) -> Result<()> {
    let [primary, standby] = cluster.settle()?;
    cluster.guests[primary].power_off();
    cluster.wait_for_commits(&[standby])?;
    cluster.expect_why("would not survive the loss of its node")?;
    ensure!(cluster.settle()? == [standby, 3 - primary - standby], "the third machine has no copy");
    cluster.guests[primary].power_on()?;
    poll("the replaced copy is deleted", || cluster.record()?.0.retired.is_empty().then_some(()).context("it is not"))?;
    ensure!(cluster.guests[primary].run(&format!("ls -A --ignore=.records {VOLUMES}"))?.is_empty());
    // Otherwise it would get another copy in a later step.
    let spare = cluster.guests.remove(primary).name();
    cluster.kubectl(&format!("delete node {spare}")).map(drop)
}

fn accept_an_older_copy(cluster: &mut Cluster<'_>) -> Result<()> {
    let [primary, standby] = cluster.settle()?;
    let [primary_address, standby_address] = [primary, standby].map(|index| cluster.guests[index].host.address());
    let accept = format!("volume accept default/{CLAIM} --node {} --yes", cluster.guests[standby].name());
    cluster.clients.query(primary_address, "CREATE TABLE kept ()")?;
    cluster.guests[standby]
        .block(&Vec::from_iter(cluster.lan.hosts.iter().map(Sandbox::address).filter(|it| *it != standby_address)))?;
    cluster.expect_state("no node can take the second copy")?;
    cluster.clients.query(primary_address, "CREATE TABLE given_up ()")?;
    cluster.guests[primary].power_off();
    cluster.guests[standby].block(&[])?;

    cluster.expect_state(&format!("Unavailable: waiting for {}", cluster.guests[primary].name()))?;
    cluster.expect_why("corten volume accept default/data-db-0")?;
    ensure!(cluster.corten("volume ls").run()?.contains("Unreachable"));
    cluster.guests[standby].run("grep ro:Secondary /proc/drbd")?;
    cluster.clients.restart()?;
    poll("the copy is accepted", || cluster.corten(&accept).run())?;
    cluster.wait_for_commits(&[standby])?;
    cluster.guests[primary].power_on()?;
    cluster.settle()?;
    // The machine that has returned has the accepted data too.
    cluster.guests[standby].power_off();
    cluster.wait_for_commits(&[primary])?;
    cluster.clients.check(primary_address)?;
    cluster.guests[standby].power_on()?;
    let tables = cluster.clients.query(primary_address, "SELECT to_regclass('kept'), to_regclass('given_up')")?;
    ensure!(tables == "kept|\n", "{tables}");
    Ok(())
}

fn restart_corten(cluster: &Cluster<'_>) -> Result<()> {
    let ([primary, _], record) = (cluster.settle()?, cluster.record()?);
    let started = || cluster.clients.query(cluster.guests[primary].host.address(), "SELECT pg_postmaster_start_time()");
    let before = started()?;
    cluster.guests.iter().try_for_each(|guest| guest.run("systemctl stop corten").map(drop))?;
    cluster.wait_for_commits(&[primary])?;
    cluster.guests.iter().try_for_each(|guest| guest.run("systemctl start corten").map(drop))?;
    cluster.settle()?;
    ensure!((started()?, cluster.record()?) == (before, record), "the restart has interrupted the volume");
    Ok(())
}

fn expand_and_take_a_snapshot(cluster: &Cluster<'_>) -> Result<()> {
    cluster
        .kubectl(&format!(r#"patch pvc {CLAIM} -p {{"spec":{{"resources":{{"requests":{{"storage":"160Mi"}}}}}}}}"#))?;
    cluster.kubectl(&format!("wait pvc/{CLAIM} --for=jsonpath={{.status.capacity.storage}}=160Mi --timeout=200s"))?;
    cluster.create(
        &json!({"apiVersion": "snapshot.storage.k8s.io/v1", "kind": "VolumeSnapshot", "metadata": {"name": "early"},
        "spec": {"source": {"persistentVolumeClaimName": CLAIM}}}),
    )?;
    cluster.kubectl("wait vs/early --for=jsonpath={.status.readyToUse}=true --timeout=200s").map(drop)
}

/// The other copy has the snapshot and the new size.
fn drain(cluster: &Cluster<'_>) -> Result<()> {
    let [primary, standby] = cluster.settle()?;
    let (node, revision) = (cluster.guests[primary].name(), cluster.record()?.0.revision);
    cluster.kubectl(&format!("drain {node}"))?;
    cluster.wait_for_commits(&[standby])?;
    cluster.kubectl(&format!("uncordon {node}"))?;
    ensure!(cluster.record()?.0.revision == revision, "a copy was not current during the switch");
    let found = cluster.guests[standby]
        .run(&format!("cd {VOLUMES}/../volume-mounts/*; df -m --output=size .; ls snapshots"))?;
    ensure!(found.contains(" 416\n") && found.lines().count() == 3, "{found}");
    cluster.kubectl("delete vs early").map(drop)
}

fn reboot_with_full_disks(cluster: &Cluster<'_>) -> Result<()> {
    let [primary, standby] = cluster.settle()?;
    let fill =
        format!("cd {VOLUMES}; ! fallocate -l 8G filler; ! cat /dev/zero >> filler; test $(stat -f -c %a .) = 0");
    cluster.guests.iter().try_for_each(|guest| guest.run(&fill).map(drop))?;
    cluster.guests[primary].run("systemd-run --on-active=1 --timer-property=AccuracySec=1 systemctl reboot")?;
    cluster.wait_for_commits(&[standby])?;
    cluster.settle()?;
    cluster.guests.iter().try_for_each(|guest| guest.run(&format!("rm {VOLUMES}/filler")).map(drop))
}

/// The snapshot names a holder that is outdated by the time of its restore.
fn restore_the_store(cluster: &Cluster<'_>) -> Result<()> {
    let [first, second] = cluster.settle()?;
    let (lan, snapshot) = (cluster.lan, cluster.lan.outside.dir().join("cluster.snapshot"));
    let isolate = |index: usize| {
        let others = lan.hosts.iter().map(Sandbox::address).filter(|it| *it != cluster.guests[index].host.address());
        cluster.guests[index].block(&Vec::from_iter(others))
    };
    isolate(second)?;
    cluster.expect_state("Degraded")?;
    cluster.corten("snapshot save").args([&snapshot]).run()?;
    cluster.guests[second].block(&[])?;
    cluster.settle()?;
    isolate(first)?;
    cluster.wait_for_commits(&[second])?;

    lan.hosts[..3].iter().try_for_each(|server| server.corten("down", [""; 0]).timeout(TIMEOUT).run().map(drop))?;
    isolate(second)?;
    cluster.corten("snapshot restore").args([&snapshot]).run()?;
    lan.server().resume()?;
    cluster.guests[first].block(&[cluster.guests[second].host.address()])?;
    cluster.expect_state("Unavailable: waiting for")?;
    cluster.expect_why("No copy of claim")?;
    cluster.guests.iter().try_for_each(|guest| guest.block(&[]))?;
    lan.hosts[1..3].iter().try_for_each(|server| lan.join_server(server).map(drop))?;
    cluster.settle().map(drop)
}

fn restore_a_backup(cluster: &mut Cluster<'_>) -> Result<()> {
    let dir = cluster.lan.outside.dir();
    std::fs::write(dir.join("password"), "test")?;
    let flags = ["--repository".into(), dir.join("repository"), "--password-file".into(), dir.join("password")];
    let address = cluster.guests[cluster.settle()?[0]].host.address();
    cluster.clients.query(address, "CREATE TABLE saved ()")?;
    cluster.corten("backup create").args(&flags).run()?;
    cluster.clients.query(address, "DROP TABLE saved")?;
    cluster.stop_database()?;
    cluster.corten(&format!("backup restore latest --namespace default --claim {CLAIM} --yes")).args(&flags).run()?;
    cluster.start_database()?;
    cluster.clients.query(cluster.guests[cluster.settle()?[0]].host.address(), "SELECT FROM saved")?;
    let listed = cluster.corten("volume ls").run()?;
    ensure!(listed.matches("Orphaned").count() == 2 && listed.contains("Bound"), "{listed}");
    Ok(())
}

fn convert(cluster: &Cluster<'_>) -> Result<()> {
    let [primary, _] = cluster.settle()?;
    cluster.corten(&format!("volume move default/{CLAIM} --class local-volume")).run()?;
    cluster.wait_for_commits(&[primary])?;
    cluster.clients.check(cluster.guests[primary].host.address())?;
    expect_no_device(cluster)?;
    cluster
        .guests
        .iter()
        .try_for_each(|guest| guest.run(&format!("rm {VOLUMES}/*.replica {VOLUMES}/.*.replica")).map(drop))?;
    cluster.corten(&format!("volume move default/{CLAIM} --class {CLASS}")).run()?;
    cluster.settle().map(drop)
}

fn delete(cluster: &Cluster<'_>) -> Result<()> {
    cluster.kubectl("annotate pv --all corten.dev/retain-until-")?;
    cluster.kubectl(&format!("delete statefulset/db pvc/{CLAIM}"))?;
    poll("the volume is deleted", || cluster.volume().err().context("it exists"))?;
    expect_no_device(cluster)?;
    let find = format!("find {VOLUMES} -name '*.replica'");
    cluster.guests.iter().try_for_each(|guest| guest.run(&format!("test -z \"$({find})\"")).map(drop))
}

fn expect_no_device(cluster: &Cluster<'_>) -> Result<()> {
    let script = "! grep cs: /proc/drbd && ! pgrep -x corten-relay";
    poll("no device and no relay is left", || cluster.guests.iter().try_for_each(|guest| guest.run(script).map(drop)))
}
