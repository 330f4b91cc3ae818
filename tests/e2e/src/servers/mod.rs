//! Helpers for clusters with several servers.

mod api;
mod writes;

use anyhow::{Context, Result, ensure};
use corten_testkit::{Program, Sandbox, eventually};
use serde::Deserialize;

use crate::cluster::TIMEOUT;
pub use api::{Api, Response, block_on};
pub use writes::Writes;

/// Default port of the peer protocol.
pub const PEER_PORT: u16 = 6444;

/// An entry of `corten member list`.
#[derive(Clone, Debug, Deserialize)]
pub struct Member {
    /// Node name.
    pub name: String,
    /// Peer address.
    pub address: String,
    /// `leader`, `follower`, `learner` or `unreachable`.
    pub role: String,
}

/// `corten member …`
pub fn member(server: &Sandbox, args: &[&str]) -> Program {
    server.inside([server.program()]).args(["member"]).args(args).args(["--data-dir"]).args([server.data_dir()])
}

/// Returns the members as this server sees them, sorted by name.
pub fn members(server: &Sandbox) -> Result<Vec<Member>> {
    let text = member(server, &["list", "-o", "json"]).run()?;
    let mut members: Vec<Member> = serde_json::from_str(&text).with_context(|| format!("unexpected output: {text}"))?;
    members.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(members)
}

/// Waits until all running `servers` are voters and one of them leads. Returns the leader's index.
pub fn leader(servers: &[Sandbox]) -> Result<usize> {
    eventually("the running servers have a leader", TIMEOUT, || {
        let running: Vec<&Sandbox> = servers.iter().filter(|server| server.is_running()).collect();
        let members = members(running.first().context("no server is running")?)?;
        let has_role = |server: &Sandbox, role: &str| {
            members.iter().any(|member| member.name == server.node_name() && member.role == role)
        };
        let followers = running.iter().filter(|server| has_role(server, "follower")).count();
        ensure!(followers + 1 == running.len(), "{members:?}");
        servers.iter().position(|server| has_role(server, "leader")).with_context(|| format!("{members:?}"))
    })
}

/// Waits until a server's `/readyz` succeeds.
pub fn wait_until_ready(server: &Sandbox) -> Result<()> {
    let what = format!("{} is ready", server.node_name());
    eventually(&what, TIMEOUT, || server.kubectl(["get", "--raw=/readyz", "--request-timeout=5s"]).run()).map(drop)
}
