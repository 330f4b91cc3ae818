//! A cluster with three servers, and PostgreSQL on a replicated volume of its emulated machines.

mod client;
mod guest;

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use corten_api::replication::{ANNOTATION, Replication};
use corten_testkit::{Lan, Program, Sandbox, eventually};
use serde_json::{Value, json};

pub use client::Clients;
pub use guest::{Disk, Guest, VOLUMES};

/// The guests are emulated.
pub const TIMEOUT: Duration = Duration::from_secs(400);
/// The claim of the database.
pub const CLAIM: &str = "data-db-0";
/// A replicated class without a reserve for snapshots.
pub const CLASS: &str = "small";
const SERVERS: usize = 3;
/// Commits that cannot have been in flight.
const NEW_COMMITS: usize = 3;

/// The emulated machines. The other servers run on this one.
#[derive(Clone, Copy)]
pub enum Guests {
    /// This many workers.
    Workers(usize),
    /// Two of the servers.
    Servers,
}

/// The machines and their clients.
pub struct Cluster<'a> {
    /// The servers come first.
    pub lan: &'a Lan,
    /// The machines that can have a copy.
    pub guests: Vec<Guest<'a>>,
    /// They write to the database.
    pub clients: Clients<'a>,
    start: Instant,
}

/// Runs `work` once the guests have joined. `parameters` are added to [`CLASS`]. Returns `None` if it cannot run here.
pub fn run(
    guests: Guests,
    parameters: &Value,
    work: impl FnOnce(&mut Cluster<'_>) -> Result<()>,
) -> Option<Result<()>> {
    let (system, postgres) = Sandbox::tool("CORTEN_VM_SYSTEM").zip(Sandbox::tool("CORTEN_POSTGRES_IMAGE"))?;
    let (native, emulated, flags) = match guests {
        Guests::Workers(count) => (SERVERS, count, &[][..]),
        Guests::Servers => (1, SERVERS - 1, &["--server"][..]),
    };
    let lan = Lan::new(native + emulated)?;
    let run = || {
        let programs = guest::create_programs(&lan.outside, &postgres)?;
        let guests = (native..lan.hosts.len()).map(|index| Guest::create(&lan, index, &system, &programs));
        let clients = Clients::start(&lan.outside, lan.hosts[native..].iter().map(Sandbox::address))?;
        let mut cluster = Cluster { lan: &lan, guests: guests.collect::<Result<_>>()?, clients, start: Instant::now() };
        let result = cluster.start(flags, parameters).and_then(|()| work(&mut cluster));
        result.map_err(|error| {
            let objects = cluster.kubectl("describe pods,pvc,pv").unwrap_or_default();
            let guests = Vec::from_iter(cluster.guests.iter().map(Guest::describe)).join("\n");
            anyhow::anyhow!("{error:#}\n{objects}\n{guests}")
        })
    };
    Some(run())
}

impl Cluster<'_> {
    fn start(&self, join_flags: &[&str], parameters: &Value) -> Result<()> {
        let server = self.lan.server();
        self.lan.start_servers(self.lan.hosts.len() - self.guests.len(), &[])?;
        let token = server.token([&["create"], join_flags].concat()).run()?;
        let arguments = format!("{} --token {} {}", server.url(), token.trim(), join_flags.join(" "));
        std::thread::scope(|scope| {
            let joins = Vec::from_iter(self.guests.iter().map(|guest| scope.spawn(|| guest.join(&arguments))));
            joins.into_iter().try_for_each(|join| join.join().expect("no panic"))
        })?;
        self.log("the guests have joined");
        let mut class = json!({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": CLASS},
            "provisioner": "local-volume.corten.dev", "volumeBindingMode": "WaitForFirstConsumer", "allowVolumeExpansion": true,
            "parameters": parameters});
        (class["parameters"]["replicas"], class["parameters"]["reservePercent"]) = (json!("2"), json!("0"));
        self.create(&class)
    }

    /// Creates the database, and waits until it is replicated. Returns what [`Self::settle`] does.
    pub fn create_database(&self, size: &str) -> Result<[usize; 2]> {
        let labels = json!({"app": "db"});
        self.create(&json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "db"}, "spec": {
            "selector": {"matchLabels": labels}, "volumeClaimTemplates": [claim("data", size)],
            "template": {"metadata": {"labels": labels}, "spec": postgres(5432)}}}))?;
        let pair = self.settle()?;
        // The image's script does not sync its change of pg_hba.conf.
        self.guests[pair[0]].run("sync").map(|_| pair)
    }

    /// Prints a line of the timeline.
    pub fn log(&self, text: &str) {
        eprintln!("{:6.0} s  {text}", self.start.elapsed().as_secs_f64());
    }

    /// Creates an object.
    pub fn create(&self, object: &Value) -> Result<()> {
        self.lan.server().kubectl(["create", "-f", "-"]).input(object.to_string()).run().map(drop)
    }

    /// Runs kubectl on the first server.
    pub fn kubectl(&self, words: &str) -> Result<String> {
        self.lan.server().kubectl(words.split(' ')).timeout(TIMEOUT).run()
    }

    /// Returns a command for the first server.
    #[must_use]
    pub fn corten(&self, words: &str) -> Program {
        let server = self.lan.server();
        server
            .inside([server.program()])
            .args(words.split(' '))
            .args(["--data-dir"])
            .args([server.data_dir()])
            .timeout(TIMEOUT)
    }

    /// Returns the database's PersistentVolume.
    pub fn volume(&self) -> Result<Value> {
        let list: Value = serde_json::from_str(&self.kubectl("get pv -ojson")?)?;
        let mut volumes = list["items"].as_array().into_iter().flatten();
        volumes.find(|volume| volume["spec"]["claimRef"]["name"] == CLAIM).cloned().context("there is no volume")
    }

    /// Returns the record, and the index of the guest that has the volume in use.
    pub fn record(&self) -> Result<(Replication, usize)> {
        let metadata = &self.volume()?["metadata"];
        let record = metadata["annotations"][ANNOTATION].as_str().and_then(Replication::parse).context("no record")?;
        Ok((record, self.index(metadata["labels"]["corten.dev/node"].as_str().unwrap_or_default())?))
    }

    fn index(&self, node: &str) -> Result<usize> {
        self.guests.iter().position(|guest| guest.name() == node).with_context(|| format!("{node:?} is no guest"))
    }

    /// Waits until the claim's condition, as `REASON: MESSAGE`, contains a text.
    pub fn expect_state(&self, expected: &str) -> Result<()> {
        poll(&format!("the claim says {expected:?}"), || {
            let claim: Value = serde_json::from_str(&self.kubectl(&format!("get pvc {CLAIM} -ojson"))?)?;
            let condition = &claim["status"]["conditions"][0];
            let text = ["reason", "message"].map(|field| condition[field].as_str().unwrap_or_default()).join(": ");
            ensure!(text.contains(expected), "{text}");
            Ok(())
        })
    }

    /// Returns what `corten why` reports about the claim.
    pub fn why(&self) -> Result<String> {
        let server = self.lan.server();
        let why = server.inside([server.program()]).args(["why", &format!("pvc/{CLAIM}"), "--kubeconfig"]);
        Ok(why.args([server.kubeconfig()]).output()?.all())
    }

    /// Waits until that report contains a text.
    pub fn expect_why(&self, expected: &str) -> Result<()> {
        poll(&format!("`why` says {expected:?}"), || {
            let report = self.why()?;
            ensure!(report.contains(expected), "{report}");
            Ok(())
        })
    }

    /// Deletes its pod.
    pub fn stop_database(&self) -> Result<()> {
        self.kubectl("scale statefulset db --replicas=0")?;
        self.kubectl("wait pod/db-0 --for=delete --timeout=200s").map(drop)
    }

    /// The commits so far need not be found.
    pub fn start_database(&mut self) -> Result<()> {
        self.clients.restart()?;
        self.kubectl("scale statefulset db --replicas=1").map(drop)
    }

    /// Waits until both copies are current, and checks the commits. Returns the indexes of the primary and the standby.
    pub fn settle(&self) -> Result<[usize; 2]> {
        let pair = poll("both copies are current", || {
            let (record, active) = self.record()?;
            ensure!(record.copies().filter(|copy| copy.current).count() == 2, "{record}");
            let standby = record.copies().find(|copy| copy.node != self.guests[active].name()).context("no standby")?;
            let pair = [active, self.index(&standby.node)?];
            // The record is the same after both machines have lost power.
            for index in pair {
                let state = self.guests[index].run("cat /proc/drbd")?;
                ensure!(state.contains("cs:Connected") && state.contains("ds:UpToDate/UpToDate"), "{state}");
            }
            Ok(pair)
        })?;
        self.expect_state("Replicated")?;
        let writer = self.wait_for_commits(&Vec::from_iter(0..self.guests.len()))?;
        let count = self.clients.check(self.guests[writer].host.address())?;
        self.log(&format!("replicated; {} has all {count} commits", self.guests[writer].name()));
        Ok(if writer == pair[0] { pair } else { [pair[1], pair[0]] })
    }

    /// Waits until one of these guests acknowledges commits, and returns its index.
    pub fn wait_for_commits(&self, guests: &[usize]) -> Result<usize> {
        let count = |index: usize| self.clients.count(self.guests[index].host.address());
        let before = Vec::from_iter(guests.iter().map(|index| (*index, count(*index))));
        eventually("a commit succeeds", TIMEOUT, || {
            let found = before.iter().find(|(index, before)| count(*index) >= before + NEW_COMMITS);
            found.map(|(index, _)| *index).context("none")
        })
    }
}

/// Retries slowly, since the emulators need the processors.
pub fn poll<T>(what: &str, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    eventually(what, TIMEOUT, || attempt().inspect_err(|_| std::thread::sleep(Duration::from_secs(1))))
}

/// Returns a claim of [`CLASS`].
pub fn claim(name: &str, size: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}, "spec": {
        "accessModes": ["ReadWriteOnce"], "storageClassName": CLASS, "resources": {"requests": {"storage": size}}}})
}

/// Returns the spec of a pod that needs a volume named `data`.
pub fn postgres(host_port: u16) -> Value {
    let env = json!([{"name": "PGDATA", "value": "/data/postgres"}, {"name": "POSTGRES_PASSWORD", "value": "test"}]);
    let container = json!({"name": "main", "image": "localhost/postgres:15", "env": env,
        "ports": [{"containerPort": 5432, "hostPort": host_port}], "volumeMounts": [{"name": "data", "mountPath": "/data"}],
        "securityContext": {"runAsUser": 999, "runAsGroup": 999}});
    json!({"containers": [container], "terminationGracePeriodSeconds": 2})
}
