//! `corten certificate rotate-ca`.

mod application;
mod faults;
mod restore;
mod smoke;
mod upgrade;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use corten_e2e::cluster::TIMEOUT;
use corten_testkit::{Lan, Program, Sandbox};
use serde_json::Value;

use crate::objects::corten;

/// Runs a test with this many machines, none of them started.
fn on_lan(hosts: usize, test: impl FnOnce(&mut Lan) -> Result<()>) {
    let Some(mut lan) = Lan::new(hosts) else { return };
    test(&mut lan).unwrap_or_else(|error| panic!("{error:?}"));
}

pub(crate) fn rotate(server: &Sandbox, options: &str) -> Program {
    corten(server, &format!("certificate rotate-ca {options}")).timeout(5 * TIMEOUT)
}

/// Returns a field of `corten certificate status`.
fn status(server: &Sandbox, field: &str) -> Result<String> {
    let status: Value = serde_json::from_str(&corten(server, "certificate status -o json").run()?)?;
    Ok(status[field].as_str().context("no such field")?.to_owned())
}

fn mentions(text: &str, parts: &[&str]) -> Result<()> {
    ensure!(parts.iter().all(|part| text.contains(part)), "expected {parts:?} in: {text}");
    Ok(())
}

pub(crate) fn trusted_cas(host: &Sandbox) -> Result<String> {
    Ok(fs::read_to_string(host.data_dir().join("pki/ca.crt"))?)
}

/// Copies a machine's keys and certificates, and returns the directory.
fn copy_pki(host: &Sandbox) -> Result<PathBuf> {
    let copy = host.dir().join("old-pki");
    Program::new(["cp", "-r"]).args([&host.data_dir().join("pki"), &copy]).run()?;
    Ok(copy)
}

/// Returns curl's options for `NAME.crt` and `NAME.key`.
fn certificate(pki: &Path, name: &str) -> Vec<String> {
    let file = |extension| pki.join(name).with_extension(extension).display().to_string();
    vec!["--cert".to_owned(), file("crt"), "--key".to_owned(), file("key")]
}

fn bearer(token: &str) -> Vec<String> {
    vec!["--oauth2-bearer".to_owned(), token.trim().to_owned()]
}

/// Sends a request to a machine from itself, and verifies it with its current CA. `target` is a port and a path.
fn curl(host: &Sandbox, target: &str, credential: &[String]) -> Program {
    let url = format!("https://{}:{target}", host.address());
    host.inside(["curl", "-fsSN", "--noproxy", "*", &url, "--cacert"])
        .args([host.data_dir().join("pki/ca.crt")])
        .args(credential)
}

/// Whether an API server accepts a credential. Any failure but 401 is an error.
fn accepts(server: &Sandbox, credential: &[String]) -> Result<bool> {
    match curl(server, "6443/api", credential).run() {
        Err(error) if error.to_string().contains("returned error: 401") => Ok(false),
        result => result.map(|_| true),
    }
}

/// Checks that a node has only the server's CA, and that the server reaches its kubelet API.
fn follows(node: &Sandbox, server: &Sandbox) -> Result<()> {
    ensure!(trusted_cas(node)? == trusted_cas(server)?, "{} trusts other CAs", node.node_name());
    server.kubectl(["get", "--raw", &format!("/api/v1/nodes/{}/proxy/healthz", node.node_name())]).run().map(drop)
}
