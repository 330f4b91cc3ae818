//! The main path, for the default profile.

use anyhow::{Result, ensure};
use corten_e2e::alerts::corten;
use corten_e2e::cluster::TIMEOUT;
use corten_e2e::servers::leader;
use corten_testkit::{Sandbox, eventually};

use super::{check, containers, deploy, live_addresses, read, schedule_pod, start, wait_for_endpoints, write};

#[test]
fn a_running_server_grows_to_three_and_survives_its_leader() {
    check(3, |lan| {
        start(lan, 1)?;
        let (before, pid) = (deploy(lan.server())?, lan.server().pid()?);
        lan.hosts[1..].iter().try_for_each(|host| lan.join_server(host).map(drop))?;
        let first = leader(&lan.hosts)?;
        wait_for_endpoints(lan.server(), &live_addresses(&lan.hosts))?;
        assert_eq!((containers(&lan.hosts[2])?, lan.server().pid()?), (before.clone(), pid));

        let [old, survivor, other] = [0, 1, 2].map(|distance| &lan.hosts[(first + distance) % 3]);
        write(old, "before")?;
        old.kill()?;
        let second = leader(&lan.hosts)?;
        [survivor, other].iter().try_for_each(|it| check_jobs(it, it.node_name() == lan.hosts[second].node_name()))?;
        read(survivor, "before")?;
        write(survivor, "after")?;
        schedule_pod(survivor, "new", other)?;

        old.resume()?;
        read(old, "after")?;
        assert_eq!(containers(old)?, before);
        Ok(())
    });
}

/// Every server reconciles the options, and only the leader runs its jobs.
fn check_jobs(server: &Sandbox, is_leader: bool) -> Result<()> {
    let (elected, led) = if is_leader { ("Running", "Waiting") } else { ("Standby", "Standby") };
    eventually("the jobs are in their states", TIMEOUT, || {
        let table = corten(server, &["status", "--jobs"]).run()?;
        let has = |(job, state)| table.lines().any(|line| line.split_whitespace().take(2).eq([job, state]));
        ensure!([("options", "Waiting"), ("controllers", elected), ("reboots", led)].into_iter().all(has), "{table}");
        Ok(())
    })
}
