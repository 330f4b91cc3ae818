//! Users, and the revocation of users, `admin.conf` and workers.

mod clients;
mod external_etcd;
mod faults;
mod other_users;
mod smoke;
mod upgrade;
mod workers;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use corten_e2e::cluster::{TIMEOUT, create_pod, kubectl};
use corten_testkit::{Background, Lan, Program, Sandbox, eventually};
use serde_json::{Value, json};

/// The time within which a revocation takes effect.
const DEADLINE: Duration = Duration::from_secs(2);
const PODS: &str = "6443/api/v1/namespaces/demo/pods";
const NODE_LOG: &str = "10250/containerLogs/demo/web/main?follow=true";
const ADD_DEV: &str = "user add dev --role edit --namespace demo";

/// Runs a command of corten as root on a machine.
fn root(host: &Sandbox, command: &str) -> Program {
    host.inside([host.program()]).args(command.split(' ')).args(["--data-dir"]).args([host.data_dir()])
}

/// A credential on the machine that is no node.
struct Client<'a> {
    lan: &'a Lan,
    /// The options of curl.
    options: Vec<String>,
}

impl<'a> Client<'a> {
    fn with_token(lan: &'a Lan, token: &str) -> Self {
        Self { lan, options: vec!["--oauth2-bearer".to_owned(), token.trim().to_owned()] }
    }

    /// Copies the files with this stem.
    fn with_certificate(lan: &'a Lan, files: &Path) -> Result<Self> {
        let parts =
            ["crt", "key", "pem"].map(|extension| fs::read(files.with_extension(extension)).unwrap_or_default());
        let copy = new_file(lan)?;
        fs::write(&copy, parts.concat())?;
        Ok(Self { lan, options: vec!["--cert".to_owned(), copy.display().to_string()] })
    }

    /// `target` is the port and the path.
    fn curl(&self, host: &Sandbox, target: &str) -> Program {
        let url = format!("https://{}:{target}", host.address());
        let curl = self.lan.outside.inside(["curl", "-sSN", "--noproxy", "*", &url, "--cacert"]);
        curl.args([self.lan.server().data_dir().join("pki/ca.crt")]).args(&self.options)
    }

    fn status(&self, host: &Sandbox, target: &str) -> Result<u16> {
        Ok(self.curl(host, target).args(["-o", "/dev/null", "-w", "%{http_code}"]).run()?.parse()?)
    }

    fn stream(&self, host: &Sandbox, target: &str) -> Result<Background> {
        open(self.lan, &self.curl(host, target).args(["-v"]), " 200 ")
    }

    fn watch(&self, host: &Sandbox) -> Result<Background> {
        self.stream(host, &format!("{PODS}?watch=true"))
    }

    fn dashboard_session(&self) -> Result<Self> {
        let post = |target, body: &str| self.curl(self.lan.server(), target).args(["--json", body]).run();
        let session: Value = serde_json::from_str(&post("6443/ui/session", &post("6443/corten/v1/dashboard", "{}")?)?)?;
        Ok(Self::with_token(self.lan, session["token"].as_str().with_context(|| session.to_string())?))
    }
}

fn token(kubeconfig: &str) -> Result<&str> {
    kubeconfig.lines().find_map(|line| line.trim().strip_prefix("token: ")).context("the kubeconfig has no token")
}

fn new_file(lan: &Lan) -> Result<PathBuf> {
    Ok(lan.outside.dir().join(format!("file-{}", fs::read_dir(lan.outside.dir())?.count())))
}

/// Starts a program, and waits until it prints a text.
fn open(lan: &Lan, program: &Program, text: &str) -> Result<Background> {
    let path = new_file(lan)?;
    let running = lan.outside.in_background(program, &path)?;
    eventually("the stream is open", TIMEOUT, || {
        let output = String::from_utf8_lossy(&fs::read(&path)?).into_owned();
        ensure!(output.contains(text), "{output}");
        Ok(())
    })?;
    Ok(running)
}

/// Runs a command that must end all streams in time, and returns its output.
fn revoke(command: &Program, streams: Vec<Background>) -> Result<String> {
    for (index, stream) in streams.iter().enumerate() {
        ensure!(stream.is_running()?, "stream {index} has ended early");
    }
    let count = streams.len();
    let start = Instant::now();
    let output = command.output()?;
    ensure!(output.code == 0, "{}", output.all());
    for (index, stream) in streams.into_iter().enumerate() {
        stream.wait(DEADLINE).with_context(|| format!("stream {index} is still open"))?;
    }
    eprintln!(
        "{}: {count} streams ended within {:.0?}",
        output.stdout.lines().next().unwrap_or_default(),
        start.elapsed()
    );
    Ok(output.all())
}

/// Starts the pod `demo/web` on a machine, with the kubeconfig of `client`.
fn start_pod(client: &Sandbox, host: &Sandbox) -> Result<()> {
    host.import("v1")?;
    let containers = json!([{"name": "main", "image": "localhost/testbox:v1"}]);
    create_pod(client, "web", &json!({"nodeName": host.node_name(), "containers": containers}))?;
    kubectl(client, &["wait", "--for=condition=Ready", "--timeout=30s", "pod/web"]).map(drop)
}
