//! The machines of one sequence, and what an operator does with them.

use std::fs;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use corten_api::well_known::{COMPOSE_PROJECT_LABEL, VOLUME_NODE_LABEL};
use corten_testkit::{Lan, Program, Sandbox, eventually};
use serde_json::{Value, json};

use super::client::{Application, find_rows};
use super::ledger::Rows;
use super::steps::{Fault, Layout};
use crate::failover;

/// The time that a command may take, and that the applications have to serve again after it.
pub(super) const TIMEOUT: Duration = Duration::from_secs(180);
const API_ADDRESS: &str = "172.30.0.240";
const IMAGE: &str = "localhost/testbox:v1";
pub(super) const PREVIEW: &str = "pr";

pub(super) struct Site {
    /// The cluster's machines, and then a spare one.
    pub(super) lan: Lan,
    layout: Layout,
    /// Two StatefulSets, and then a compose project.
    pub(super) applications: [Application; 3],
}

impl Site {
    /// Returns `None` if this machine cannot run the test.
    pub(super) fn new(layout: Layout) -> Option<Self> {
        let applications = [
            Application::new("path", "data-db-0", "local-path", 243),
            Application::new("image", "data-db-0", "local-volume", 244),
            Application::new("default", "pr-data", "local-path", 245),
        ];
        Some(Self { lan: Lan::new(if layout == Layout::Servers { 4 } else { 3 })?, layout, applications })
    }

    pub(super) fn start(&self) -> Result<()> {
        fs::write(self.file("password"), "correct horse")?;
        let project = json!({"services": {"db": {"image": IMAGE, "volumes": ["data:/data"]}}, "volumes": {"data": {}}});
        fs::write(self.file("compose.yaml"), project.to_string())?;
        let pool = ["--load-balancer-pool=172.30.0.240-172.30.0.245", "--api-address", API_ADDRESS];
        self.lan.start_servers(1, &pool)?;
        (1..self.machines()).try_for_each(|machine| self.join(machine, 0))?;
        self.cluster().iter().try_for_each(|host| host.import("v1").map(drop))?;
        self.applications[..2].iter().for_each(|application| application.is_deployed.store(true, Ordering::Relaxed));
        Ok(())
    }

    pub(super) fn machines(&self) -> usize {
        self.lan.hosts.len() - 1
    }

    /// The first machines are the servers.
    pub(super) fn servers(&self) -> usize {
        if self.layout == Layout::Servers { self.machines() } else { 1 }
    }

    pub(super) fn cluster(&self) -> &[Sandbox] {
        &self.lan.hosts[..self.machines()]
    }

    /// Returns a path outside all machines.
    pub(super) fn file(&self, name: &str) -> PathBuf {
        self.lan.outside.dir().join(name)
    }

    /// Runs a command of several words that takes `--data-dir`.
    pub(super) fn corten(&self, machine: usize, words: &str) -> Program {
        let host = &self.lan.hosts[machine];
        host.inside([host.program()])
            .args(words.split(' '))
            .args(["--data-dir".into(), host.data_dir()])
            .timeout(TIMEOUT)
    }

    pub(super) fn backup(&self, machine: usize, words: &str) -> Program {
        let flags = ["--repository".into(), self.file("repository"), "--password-file".into(), self.file("password")];
        self.corten(machine, &format!("backup {words}")).args(flags)
    }

    pub(super) fn kubectl(&self, words: &str) -> Program {
        self.lan.server().kubectl(words.split(' ')).timeout(TIMEOUT)
    }

    /// Runs a command of the compose project.
    pub(super) fn compose(&self, verb: &str, words: &str) -> Program {
        let host = self.lan.server();
        let project = host
            .inside([host.program()])
            .args([verb, "-p", PREVIEW, "-n", "default", "-f"])
            .args([self.file("compose.yaml")]);
        project.args(words.split(' ')).env("KUBECONFIG", host.kubeconfig()).env("NO_PROXY", "*").timeout(TIMEOUT)
    }

    /// Joins a stopped machine, for the first time or again.
    pub(super) fn join(&self, machine: usize, server: usize) -> Result<()> {
        let (host, server) = (&self.lan.hosts[machine], &self.lan.hosts[server]);
        if machine < self.servers() {
            return host.join_as_server(server)?.timeout(TIMEOUT).run().map(drop);
        }
        let url = format!("https://{API_ADDRESS}:6443");
        eventually("the API's address is announced", TIMEOUT, || {
            self.lan.outside.enter(|| Ok(std::net::TcpStream::connect((API_ADDRESS, 6443))?))
        })?;
        let token = server.token(["create"]).run()?;
        host.join(&url).args(["--token", token.trim()]).run().map(drop)
    }

    pub(super) fn down(&self, machine: usize) -> Result<()> {
        self.lan.hosts[machine].corten("down", [""; 0]).timeout(TIMEOUT).run().map(drop)
    }

    pub(super) fn inject(&self, fault: Fault, machine: usize) -> Result<()> {
        match fault {
            Fault::Kill => self.lan.hosts[machine].kill(),
            Fault::Off => failover::power_off(&self.lan, machine),
        }
    }

