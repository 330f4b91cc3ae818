//! The main path, for the default profile.

use corten_e2e::servers::leader;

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
        leader(&lan.hosts)?;
        read(survivor, "before")?;
        write(survivor, "after")?;
        schedule_pod(survivor, "new", other)?;

        old.resume()?;
        read(old, "after")?;
        assert_eq!(containers(old)?, before);
        Ok(())
    });
}
