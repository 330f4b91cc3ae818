//! `corten upgrade` from the previous release, on three servers and a worker under load.

use std::path::Path;

use anyhow::Result;
use corten_e2e::application::Application;
use corten_e2e::publisher::Publisher;
use corten_e2e::releases;

use super::application::serves_throughout;
use super::{ensure_runs, mentions, upgrade, wait_until_clean};

#[test]
fn the_previous_release_is_upgraded_rolled_back_and_finalized() {
    let programs = releases::binary(releases::THIRD).zip(Application::new(1));
    let Some((released, mut application)) = programs else { return };
    if let Err(error) = check(&mut application, &released) {
        panic!("{error:?}\n{}", application.describe());
    }
}

fn check(application: &mut Application, released: &Path) -> Result<()> {
    let publisher = Publisher::new(&application.lan.outside.dir().join("releases"))?;
    let release = publisher.publish_build("next", application.lan.outside.program())?;
    let new = publisher.binary("next")?;
    application.lan.hosts.iter_mut().for_each(|host| drop(host.set_program(released)));
    publisher.start(&mut application.lan, 3, &[])?;
    application.deploy()?;

    // The rows that each release writes must be readable under the other.
    let steps = [
        (release.to_str().unwrap(), "The cluster runs", &*new),
        ("rollback", "is rolled back", released),
        (release.to_str().unwrap(), "The cluster runs", &new),
        ("finalize", "is finalized", &new),
    ];
    for (rows, (words, outcome, program)) in (1..).zip(steps) {
        let lan = &application.lan;
        serves_throughout(lan, rows, || mentions(&upgrade(lan.server(), words).run()?, &[outcome]))?;
        ensure_runs(&lan.hosts, program)?;
        application.verify(&format!("`corten upgrade {words}`"))?;
    }
    let lan = &application.lan;
    lan.hosts.iter().try_for_each(|host| ensure_runs([host], host.program()))?;
    wait_until_clean(&lan.hosts)
}