    /// Returns the machine that has an application's data.
    pub(super) fn holder(&self, application: &Application) -> Result<usize> {
        let node = &self.volume(application)?["metadata"]["labels"][VOLUME_NODE_LABEL];
        self.cluster().iter().position(|host| node == host.node_name()).context("the volume is on no machine")
    }

    pub(super) fn volume(&self, application: &Application) -> Result<Value> {
        let Application { namespace, claim, .. } = application;
        let name = self.kubectl(&format!("get pvc {claim} -n {namespace} -o jsonpath={{.spec.volumeName}}")).run()?;
        Ok(serde_json::from_str(&self.kubectl(&format!("get pv {name} -o json")).run()?)?)
    }

    /// Creates what is missing of the applications, as after a restore of an earlier time.
    pub(super) fn deploy(&self) -> Result<()> {
        let deployed =
            || self.applications.iter().filter(|application| application.is_deployed.load(Ordering::Relaxed));
        let list = json!({"apiVersion": "v1", "kind": "List", "items": Vec::from_iter(deployed().flat_map(objects))});
        eventually("the manifests are applied", TIMEOUT, || {
            self.kubectl("apply --server-side --force-conflicts --validate=false -f -").input(list.to_string()).run()
        })?;
        if deployed().count() == self.applications.len() && self.kubectl("get deployments -o name").run()?.is_empty() {
            self.compose("compose", "up --detach").run()?;
        }
        Ok(())
    }

    /// Waits until each application accepts a write, and checks its rows.
    pub(super) fn check(&self) -> Result<()> {
        for application in self.applications.iter().filter(|it| it.is_deployed.load(Ordering::Relaxed)) {
            let serves = || application.write_row().and_then(|()| application.check());
            self.lan.outside.enter(|| eventually(&format!("{} serves", application.key()), TIMEOUT, serves)?)?;
        }
        eventually("all nodes are Ready", TIMEOUT, || {
            let nodes = self.kubectl("get nodes --no-headers").run()?;
            ensure!(nodes.matches(" Ready ").count() == self.machines(), "{nodes}");
            Ok(())
        })
    }

    /// Says for each volume on each machine how many rows of each application it has.
    fn describe_disks(&self) -> impl Iterator<Item = String> {
        let volumes = self.lan.hosts.iter().flat_map(|host| fs::read_dir(host.data_dir().join("agent/volumes")));
        volumes.flatten().flatten().filter_map(|volume| {
            let mut found = Rows::new();
            find_rows(&volume.path(), &mut found).ok().filter(|()| !found.is_empty())?;
            let count = |it: &Application| {
                format!("{} of {}", it.ledger.lock().served().intersection(&found).count(), it.key())
            };
            Some(format!("{}: {}", volume.path().display(), self.applications.each_ref().map(count).join(", ")))
        })
    }

    /// Returns what an operator would look at after a failure.
    pub(super) fn describe(&self) -> String {
        let commands = [
            self.kubectl("get nodes,pods,pvc,pv,svc -A -o wide"),
            self.corten(0, "volume ls"),
            self.corten(0, "status"),
        ];
        let output = |command: Program| command.timeout(Duration::from_secs(40)).output().map(|output| output.all());
        let outputs = commands.into_iter().filter_map(|command| output(command).ok());
        outputs
            .chain(self.cluster().iter().map(Sandbox::log_tail))
            .chain(self.describe_disks())
            .collect::<Vec<_>>()
            .join("\n")
    }
}

/// Returns the manifest of an application. That of the compose project has only what lets the client reach it.
fn objects(application: &Application) -> Vec<Value> {
    let Application { namespace, class, address, .. } = application;
    let is_project = *namespace == "default";
    let labels = if is_project { json!({COMPOSE_PROJECT_LABEL: PREVIEW}) } else { json!({"app": "db"}) };
    let object = |version: &str, kind: &str, spec: Value| json!({"apiVersion": version, "kind": kind, "metadata": {"name": "db", "namespace": namespace}, "spec": spec});
    let ports = json!([{"port": 8080}]);
    let service = object(
        "v1",
        "Service",
        json!({"type": "LoadBalancer", "loadBalancerIP": address, "selector": labels, "ports": ports}),
    );
    if is_project {
        return vec![
            service,
            object("networking.k8s.io/v1", "NetworkPolicy", json!({"podSelector": {}, "ingress": [{}]})),
        ];
    }
    let container = json!({
        "name": "db", "image": IMAGE, "env": [{"name": "DRAIN_SECONDS", "value": "0"}],
        "volumeMounts": [{"name": "data", "mountPath": "/data"}],
    });
    let claim = json!({"accessModes": ["ReadWriteOnce"], "storageClassName": class, "resources": {"requests": {"storage": "16Mi"}}});
    let set = json!({
        "selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": {"containers": [container]}},
        "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}],
    });
    let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace}});
    vec![namespace, service, object("apps/v1", "StatefulSet", set)]
}
