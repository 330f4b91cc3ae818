//! `corten volume import` into a replicated claim.

use corten_e2e::replicated::{CLAIM, VOLUMES, claim};
use corten_testkit::Program;

use super::*;

#[test]
fn imported_data_reaches_both_copies() {
    check(Guests::Workers(2), &json!({}), |cluster| {
        let [primary, _] = cluster.settle()?;
        let (address, archive) = (cluster.guests[primary].host.address(), cluster.lan.outside.dir().join("data.tgz"));
        cluster.clients.stop();
        cluster.clients.query(address, "CREATE TABLE imported (); CHECKPOINT")?;
        let export = format!("cd {VOLUMES}/../volume-mounts/*/*/postgres/..; tar c . | gzip -1 | base64");
        let export = cluster.guests[primary].run(&export)?;
        Program::new(["sh", "-c", "base64 -d > $0"]).args([&archive]).input(export).run()?;
        cluster.clients.query(address, "DROP TABLE imported")?;

        // The other copy still has the previous data.
        let import = format!("volume import default/{CLAIM} {} --yes", archive.display());
        cluster.stop_database()?;
        cluster.corten(&import).run()?;
        check_both_copies(cluster)?;

        cluster.stop_database()?;
        cluster.kubectl(&format!("delete pvc/{CLAIM}"))?;
        poll("the volume is deleted", || cluster.volume().err().context("it exists"))?;
        cluster.create(&claim(CLAIM, "128Mi"))?;
        cluster.corten(&import).args(["--node", cluster.guests[primary].name()]).run()?;
        check_both_copies(cluster)
    });
}

/// Starts the database, and looks for the imported table before and after a switch to the other copy.
fn check_both_copies(cluster: &mut Cluster<'_>) -> Result<()> {
    cluster.start_database()?;
    let [primary, standby] = cluster.settle()?;
    let find_table = |index: usize| cluster.clients.query(cluster.guests[index].host.address(), "SELECT FROM imported");
    find_table(primary)?;
    let node = cluster.guests[primary].name();
    cluster.kubectl(&format!("drain {node}"))?;
    cluster.wait_for_commits(&[standby])?;
    find_table(standby)?;
    cluster.kubectl(&format!("uncordon {node}")).map(drop)
}
