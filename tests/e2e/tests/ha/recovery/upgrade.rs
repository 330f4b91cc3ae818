//! The upgrade of three servers and a worker, one machine at a time.

use anyhow::ensure;
use corten_e2e::application::Application;
use corten_e2e::cluster::kubectl;
use corten_e2e::manual::Page;
use corten_e2e::releases;
use corten_e2e::servers::{leader, member};

use super::procedures;
use crate::objects::{config_maps, confine, create_config_maps, start_pod};

#[test]
fn machines_of_mixed_versions_serve_the_application_and_an_old_snapshot_restores() {
    let Some(released) = releases::binary(releases::SECOND) else { return };
    Application::check_with(Some(&released), 1, |application| {
        let current = application.lan.outside.program().to_owned();
        let lan = &application.lan;
        lan.join(&lan.hosts[3])?;
        lan.server().import("v1")?;
        procedures::backup(application, lan.server(), "save /mnt/backup/cluster.snapshot")?;
        // New pods go to the worker.
        lan.server().kubectl(["cordon", "node-1", "node-2", "node-3"]).run()?;
        let containers = ["get", "pods", "-l=app", "-ojsonpath={..containerID}"];
        let before = kubectl(lan.server(), &containers)?;

        for index in 0..4 {
            application.lan.hosts[index].set_program(&current);
            let (host, servers) = (&application.lan.hosts[index], &application.lan.hosts[..3]);
            let mut page = Page::load("operations/upgrade.md")?;
            confine(&mut page, host, host)?;
            if index < 3 {
                page.run(host, "corten member list")?;
            } else {
                page.skip("corten member list")?;
                page.run(host, "true\ncorten up --detach")?;
            }
            leader(servers)?;
            let list = member(&servers[0], &["list"]).run()?;
            ensure!(list.matches(" 0.1.0").count() == 2usize.saturating_sub(index), "{list}");
            for (number, server) in servers.iter().enumerate() {
                let name = format!("written-{index}-{number}");
                create_config_maps(server, &name, 1, 10)?;
                ensure!(config_maps(&servers[(number + 1) % 3], &name)?.len() == 1);
            }
            start_pod(&servers[0], &format!("new-{index}"), &[])?;
            ensure!(kubectl(&servers[0], &containers)? == before, "a container was restarted");
            application.verify(&format!("the upgrade of machine {index}"))?;
        }
        procedures::restore_in_place(application)
    });
}
