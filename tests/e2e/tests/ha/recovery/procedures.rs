//! Each procedure starts and ends with three running servers, and verifies the application's rows.

use anyhow::{Result, ensure};
use corten_e2e::application::{Application, BUILDER};
use corten_e2e::cluster::{TIMEOUT, kubectl};
use corten_e2e::manual::Page;
use corten_e2e::servers::{leader, member, members};
use corten_testkit::{Sandbox, eventually};

use crate::objects::{config_maps, confine, corten, create_config_maps, refuses};
use crate::repair::{flip, store_files};

const SERVERS: &str = "operations/high-availability.md";
const BACKUP: &str = "operations/snapshots.md";

/// Runs a block of snapshots.md. The backup directory is on the machine outside the cluster.
pub(super) fn backup(application: &Application, host: &Sandbox, block: &str) -> Result<String> {
    let mut page = Page::load(BACKUP)?;
    confine(&mut page, host, &application.lan.outside)?;
    page.run(host, block)
}

fn join(host: &Sandbox, server: &Sandbox, block: &str) -> Result<()> {
    let mut page = Page::load(SERVERS)?;
    let token = page.run(server, "corten token create --server")?;
    page.replace("TOKEN", token.trim());
    page.replace("192.0.2.1", server.address());
    page.run(host, block).map(drop)
}

fn join_again(host: &Sandbox, server: &Sandbox) -> Result<()> {
    join(host, server, "--server --token TOKEN")
}

fn servers(application: &Application) -> [&Sandbox; 3] {
    [0, 1, 2].map(|index| &application.lan.hosts[index])
}

fn verify(application: &mut Application, after: &str) -> Result<()> {
    leader(&application.lan.hosts[..3])?;
    ensure!(members(application.lan.server())?.len() == 3);
    application.verify(after)
}

pub(super) fn roll_back(application: &mut Application) -> Result<()> {
    backup(application, application.lan.server(), "save /mnt/backup/cluster.snapshot")?;
    verify(application, "a snapshot")?;
    restore_in_place(application)
}

/// Restores the snapshot that was saved last.
pub(super) fn restore_in_place(application: &mut Application) -> Result<()> {
    let [first, second, third] = servers(application);
    let restore = || backup(application, first, "corten down\ncorten snapshot restore");
    create_config_maps(first, "discarded", 1, 10)?;
    let refusal = restore().unwrap_err().to_string();
    ensure!(refusal.contains("still runs on node-2 and node-3"), "{refusal}");
    [second, third].iter().try_for_each(|host| corten(host, "down").run().map(drop))?;
    restore()?;
    [second, third].iter().try_for_each(|host| join_again(host, first))?;
    ensure!(config_maps(third, "discarded")?.is_empty());
    verify(application, "a rollback")
}

/// As with the systemd service: the pods keep running.
pub(super) fn replace_a_damaged_store(application: &mut Application) -> Result<()> {
    let (server, damaged) = (application.lan.server(), &application.lan.hosts[BUILDER]);
    let databases = || damaged.leftovers().into_iter().filter(|line| is_postmaster(line)).collect::<Vec<_>>();
    let before = databases();
    damaged.terminate()?;
    store_files(damaged, "ckp")?.iter().try_for_each(|file| flip(file))?;
    store_files(damaged, "wal")?.iter().try_for_each(std::fs::remove_file)?;
    ensure!(corten(damaged, "store verify").fail()?.contains("corten join --server"));
    damaged.join_as_server(server)?.run()?;
    ensure!(before.len() == 1 && databases() == before, "{before:?} became {:?}", databases());
    verify(application, "the replacement of a damaged store")
}

/// A backend has its parent's command line for a moment, as after each readiness probe.
fn is_postmaster(leftover: &str) -> bool {
    let parent = || {
        let pid = leftover.strip_prefix("process ")?.split(':').next()?;
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        let parent = status.lines().find_map(|line| line.strip_prefix("PPid:"))?.trim();
        std::fs::read_to_string(format!("/proc/{parent}/comm")).ok()
    };
    leftover.contains("postgres -h") && parent().is_some_and(|name| name.trim() != "postgres")
}

