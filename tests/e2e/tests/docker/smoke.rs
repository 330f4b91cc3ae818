//! The main paths, for the default test suite.

use anyhow::Result;

use crate::common::Host;

#[test]
fn the_socket_serves_the_engine_api() -> Result<()> {
    let Some(host) = Host::start()? else { return Ok(()) };
    assert_eq!(host.sh("docker version --format '{{.Server.APIVersion}}'")?, "1.51");
    Ok(())
}
