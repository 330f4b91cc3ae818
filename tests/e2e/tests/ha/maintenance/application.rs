//! Three servers and a worker under load.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use corten_e2e::application::{Application, DATABASE_HOST};
use corten_e2e::cluster::TIMEOUT;
use corten_e2e::failover::{Load, Target};
use corten_e2e::publisher::Publisher;
use corten_e2e::servers::{Writes, leader};
use corten_testkit::Lan;

use super::{CRASH, containers, ensure_runs, mentions, upgrade, upgrade_to, wait_until_clean};

/// The load takes a quarter of two cores, because four nodes that verify and unpack a release need the rest.
const INTERVAL: Duration = Duration::from_millis(600);

#[test]
fn no_request_fails_and_no_write_is_lost_in_a_crash_an_upgrade_and_a_rollback() {
    let Some(mut application) = Application::new(1) else { return };
    if let Err(error) = check(&mut application) {
        panic!("{error:?}\n{}", application.describe());
    }
}

fn check(application: &mut Application) -> Result<()> {
    let publisher = Publisher::new(&application.lan.outside.dir().join("releases"))?;
    let old = application.lan.outside.program().to_owned();
    let crashing = publisher.publish_script("crashing", CRASH, |_| {})?;
    let release = publisher.publish_build("next", &old)?;
    publisher.start(&mut application.lan, 3, &[])?;
    application.deploy()?;
    let lan = &application.lan;
    serves_throughout(lan, 1, || {
        mentions(&upgrade_to(lan.server(), &crashing).fail()?, &["the new binary has failed", "SIGSEGV"])?;
        ensure_runs(&lan.hosts, &old)?;
        let first_leader = lan.hosts[leader(&lan.hosts[..3])?].node_name();
        let output = upgrade_to(lan.server(), &release).run()?;
        let order = Vec::from_iter(output.lines().filter_map(|line| line.trim().strip_suffix(": running")));
        ensure!(order.len() == 4 && order[2..] == [first_leader, "node-4"], "{output}");
        ensure_runs(&lan.hosts, &publisher.binary("next")?)?;
        upgrade(&lan.hosts[1], "rollback").run()?;
        ensure_runs(&lan.hosts, &old)
    })?;
    wait_until_clean(&lan.hosts)?;
    application.verify("an upgrade and its rollback")
}

/// Checks that no request fails, no write is lost and no container restarts during a procedure. Each database has this
/// many rows.
pub(super) fn serves_throughout(lan: &Lan, rows: usize, procedure: impl FnOnce() -> Result<()>) -> Result<()> {
    let before = containers(lan.server())?;
    let targets = [0, 1, 2].map(|index| Target {
        address: lan.hosts[index].address().parse().unwrap(),
        host: DATABASE_HOST,
        path: format!("/cgi-bin/rows/db-{index}"),
        interval: INTERVAL,
        timeout: Duration::from_secs(5),
    });
    Load::during(&lan.outside, targets, |loads| {
        let start = Instant::now();
        let writes = Writes::during(&lan.outside, &lan.hosts[..3], INTERVAL, procedure)?;
        let end = Instant::now();
        loads.iter().try_for_each(|load| load.recovery(end, TIMEOUT).map(drop))?;
        let requests: Vec<_> = loads.iter().flat_map(|load| load.since(start)).collect();
        // The application reports a database error with status 200.
        let expected = Vec::from_iter((1..=rows).map(|row| row.to_string())).join("\n");
        let failed = requests.iter().filter(|request| request.outcome.as_ref() != Ok(&expected));
        let failed: Vec<_> = failed.map(|request| (request.started - start, &request.outcome)).collect();
        eprintln!("{} of {} requests failed in {:.1?}; {writes:?}", failed.len(), requests.len(), end - start);
        ensure!(failed.is_empty(), "{failed:?}");
        Ok(())
    })?;
    assert_eq!(containers(lan.server())?, before);
    Ok(())
}
