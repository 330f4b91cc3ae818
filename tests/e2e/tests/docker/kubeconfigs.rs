//! Commands that use a kubeconfig: proxies, lists of files, UTF-16, and a user of one namespace.

use std::time::Duration;

use anyhow::Result;
use corten_testkit::eventually;

use crate::common::Host;

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/kubeconfigs");
const TIMEOUT: Duration = Duration::from_secs(150);

#[test]
fn kubeconfigs_and_proxies_work_as_with_kubectl() -> Result<()> {
    let Some(host) = Host::start()? else { return Ok(()) };
    let server = &host.sandbox;
    let proxy = server.inside(["python3", "-u", &format!("{SCRIPTS}/proxy.py"), server.address()]);
    let _proxy = server.in_background(&proxy, &host.work_dir().join("proxy.log"))?;
    eventually("the proxy listens", TIMEOUT, || host.sh("grep listening proxy.log"))?;
    let script = host.program(["bash", &format!("{SCRIPTS}/check.sh"), server.address()]);
    let script = script.env("CORTEN", server.program()).env("CA", server.data_dir().join("pki/ca.crt"));
    script.timeout(TIMEOUT).run().map(drop)
}
