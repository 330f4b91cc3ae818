//! Revocation during an upgrade.

use std::fs;

use corten_e2e::cluster::TIMEOUT;
use corten_e2e::releases;
use corten_e2e::servers::leader;
use corten_testkit::eventually;

use super::{ADD_DEV, root};
use crate::servers::{assert_mentions, check};

#[test]
fn an_upgrade_must_reach_all_servers_first() {
    let Some(released) = releases::binary(releases::SECOND) else { return };
    check(3, |lan| {
        let current = lan.server().program().to_owned();
        lan.hosts.iter_mut().for_each(|host| drop(host.set_program(&released)));
        lan.start_servers(2, &[])?;
        lan.join(&lan.hosts[2])?;
        let copy = lan.outside.kubeconfig();
        fs::copy(lan.server().kubeconfig(), copy)?;
        for index in 0..2 {
            lan.hosts[index].terminate()?;
            lan.hosts[index].set_program(&current);
            lan.hosts[index].resume()?;
            leader(&lan.hosts[..2])?;
            for command in [ADD_DEV, "user revoke admin.conf", "node remove node-3"].iter().filter(|_| index == 0) {
                assert_mentions(&root(lan.server(), command).fail()?, &["all servers to run this release"]);
            }
        }
        eventually("the cluster version rises", TIMEOUT, || root(lan.server(), ADD_DEV).run())?;
        let output = root(lan.server(), "user revoke admin.conf").output()?;
        assert_mentions(&output.all(), &["2 of 3", "node-3", "upgrade it"]);
        assert_mentions(&lan.outside.kubectl(["get", "nodes"]).fail()?, &["was revoked"]);
        Ok(())
    });
}
