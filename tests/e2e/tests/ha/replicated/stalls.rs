//! Faults without an error, and rollbacks. The steps share their machines, which take minutes to start.

use std::fs;
use std::path::Path;
use std::time::Instant;

use corten_e2e::replicated::{CLAIM, Disk, TIMEOUT};

use super::*;

#[test]
fn a_healthy_machine_takes_over_from_one_that_makes_no_progress() {
    check(Guests::Workers(3), &json!({"rebuildAfter": "30s"}), |cluster| {
        end_the_link_during_a_flush(cluster)?;
        hang_the_disk(cluster, false)?;
        hang_the_disk(cluster, true)?;
        break_a_webhook(cluster)?;
        block_the_link(cluster)?;
        roll_back_past_an_expansion(cluster)?;
        roll_back_past_a_restore(cluster)
    });
}

/// DRBD loses a flush that completes while the primary is suspended.
fn end_the_link_during_a_flush(cluster: &Cluster<'_>) -> Result<()> {
    let kill_relay = r"relay=$(pgrep -x corten-relay)
        until grep -qP '^0x\w+\t\d+\t0\tW' /sys/kernel/debug/drbd/resources/*/volumes/0/oldest_requests; do :; done
        kill -9 $relay";
    for is_of_relay in [true, false] {
        let [primary, standby] = cluster.settle()?;
        cluster.guests[primary].set_disk(Disk::SlowFlushes)?;
        let revision = cluster.record()?.0.revision;
        if is_of_relay {
            cluster.guests[primary].run(kill_relay)?;
        } else {
            cluster.guests[standby].set_disk(Disk::BadSectors)?;
        }
        poll("a node has noticed", || (cluster.record()?.0.revision > revision).then_some(()).context("no"))?;
        cluster.wait_for_commits(&[primary, standby])?;
        [primary, standby].iter().try_for_each(|index| cluster.guests[*index].set_disk(Disk::Working))?;
    }
    Ok(())
}

fn hang_the_disk(cluster: &mut Cluster<'_>, adds_flush: bool) -> Result<()> {
    let [primary, standby] = cluster.settle()?;
    cluster.guests[primary].run("dmsetup suspend --nolockfs --noudevsync volumes")?;
    if adds_flush {
        cluster.guests[primary].run("sync /dev/drbd0 > /dev/null 2>&1 &")?;
    }
    let start = Instant::now();
    let listed = cluster.corten("volume ls").output()?.all();
    ensure!(listed.contains(&format!("{}: the disk of its volumes", cluster.guests[primary].name())), "{listed}");
    cluster.wait_for_commits(&[standby])?;
    cluster.log(&format!("commits continue {:.1?} after a disk began to hang", start.elapsed()));
    cluster.expect_why("does not respond")?;
    cluster.guests[primary]
        .run("dmsetup resume --nolockfs --noudevsync volumes; sync -f /var/lib/corten/agent/volumes")?;
    // The database's own request may have been a flush too.
    let needs_restart = poll("the copy has left its role, or cannot", || {
        let state = cluster.guests[primary].run("cat /proc/drbd")?;
        let is_stuck = state.contains("ro:Primary");
        ensure!(!is_stuck || cluster.why()?.contains("restart that machine"), "{state}");
        Ok(is_stuck)
    })?;
    ensure!(needs_restart || !adds_flush, "DRBD has completed the flush");
    let log = cluster.guests[primary].run("dmesg")?;
    ensure!(log.matches("Call Trace").count() == log.matches("blocked for more than").count(), "{log}");
    if needs_restart {
        cluster.log("the disk hung in a flush, so its machine needs a restart");
        cluster.guests[primary].power_off();
        cluster.guests[primary].power_on()?;
    }
    cluster.settle()?;
    wait_for_cleanup(cluster)
}

fn break_a_webhook(cluster: &mut Cluster<'_>) -> Result<()> {
    let [primary, standby] = cluster.settle()?;
    let rule =
        json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["*"], "resources": ["persistentvolumes"]});
    let webhook = json!({"name": "policy.example.com", "admissionReviewVersions": ["v1"], "sideEffects": "None", "rules": [rule],
        "failurePolicy": "Fail", "clientConfig": {"service": {"namespace": "default", "name": "gone"}}});
    cluster
        .create(&json!({"apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration",
        "metadata": {"name": "policy"}, "webhooks": [webhook]}))?;
    cluster.guests[primary].power_off();
    cluster.wait_for_commits(&[standby])?;
    cluster.kubectl("delete validatingwebhookconfiguration policy")?;
    cluster.guests[primary].power_on()?;
    cluster.settle().map(drop)
}

fn block_the_link(cluster: &Cluster<'_>) -> Result<()> {
    let [primary, standby] = cluster.settle()?;
    poll("all nodes are Ready", || cluster.kubectl("wait nodes --all --for=condition=Ready"))?;
    cluster.guests[standby].block(&[cluster.guests[primary].host.address()])?;
    let start = Instant::now();
    cluster.expect_why("cannot connect to the other one")?;
    expect_copy(cluster, 3 - primary - standby)?;
    cluster.log(&format!("the third machine has a copy {:.1?} after the link was blocked", start.elapsed()));
    cluster.guests[standby].block(&[])
}

/// Without the replaced store, only the copies know their size.
fn roll_back_past_an_expansion(cluster: &mut Cluster<'_>) -> Result<()> {
    let snapshot = cluster.lan.outside.dir().join("small.snapshot");
    wait_for_cleanup(cluster)?;
    cluster.corten("snapshot save").args([&snapshot]).run()?;
    cluster
        .kubectl(&format!(r#"patch pvc {CLAIM} -p {{"spec":{{"resources":{{"requests":{{"storage":"160Mi"}}}}}}}}"#))?;
    cluster.kubectl(&format!("wait pvc/{CLAIM} --for=jsonpath={{.status.capacity.storage}}=160Mi --timeout=200s"))?;
    roll_back(cluster, &snapshot, false)?;
    let [primary, standby] = cluster.settle()?;
    cluster.guests[standby].power_off();
    expect_copy(cluster, 3 - primary - standby)?;
    cluster.guests[standby].power_on()
}

fn roll_back_past_a_restore(cluster: &mut Cluster<'_>) -> Result<()> {
    let dir = cluster.lan.outside.dir();
    wait_for_cleanup(cluster)?;
    fs::write(dir.join("password"), "test")?;
    let flags = ["--repository".into(), dir.join("repository"), "--password-file".into(), dir.join("password")];
    cluster.corten("backup create").args(&flags).run()?;
    cluster.corten("snapshot save").args([dir.join("early.snapshot")]).run()?;
    cluster.stop_database()?;
    cluster.corten(&format!("backup restore latest --namespace default --claim {CLAIM} --yes")).args(&flags).run()?;
    cluster.start_database()?;
    cluster.clients.query(cluster.guests[cluster.settle()?[0]].host.address(), "CREATE TABLE later ()")?;

    for has_store in [true, false] {
        roll_back(cluster, &dir.join("early.snapshot"), has_store)?;
        if !has_store {
            cluster.expect_why("has newer data")?;
            let hold = cluster.volume()?["metadata"]["annotations"]["corten.dev/data-hold"].to_string();
            let node = cluster
                .guests
                .iter()
                .map(|guest| guest.name())
                .find(|name| hold.contains(name))
                .context(hold.clone())?;
            cluster.corten(&format!("volume accept default/{CLAIM} --node {node} --yes")).run()?;
        }
        cluster.clients.query(cluster.guests[cluster.settle()?[0]].host.address(), "SELECT FROM later")?;
    }
    Ok(())
}

fn roll_back(cluster: &Cluster<'_>, snapshot: &Path, keeps_store: bool) -> Result<()> {
    let lan = cluster.lan;
    lan.hosts[..3].iter().try_for_each(|server| server.corten("down", [""; 0]).timeout(TIMEOUT).run().map(drop))?;
    if !keeps_store {
        fs::remove_dir_all(lan.server().data_dir().join("store"))?;
    }
    cluster.corten("snapshot restore").args([snapshot]).run()?;
    lan.server().resume()?;
    lan.hosts[1..3].iter().try_for_each(|server| lan.join_server(server).map(drop))?;
    // Until its nodes have read it, the record is that of the earlier epoch.
    let info: Value = serde_json::from_str(&cluster.kubectl("get --raw /corten/v1/cluster-info")?)?;
    poll("the record is current", || (info["epoch"] == cluster.record()?.0.epoch).then_some(()).context("it is not"))
}

/// Waits until a guest has one of two current copies.
fn expect_copy(cluster: &Cluster<'_>, index: usize) -> Result<()> {
    poll("the third machine has a current copy", || {
        let (record, _) = cluster.record()?;
        ensure!(record.copies().any(|copy| copy.current && copy.node == cluster.guests[index].name()), "{record}");
        Ok(())
    })?;
    cluster.settle().map(drop)
}

fn wait_for_cleanup(cluster: &Cluster<'_>) -> Result<()> {
    poll("the replaced copy is deleted", || cluster.record()?.0.retired.is_empty().then_some(()).context("it is not"))
}
