//! PostgreSQL on a replicated volume beside DRBD that is set up by hand, its failover, and the memory of idle copies.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use corten_e2e::replicated::{self, Cluster, Guest, Guests, TIMEOUT, VOLUMES, claim, poll, postgres};
use serde_json::json;

use super::figures::{Figure, Figures};
use super::volumes::parse_rate;

const SETTLING: Duration = Duration::from_secs(20);
const PORT: u16 = 5432;
const PEER_PORT: u16 = 5433;
/// The number of clients, the rate on DRBD by hand, and the share of it on a replicated volume.
const RATES: [(u32, Figure, Figure); 2] = [
    (
        1,
        Figure::without_goal(0, "pgbench, 1 client: DRBD by hand", "tps"),
        Figure::at_least(1, "pgbench, 1 client: replicated, of that rate", "%", 90.0),
    ),
    (
        8,
        Figure::without_goal(2, "pgbench, 8 clients: DRBD by hand", "tps"),
        Figure::at_least(3, "pgbench, 8 clients: replicated, of that rate", "%", 90.0),
    ),
];
const TAKEOVER: Figure = Figure::without_goal(4, "from a power-off until the other node has the volume", "s");
const FAILOVER: Figure = Figure::at_most(5, "from a power-off to commits on the other node", "s", 30.0);
const MEMORY: Figure = Figure::at_most(6, "ten idle volumes: kernel and anonymous memory of their node", "MiB", 50.0);
const MODULE: Figure = Figure::without_goal(7, "the module, as drbd-utils loads it at boot", "MiB");

/// The same layers as a replicated volume's, with a direct connection that is not encrypted.
const ATTACH: &str = "PATH=$PATH:/lib/drbd; fallocate -l 768M hand; fallocate -l 4M hand.metadata
    data=$(losetup --find --show --direct-io=on hand); metadata=$(losetup --find --show --direct-io=on hand.metadata)
    drbdmeta --force 99 v08 $metadata flex-external create-md
    drbdsetup-84 new-resource hand; drbdsetup-84 new-minor hand 99 0; drbdsetup-84 attach 99 $data $metadata flexible";
const MOUNT: &str = "PATH=$PATH:/lib/drbd; drbdsetup-84 wait-connect 99
    drbdsetup-84 new-current-uuid 99 --clear-bitmap; drbdsetup-84 primary 99
    mkfs.btrfs --quiet --nodiscard --mixed --metadata=single --data=single /dev/drbd99
    mount --mkdir -o noatime,nodiscard,nodatacow /dev/drbd99 /srv/hand; chmod 777 /srv/hand";

/// Returns a Markdown table.
pub(crate) fn replicated(runs: usize) -> Result<String> {
    let mut figures = Figures::default();
    let measure = |cluster: &mut Cluster<'_>| {
        memory(cluster, &mut figures)?;
        throughput(cluster, runs, &mut figures)?;
        (0..runs).try_for_each(|_| failover(cluster, &mut figures))
    };
    replicated::run(Guests::Workers(2), &json!({}), measure).context("the benchmark cannot run here")??;
    Ok(figures.table())
}

fn memory(cluster: &Cluster<'_>, figures: &mut Figures) -> Result<()> {
    let guest = &cluster.guests[0];
    let with_module = used_memory(guest)?;
    guest.run("rmmod drbd")?;
    let unused = used_memory(guest)?;
    figures.add(MODULE, with_module - unused);
    guest.run("modprobe drbd")?;
    let before = used_memory(guest)?;
    for number in 0..10 {
        let mut claim = claim(&format!("idle-{number}"), "1Mi");
        claim["metadata"]["annotations"] = json!({"volume.kubernetes.io/selected-node": guest.name()});
        cluster.create(&claim)?;
        // The emulators copy a few megabytes per second in all.
        cluster.kubectl(&format!("wait pvc/idle-{number} --for=condition=Replicated --timeout=380s"))?;
    }
    figures.add(MEMORY, used_memory(guest)? - before);
    cluster.kubectl("delete pvc --all")?;
    cluster.kubectl("wait pv --all --for=delete --timeout=300s").map(drop)
}

/// Returns the MiB that are neither free nor the cache of a file.
fn used_memory(guest: &Guest<'_>) -> Result<f64> {
    std::thread::sleep(SETTLING);
    // MemFree lacks the free pages on the per-CPU lists, which can be 50 MiB.
    let sum = r"/^MemTotal:/ { n += $2 } /^(MemFree|Active\(file\)|Inactive\(file\)):/ { n -= $2 }
        /^ +count:/ { n -= 4 * $2 } END { print n / 1024 }";
    Ok(guest.run(&format!("awk '{sum}' /proc/meminfo /proc/zoneinfo"))?.trim().parse()?)
}

fn throughput(cluster: &mut Cluster<'_>, runs: usize, figures: &mut Figures) -> Result<()> {
    let pair = cluster.create_database("512Mi")?.map(|index| &cluster.guests[index]);
    cluster.clients.stop();
    for (guest, peer) in [(pair[0], pair[1]), (pair[1], pair[0])] {
        let [own, peer] = [guest, peer].map(|it| format!("ipv4:{}:7789", it.host.address()));
        guest.run(&format!("cd {VOLUMES}; {ATTACH}; drbdsetup-84 connect hand {own} {peer} --protocol=C"))?;
    }
    pair[0].run(MOUNT)?;
    let mut spec = postgres(PEER_PORT);
    (spec["nodeName"], spec["volumes"]) =
        (json!(pair[0].name()), json!([{"name": "data", "hostPath": {"path": "/srv/hand"}}]));
    cluster.create(&json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "hand"}, "spec": spec}))?;
    let pgbench = |port: u16, options: &str| {
        let connection = format!("host={} port={port} user=postgres password=test", pair[0].host.address());
        cluster.lan.outside.inside(["pgbench"]).args(options.split(' ')).args([connection]).timeout(TIMEOUT).run()
    };
    for port in [PORT, PEER_PORT] {
        poll("the tables are filled", || pgbench(port, "--initialize --quiet --scale=2"))?;
    }
    for _ in 0..runs {
        for (clients, plain, share) in RATES {
            let rate = |port| parse_rate(&pgbench(port, &format!("-n -c {clients} -T 10"))?);
            let by_hand = rate(PEER_PORT)?;
            figures.add(plain, by_hand);
            figures.add(share, 100.0 * rate(PORT)? / by_hand);
        }
    }
    cluster.kubectl("delete pod hand")?;
    cluster.clients.query(pair[0].host.address(), "CHECKPOINT")?;
    cluster.clients.restart()
}

fn failover(cluster: &mut Cluster<'_>, figures: &mut Figures) -> Result<()> {
    let [primary, standby] = cluster.settle()?;
    cluster.guests[primary].power_off();
    let start = Instant::now();
    poll("the other node has the volume", || (cluster.record()?.1 == standby).then_some(()).context("no"))?;
    figures.add(TAKEOVER, start.elapsed().as_secs_f64());
    cluster.wait_for_commits(&[standby])?;
    figures.add(FAILOVER, start.elapsed().as_secs_f64());
    cluster.guests[primary].power_on()
}
