//! Tests that need and modify a full host with NFS. They run only under `cargo xtask vm`.

use anyhow::Result;
use corten_testkit::Sandbox;

use crate::common::Host;

#[test]
fn an_nfs_volume_keeps_its_files_on_the_server() -> Result<()> {
    let Some((_, host)) = Sandbox::tool("CORTEN_VM").zip(Host::start()?) else { return Ok(()) };
    let _server = host.sandbox.serve_nfs(&host.work_dir().join("export"))?;
    host.sh("docker volume create -o type=nfs -o o=addr=localhost,nfsvers=4 -o device=:/ share
             docker run --rm -v share:/etc busybox sh -c 'echo kept > /etc/file'
             docker volume rm share")?;
    assert_eq!(host.sh("cat export/file; grep -c root export/passwd")?, "kept\n1");
    assert_eq!(
        host.sh(&format!("grep -c {}/docker-volumes /proc/mounts || true", host.sandbox.run_dir().display()))?,
        "0"
    );
    Ok(())
}
