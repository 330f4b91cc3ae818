//! Seeded faults of machines, disks and the network.

use std::time::{Duration, Instant};

use corten_e2e::replicated::{Disk, Guest, TIMEOUT};

use super::*;

const FAULTS: usize = 30;

#[derive(Clone, Copy, Debug)]
enum Fault {
    PowerOff,
    /// The machine reaches no other one. Its clients still reach it.
    Isolate,
    /// The two machines reach the servers, but not each other.
    Split,
    Fail(Disk),
    KillRelay,
    PowerOffBoth,
}

/// Each comes once on either side, before any comes again.
const ROUND: [Fault; 7] = [
    Fault::PowerOff,
    Fault::Isolate,
    Fault::Split,
    Fault::Fail(Disk::BadSectors),
    Fault::Fail(Disk::Dead),
    Fault::KillRelay,
    Fault::PowerOffBoth,
];
const SECOND_FAULTS: [Fault; 4] = [Fault::PowerOff, Fault::Isolate, Fault::Split, Fault::Fail(Disk::BadSectors)];

fn inject(cluster: &mut Cluster<'_>, fault: Fault, index: usize) -> Result<()> {
    let hosts = cluster.lan.hosts.iter().map(Sandbox::address);
    let guest = &cluster.guests[index];
    match fault {
        Fault::PowerOff => cluster.guests[index].power_off(),
        Fault::Isolate => guest.block(&Vec::from_iter(hosts.filter(|address| *address != guest.host.address())))?,
        Fault::Split => guest.block(&[cluster.guests[1 - index].host.address()])?,
        Fault::Fail(disk) => guest.set_disk(disk)?,
        Fault::KillRelay => drop(guest.run("pkill -KILL -x corten-relay")?),
        Fault::PowerOffBoth => cluster.guests.iter_mut().for_each(Guest::power_off),
    }
    Ok(())
}

fn repair(cluster: &mut Cluster<'_>, fault: Fault, index: usize) -> Result<()> {
    match fault {
        Fault::Isolate | Fault::Split => cluster.guests[index].block(&[])?,
        Fault::Fail(Disk::Dead) => cluster.guests[index].power_off(),
        Fault::Fail(_) => cluster.guests[index].set_disk(Disk::Working)?,
        Fault::PowerOff | Fault::KillRelay | Fault::PowerOffBoth => {}
    }
    cluster.guests.iter_mut().try_for_each(Guest::power_on)
}

/// Waits until the copy on a guest catches up. Returns false if it has finished before that was seen.
fn wait_for_resynchronization(cluster: &Cluster<'_>, index: usize) -> Result<bool> {
    cluster.guests[index].wait_for_boot()?;
    let script = "until grep -sE 'cs:Sync|ds:UpToDate/UpToDate' /proc/drbd; do sleep 0.2; done";
    Ok(cluster.guests[index].run(script)?.contains("cs:Sync"))
}

#[test]
fn postgresql_loses_no_commit() {
    let seed = std::env::var_os("CORTEN_SEED").map_or(1, |seed| seed.to_string_lossy().parse().unwrap());
    let mut random = fastrand::Rng::with_seed(seed);
    check(Guests::Workers(2), &json!({}), |cluster| {
        let (mut remaining, mut failovers) = (Vec::new(), Vec::new());
        let (mut faults, mut second_faults) = (0, 0);
        let mut pair = cluster.settle()?;
        while faults + second_faults < FAULTS {
            if remaining.is_empty() {
                remaining = ROUND.iter().flat_map(|fault| [(*fault, 0), (*fault, 1)]).collect();
                random.shuffle(&mut remaining);
            }
            let (fault, role) = remaining.pop().context("no fault")?;
            let (hit, other) = (pair[role], pair[1 - role]);
            faults += 1;
            cluster.log(&format!(
                "fault {}: {fault:?} on the {}",
                faults + second_faults,
                ["primary", "standby"][role]
            ));
            let revision = cluster.record()?.0.revision;
            inject(cluster, fault, hit)?;
            let start = Instant::now();
            if !matches!(fault, Fault::PowerOffBoth) {
                poll("a node has noticed", || (cluster.record()?.0.revision > revision).then_some(()).context("no"))?;
                let survivors =
                    if matches!(fault, Fault::Split | Fault::KillRelay) { vec![hit, other] } else { vec![other] };
                let writer = cluster.wait_for_commits(&survivors)?;
                let elapsed = start.elapsed();
                cluster.clients.check(cluster.guests[writer].host.address())?;
                cluster.log(&format!("{} commits after {elapsed:.1?}", cluster.guests[writer].name()));
                failovers.extend((matches!(fault, Fault::PowerOff) && role == 0).then_some(elapsed));
            }
            repair(cluster, fault, hit)?;
            if random.u8(..3) > 0 && wait_for_resynchronization(cluster, hit)? {
                let (fault, index) = (SECOND_FAULTS[random.usize(..SECOND_FAULTS.len())], random.usize(..2));
                inject(cluster, fault, index)?;
                // It counts only if it came in time.
                let is_in_time = !cluster.record()?.0.copies().all(|copy| copy.current);
                second_faults += usize::from(is_in_time);
                let role = if index == hit { "machine that has returned" } else { "other machine" };
                cluster.log(&format!("{fault:?} on the {role}; during the resynchronization: {is_in_time}"));
                std::thread::sleep(Duration::from_secs(random.u64(5..15)));
                repair(cluster, fault, index)?;
            }
            pair = cluster.settle()?;
        }
        // The standby has not been read since it last caught up.
        cluster.guests[pair[0]].power_off();
        let start = Instant::now();
        let address = cluster.guests[cluster.wait_for_commits(&pair[1..])?].host.address();
        failovers.push(start.elapsed());
        let commits = cluster.clients.check(address)?;
        cluster.clients.query(
            address,
            "CREATE EXTENSION amcheck; SELECT bt_index_check('commits_pkey', true), verify_heapam('commits')",
        )?;
        cluster.log(&format!(
            "seed {seed}: {faults} faults, and {second_faults} during a resynchronization; all {commits} commits were found; \
             from a power-off to commits on the other machine: {failovers:.1?}"
        ));
        ensure!(second_faults > 0, "no fault came during a resynchronization");
        Ok(())
    });
}

/// The smallest cluster: the machine of a copy is also a member of the store.
#[test]
fn a_volume_survives_the_loss_of_a_server() {
    check(Guests::Servers, &json!({}), |cluster| {
        // Afterwards, one of the guests leads the store.
        cluster.lan.server().corten("down", [""; 0]).timeout(TIMEOUT).run()?;
        cluster.lan.server().resume()?;
        for _ in 0..2 {
            let [primary, standby] = cluster.settle()?;
            cluster.guests[primary].power_off();
            let start = Instant::now();
            cluster.wait_for_commits(&[standby])?;
            cluster.log(&format!("the other server commits after {:.1?}", start.elapsed()));
            cluster.guests[primary].power_on()?;
        }
        cluster.settle().map(drop)
    });
}
