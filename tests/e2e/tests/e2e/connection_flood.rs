//! Idle unauthenticated connections do not starve other clients.

use std::fs;
use std::net::TcpStream;

use anyhow::{Result, ensure};
use corten_e2e::cluster::TIMEOUT;
use corten_testkit::{Sandbox, eventually};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Connections to each of two ports, which keep 1,024 each.
const CONNECTIONS: usize = 1800;

#[test]
fn cluster_responds_during_a_connection_flood() -> Result<()> {
    let Some(sandbox) = Sandbox::new() else { return Ok(()) };
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
    // Use the soft limit that a shell or systemd would set.
    sandbox.up().args(["--detach"]).under(["prlimit", "--nofile=1024:"]).run()?;
    let output = sandbox.dir().join("watch");
    let _watch = sandbox.kubectl_in_background(["get", "namespaces", "--watch"], &output)?;
    let shows = |namespace: &str| {
        eventually("the watch shows it", TIMEOUT, || {
            ensure!(fs::read_to_string(&output)?.contains(namespace), "no {namespace}");
            Ok(())
        })
    };
    shows("default")?;

    let ports = [6443, 10250].repeat(CONNECTIONS);
    let connect = |port: &u16| Ok(TcpStream::connect((sandbox.address(), *port))?);
    let _flood: Vec<TcpStream> = sandbox.enter(|| ports.iter().map(connect).collect())?;
    sandbox.kubectl(["create", "namespace", "later"]).run()?;
    sandbox.kubectl(["get", "--raw", "/api/v1/nodes/node-1/proxy/healthz"]).run()?;
    let open = fs::read_dir(format!("/proc/{}/fd", sandbox.pid()?))?.count();
    ensure!(open < 2200, "{open} descriptors");
    ensure!(!sandbox.log().contains("cannot accept"), "{}", sandbox.log());
    shows("later")
}
