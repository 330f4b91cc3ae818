//! Dashboard sessions with three servers.

use anyhow::{Context, Result};
use corten_testkit::{Lan, Sandbox};
use serde_json::{Value, json};

use super::dashboard::{body, fetch};

#[test]
fn a_link_of_one_server_works_once_and_its_session_on_all() -> Result<()> {
    let Some(lan) = Lan::new(3) else { return Ok(()) };
    lan.start_servers(3, &[])?;
    let first = lan.server();
    let dashboard = first.inside([first.program()]).args(["dashboard", "-o", "json", "--data-dir"]);
    let link: Value = serde_json::from_str(&dashboard.args([first.data_dir()]).run()?)?;
    let (_, code) = link["url"].as_str().and_then(|url| url.split_once("#code=")).context("no link")?;
    let redeem = |server: &Sandbox| {
        fetch(server, &format!("{}/ui/session", server.url()), &json!({}), &json!({"code": code}).to_string())
    };
    let session = body(&redeem(&lan.hosts[1])?)?;
    let headers = json!({"Authorization": format!("Bearer {}", session["token"].as_str().context("no token")?)});
    for server in lan.hosts.iter().rev() {
        let nodes = fetch(server, &format!("{}/api/v1/nodes?resourceVersion=0", server.url()), &headers, "")?;
        assert_eq!(nodes["status"], 200, "{nodes}");
        assert_eq!(redeem(server)?["status"], 401);
    }
    Ok(())
}