pub(super) fn remove_and_add_a_server(application: &mut Application) -> Result<()> {
    let [first, _, third] = servers(application);
    let output = third.corten("reset", [""; 0]).input("n\n").fail()?;
    ensure!(output.contains(" MiB  pvc-") && output.contains("(claim demo/data-db-"), "{output}");
    Page::load(SERVERS)?.run(first, "corten member remove")?;
    join_again(third, first)?;
    verify(application, "the return of a removed server")
}

pub(super) fn recover_from_the_loss_of_a_majority(application: &mut Application) -> Result<()> {
    let [first, second, survivor] = servers(application);
    [first, second].iter().try_for_each(|host| host.power_off())?;
    Page::load(SERVERS)?.run(survivor, "corten member recover")?;
    for host in [first, second] {
        let error = host.corten("up", ["--detach"]).fail()?;
        ensure!(error.contains(&format!("corten join {} --server", survivor.url())), "{error}");
        join_again(host, survivor)?;
    }
    verify(application, "a recovery")
}

/// Only a server without peers is repaired. The others are given up, and come back after all: with running
/// pods, and in an order that gives each the pod CIDR of the other.
pub(super) fn repair_the_last_store(application: &mut Application) -> Result<()> {
    let [survivor, second, third] = servers(application);
    [second, third].iter().try_for_each(|host| host.kill())?;
    let mut page = Page::load(SERVERS)?;
    page.run(survivor, "corten member recover")?;
    page.run(survivor, "kubectl delete node")?;
    backup(application, survivor, "corten store rotate-key")?;
    // An odd number, so that the middle of the log is not the padding between two of them.
    create_config_maps(survivor, "partly-lost", 21, 100_000)?;
    survivor.power_off()?;
    flip(&store_files(survivor, "wal")?.pop().unwrap())?;
    refuses(survivor, &corten(survivor, "store verify"), "later writes are lost")?;
    backup(application, survivor, "corten store repair")?;
    [third, second].iter().try_for_each(|host| host.join_as_server(survivor)?.run().map(drop))?;
    verify(application, "a repair")
}

pub(super) fn change_all_addresses(application: &mut Application) -> Result<()> {
    for (index, address) in ["172.30.0.11", "172.30.0.12", "172.30.0.13"].into_iter().enumerate() {
        application.lan.hosts[index].power_off()?;
        application.lan.renumber(index, address)?;
    }
    let [first, second, third] = servers(application);
    first.resume()?;
    let mut page = Page::load(SERVERS)?;
    page.replace("198.51.100.1", first.address());
    [second, third].iter().try_for_each(|host| page.run(host, "198.51.100.1").map(drop))?;
    verify(application, "a change of all addresses")
}

/// The first server is replaced by a spare machine, from a snapshot and an archive of its volumes.
pub(super) fn restore_on_a_new_machine(application: &mut Application, spare: usize) -> Result<()> {
    backup(application, application.lan.server(), "save /mnt/backup/cluster.snapshot")?;
    servers(application).iter().try_for_each(|host| host.power_off())?;
    application.lan.hosts.swap(0, spare);
    application.lan.hosts[0].rename("node-1");
    let [new, second, third] = servers(application);
    crate::objects::copy_volumes(&application.lan.hosts[spare], new)?;
    backup(application, new, "kubectl get nodes")?;
    [second, third].iter().try_for_each(|host| join_again(host, new))?;
    verify(application, "a restore on a new machine")
}

/// The third server and its disk are gone. Its database must not start again empty.
pub(super) fn replace_a_lost_machine(application: &mut Application, spare: usize) -> Result<()> {
    application.lan.hosts[2].power_off()?;
    // Sandboxes share a file system, on which the new machine would find the volume.
    application.lan.hosts[2].corten("reset", ["--yes"]).run()?;
    let database = application.lose_disk("node-3")?;
    application.lan.hosts.swap(2, spare);
    application.lan.hosts[2].rename("node-3");
    let [first, _, new] = servers(application);
    member(first, &["remove", "node-3"]).run()?;
    join(new, first, "--token TOKEN --server")?;
    eventually("the lost volume is reported", 3 * TIMEOUT, || {
        let selector = format!("--field-selector=reason=FailedMount,involvedObject.name={database}");
        let events = kubectl(first, &["get", "events", &selector])?;
        ensure!(events.contains("data is missing") && events.contains(new.name()), "{events}");
        Ok(())
    })?;
    kubectl(first, &["wait", "--for=condition=Ready=false", "pod", &database])?;
    verify(application, "the loss of a machine")
}
