//! The ingress proxy on real clusters.

mod acme;
pub(crate) mod deploy;
mod differential;
mod early_responses;
pub(crate) mod gateway;
mod id_tokens;
mod login;
mod nodes;
mod oauth2_proxy;
mod protocols;
mod restarts;
mod sign_in;
mod smoke;
mod socket_io;
mod tutorial;
mod updates;
mod wildcards;

use std::time::Duration;

use anyhow::{Result, ensure};
use corten_testkit::{Lan, Program, Sandbox, eventually};

const TIMEOUT: Duration = Duration::from_secs(60);

/// A Service that leads to port 8080 of the outside machine.
const OUTSIDE_SERVICE: &str = "
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {ports: [{port: 80}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: web, labels: {kubernetes.io/service-name: web}}
addressType: IPv4
ports: [{port: 8080}]
endpoints: [{addresses: [172.30.0.254]}]
";

/// Runs a test on a network of machines, and panics if it fails.
pub(crate) fn check(hosts: usize, test: impl FnOnce(&mut Lan) -> Result<()>) {
    let Some(mut lan) = Lan::new(hosts) else { return };
    if let Err(error) = test(&mut lan) {
        panic!("{error:?}\n{}", run(lan.server(), "get events -A --field-selector=type=Warning").unwrap_or_default());
    }
}

/// Runs kubectl in the sandbox's directory.
pub(crate) fn run(server: &Sandbox, words: &str) -> Result<String> {
    in_directory(server, server.kubectl(words.split(' '))).run()
}

pub(crate) fn in_directory(sandbox: &Sandbox, program: Program) -> Program {
    program.under(["env".into(), "--chdir".into(), sandbox.dir()])
}

fn apply(server: &Sandbox, yaml: &str) -> Result<String> {
    server.kubectl(["apply", "-f", "-"]).input(yaml).run()
}

/// Returns the YAML block of a page in docs/ that contains `text`.
fn example(page: &str, text: &str) -> Result<String> {
    let page = std::fs::read_to_string(format!("{}/../../docs/{page}", env!("CARGO_MANIFEST_DIR")))?;
    let found = page.split("```").filter_map(|block| block.strip_prefix("yaml\n")).find(|block| block.contains(text));
    found.map(str::to_owned).ok_or_else(|| anyhow::anyhow!("no example contains {text:?}"))
}

/// Creates a Deployment of the test application, and a Service with port 80.
pub(crate) fn deploy(server: &Sandbox, name: &str, version: &str) -> Result<()> {
    server.import(version)?;
    let probe = "readinessProbe: {httpGet: {path: /ready, port: 8080}, periodSeconds: 1}";
    let container = format!("{{name: main, image: 'localhost/testbox:{version}', {probe}}}");
    let template = format!("{{metadata: {{labels: {{app: {name}}}}}, spec: {{containers: [{container}]}}}}");
    let spec = format!("{{selector: {{matchLabels: {{app: {name}}}}}, template: {template}}}");
    apply(server, &format!("apiVersion: apps/v1\nkind: Deployment\nmetadata: {{name: {name}}}\nspec: {spec}"))?;
    run(server, &format!("expose deployment {name} --port=80 --target-port=8080"))?;
    run(server, &format!("rollout status deployment/{name}")).map(drop)
}

/// curl on the outside machine. It reaches every host at `address`, and prints the status after the body.
pub(crate) fn curl(lan: &Lan, address: &str, url: &str) -> Program {
    let target = format!("::{address}:");
    lan.outside.inside(["curl", "-sS", "-m5", "--noproxy", "*", "-w", "%{http_code}\n", "--connect-to", &target, url])
}

/// Node.js on the outside machine, with a script of tests/e2e/ingress.
pub(crate) fn script(lan: &Lan, name: &str) -> Program {
    let path = format!("{}/ingress/{name}", env!("CARGO_MANIFEST_DIR"));
    in_directory(lan.server(), lan.outside.inside(["node", &path]))
}

/// Waits until a program prints `expected`.
pub(crate) fn expect(program: &Program, expected: &str) -> Result<()> {
    eventually(&format!("the output has {expected:?}"), TIMEOUT, || {
        let output = program.output()?.all();
        ensure!(output.contains(expected), "{output}");
        Ok(())
    })
}

fn expect_event(server: &Sandbox, text: &str) -> Result<()> {
    expect(&server.kubectl(["get", "events", "-A"]), text)
}

fn proxy_pids(host: &Sandbox) -> Vec<String> {
    let pid = |line: &String| Some(line.trim().strip_prefix("process ")?.strip_suffix(": corten-ingress")?.to_owned());
    host.leftovers().iter().filter_map(pid).collect()
}

/// Writes `ca.crt`, and `tls.crt` and `tls.key` for `*.example.com`, `localhost` and the outside machine, to the
/// server's directory.
pub(crate) fn create_certificates(lan: &Lan) -> Result<()> {
    let new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1";
    let script = format!(
        "{new} -subj /CN=ca -keyout ca.key -out ca.crt && {new} -subj /CN=server -keyout tls.key -out tls.crt -CA ca.crt \
         -CAkey ca.key -addext basicConstraints=CA:FALSE -addext 'subjectAltName=DNS:*.example.com,DNS:localhost,IP:{}'",
        lan.outside.address()
    );
    in_directory(lan.server(), Program::new(["sh", "-c", &script])).run().map(drop)
}
