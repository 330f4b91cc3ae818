//! Snapshots from before, during and after a rotation.

use anyhow::ensure;
use corten_e2e::cluster::TIMEOUT;
use corten_testkit::{Sandbox, eventually};

use super::{accepts, certificate, copy_pki, follows, mentions, on_lan, rotate, status, trusted_cas};
use crate::objects::corten;

#[test]
fn a_restore_never_takes_a_server_back_to_older_keys() {
    on_lan(3, |lan| {
        let [server, worker, spare] = [0, 1, 2].map(|index| &lan.hosts[index]);
        let snapshot = |host: &Sandbox, verb: &str, name: &str| {
            corten(host, &format!("snapshot {verb}")).args([lan.outside.dir().join(name)]).run()
        };
        server.start()?;
        lan.join(worker)?;
        let old_admin = certificate(&copy_pki(server)?, "admin");
        snapshot(server, "save", "before")?;
        rotate(server, "--yes --until renew").run()?;
        snapshot(server, "save", "during")?;
        let roll_back = |name: &str, stage: &str| {
            server.terminate()?;
            mentions(&snapshot(server, "restore", name)?, &["keeps its current CA"])?;
            server.resume()?;
            assert_eq!(status(server, "stage")?, stage);
            anyhow::Ok(())
        };
        roll_back("before", "issue")?;
        rotate(server, "--observe 0s").run()?;
        snapshot(server, "save", "after")?;
        for name in ["during", "before"] {
            roll_back(name, "done")?;
            ensure!(!accepts(server, &old_admin)? && server.token(["list", "-o", "json"]).run()?.trim() == "[]");
            eventually("the worker is connected", TIMEOUT, || follows(worker, server))?;
        }

        // A new machine has only the snapshot's keys.
        [server, worker].into_iter().try_for_each(Sandbox::terminate)?;
        snapshot(spare, "restore", "before")?;
        spare.start()?;
        ensure!(accepts(spare, &old_admin)?);
        spare.terminate()?;
        snapshot(spare, "restore", "during")?;
        spare.start()?;
        assert_eq!(status(spare, "stage")?, "renew");
        spare.kubectl(["delete", "node", "node-1", "node-2"]).run()?;
        rotate(spare, "--observe 0s").run()?;
        assert_eq!(trusted_cas(spare)?, trusted_cas(server)?);
        corten(spare, "reset --yes").run()?;
        snapshot(spare, "restore", "after")?;
        snapshot(spare, "restore", "before")?;
        spare.start()?;
        ensure!(!accepts(spare, &old_admin)? && accepts(spare, &certificate(&server.data_dir().join("pki"), "admin"))?);
        Ok(())
    });
}
