//! install.sh on one machine, and `corten upgrade` on three servers and two workers.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use corten_e2e::blank_machine;
use corten_e2e::cluster::{TIMEOUT, kubectl};
use corten_e2e::publisher::Publisher;
use corten_e2e::servers::Writes;
use corten_testkit::Lan;

use super::figures::{Figure, Figures};

const SERVERS: usize = 3;
const WORKERS: usize = 2;
const WRITE_INTERVAL: Duration = Duration::from_millis(50);
const UPGRADE: [Figure; 2] = [
    Figure::at_most(0, "upgrade of three servers and two workers", "s", 60.0),
    Figure::at_most(1, "upgrade: longest pause of API writes", "s", 2.0),
];
const ROLLBACK: [Figure; 2] =
    [Figure::without_goal(2, "rollback", "s"), Figure::at_most(3, "rollback: longest pause of API writes", "s", 2.0)];
const INSTALLATION: Figure = Figure::at_most(4, "install.sh, from a local .deb to a Ready node", "s", 10.0);
const INSTALL_SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../install.sh");

/// Returns a Markdown table.
pub(crate) fn upgrade(runs: usize) -> Result<String> {
    let mut figures = Figures::default();
    for _ in 0..runs {
        figures.add(INSTALLATION, install()?.as_secs_f64());
    }
    upgrade_and_roll_back(runs, &mut figures)?;
    Ok(figures.table())
}

fn install() -> Result<Duration> {
    let lan = Lan::new(1).context("the benchmark cannot run here")?;
    let (host, publisher) = (lan.server(), Publisher::new(&lan.outside.dir().join("releases"))?);
    let release = publisher.publish_package("first", lan.outside.program())?;
    let install = blank_machine::run(host, r#"exec sh "$0" "$@""#).args([INSTALL_SCRIPT]).args([release]);
    let install =
        install.args(["--key"]).args([publisher.key()]).args(["--", "--kubeconfig"]).args([host.kubeconfig()]);
    let start = Instant::now();
    install.args(blank_machine::node_options(host)).timeout(3 * TIMEOUT).run()?;
    kubectl(host, &["wait", "--for=condition=Ready", "node", host.node_name()])?;
    Ok(start.elapsed())
}

fn upgrade_and_roll_back(runs: usize, figures: &mut Figures) -> Result<()> {
    let mut lan = Lan::new(SERVERS + WORKERS).context("the benchmark cannot run here")?;
    let publisher = Publisher::new(&lan.outside.dir().join("releases"))?;
    let release = publisher.publish_build("next", lan.outside.program())?;
    publisher.start(&mut lan, SERVERS, &[])?;
    let server = lan.server();
    for _ in 0..runs {
        for (argument, [duration, pause]) in [(release.as_os_str(), UPGRADE), ("rollback".as_ref(), ROLLBACK)] {
            let command = server.inside([server.program()]).args(["upgrade", "--data-dir"]).args([server.data_dir()]);
            let command = command.args([argument]).timeout(20 * TIMEOUT);
            let writes = Writes::during(&lan.outside, &lan.hosts[..SERVERS], WRITE_INTERVAL, || {
                let start = Instant::now();
                command.run().map(|_| figures.add(duration, start.elapsed().as_secs_f64()))
            })?;
            figures.add(pause, writes.longest_pause.as_secs_f64());
        }
    }
    Ok(())
}
