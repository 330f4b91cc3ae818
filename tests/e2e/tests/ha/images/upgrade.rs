//! The images of a released cluster get their copies once all servers are upgraded.

use anyhow::ensure;
use corten_e2e::releases;
use corten_e2e::servers::leader;
use corten_testkit::eventually;

use super::{TIMEOUT, at, check, curl, holders, import, name_in_workload, push, remove, run, start, wait_for_copies};

#[test]
fn the_separate_registries_of_a_release_are_merged() {
    let Some(released) = releases::binary(releases::SECOND) else { return };
    check(3, |lan| {
        let current = lan.server().program().to_owned();
        lan.hosts.iter_mut().for_each(|host| drop(host.set_program(&released)));
        start(lan, 3)?;
        let imported = "localhost/app:1";
        import(lan.server(), "v1", imported)?;
        name_in_workload(lan.server(), "app", imported)?;
        let only = push(lan, &lan.hosts[0], "v1", "only:1")?;
        let latest = push(lan, &lan.hosts[0], "v1", "app:latest")?;
        push(lan, &lan.hosts[1], "v2", "app:latest")?;

        for index in 0..3 {
            lan.hosts[index].terminate()?;
            lan.hosts[index].set_program(&current);
            lan.hosts[index].resume()?;
            leader(&lan.hosts)?;
            if index == 0 {
                push(lan, lan.server(), "v2", "during:1")?;
                run(lan.server(), "mixed", &lan.hosts[2], &only, "v1")?;
                ensure!(holders(lan.server(), imported)?.is_empty(), "nothing is recorded before the last upgrade");
            }
        }
        let [first, second, third] = [0, 1, 2].map(|index| &lan.hosts[index]);
        wait_for_copies(first, &[imported, &only, &at(first, "during:1")])?;
        let manifest = |server| curl(lan, server, "GET", "demo/app/manifests/latest").run();
        let newer = curl(lan, first, "GET", "demo/during/manifests/1").run()?;
        eventually("all servers have the later push", TIMEOUT, || {
            ensure!([manifest(first)?, manifest(second)?, manifest(third)?].iter().all(|found| *found == newer));
            Ok(())
        })?;
        wait_for_copies(first, &[&latest])?;

        remove(first, second)?;
        run(second, "latest", third, &latest, "v2")?;
        run(second, "only", second, &only, "v1")?;
        run(second, "imported", third, imported, "v1")
    });
}
