//! A cluster with machines of an older release.

use corten_e2e::releases;
use corten_e2e::servers::leader;
use corten_testkit::Sandbox;

use super::{follows, mentions, on_lan, rotate};

#[test]
fn an_older_server_prevents_a_rotation_and_an_older_worker_holds_it() {
    let Some(released) = releases::binary(releases::SECOND) else { return };
    on_lan(3, |lan| {
        let current = lan.outside.program().to_owned();
        let upgrade = |host: &mut Sandbox| {
            host.terminate()?;
            host.set_program(&current);
            host.resume()
        };
        lan.hosts.iter_mut().for_each(|host| drop(host.set_program(&released)));
        lan.start_servers(2, &[])?;
        lan.join(&lan.hosts[2])?;
        upgrade(&mut lan.hosts[0])?;
        leader(&lan.hosts[..2])?;
        mentions(&rotate(lan.server(), "--yes --force").fail()?, &["server node-2: it runs an older release"])?;
        upgrade(&mut lan.hosts[1])?;
        leader(&lan.hosts[..2])?;
        mentions(
            &rotate(lan.server(), "--yes --timeout 15s").fail()?,
            &["node node-3", "older release", "stage trust"],
        )?;
        upgrade(&mut lan.hosts[2])?;
        rotate(lan.server(), "--observe 0s").run()?;
        lan.hosts.iter().try_for_each(|host| follows(host, lan.server()))
    });
}
