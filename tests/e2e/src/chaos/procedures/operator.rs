//! Carries out the steps as the manual describes them, and records what their commands say about data.

use std::fs;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use corten_api::api::core::v1::PersistentVolume;
use corten_api::generation::{self, Hold};
use corten_api::k8s_openapi::List;
use corten_api::local_volume;
use corten_testkit::{Program, eventually};

use super::client::{Application, find_rows};
use super::ledger::Rows;
use super::site::{PREVIEW, Site, TIMEOUT};
use super::steps::{Fault, Procedure, Step};
use crate::failover::power_on;

/// Long enough for a standby to take over a pool address.
const OUTAGE: Duration = Duration::from_secs(5);
/// Time in which a preview must be made permanent.
const PREVIEW_TTL: Duration = Duration::from_secs(30);

pub(super) struct Operator<'a> {
    site: &'a Site,
    /// The ID of each backup, with the rows that it has of each application.
    backups: Vec<(String, [Rows; 3])>,
    snapshots: Vec<PathBuf>,
    /// The data directories that were taken out of their machines.
    old_disks: Vec<PathBuf>,
    expansions: u64,
}

impl<'a> Operator<'a> {
    pub(super) fn new(site: &'a Site) -> Self {
        Self { site, backups: Vec::new(), snapshots: Vec::new(), old_disks: Vec::new(), expansions: 0 }
    }

    pub(super) fn perform(&mut self, step: Step) -> Result<()> {
        let site = self.site;
        let application = &site.applications[step.subject % 2];
        let (namespace, key) = (application.namespace, application.key());
        let (server, machine) = (step.machine % site.servers(), step.machine % site.machines());
        let run = |command: Program| self.run(step, &command);
        match step.procedure {
            Procedure::Backup => self.back_up(step),
            Procedure::Snapshot => self.save_snapshot(server),
            Procedure::Prune => {
                run(site.backup(server, "prune"))?;
                self.backups.drain(..self.backups.len() - 1);
                Ok(())
            }
            Procedure::RestoreClaim => self.restore(step, 0, &format!("-n {namespace} --claim {}", application.claim)),
            Procedure::RestoreNamespace => self.restore(step, 0, &format!("-n {namespace}")),
            Procedure::RestoreInto => {
                self.restore(step, server, &format!("-n {namespace} --into copy"))?;
                site.kubectl("delete namespace copy").run().map(drop)
            }
            Procedure::RestoreNode => self.restore_node(step, application),
            Procedure::RestoreCluster => {
                self.replace_cluster(server, 0..site.machines(), || self.restore(step, server, ""))
            }
            Procedure::Recover => self.recover(server),
            Procedure::Trial | Procedure::Copy => self.start_copy(step.procedure == Procedure::Trial),
            Procedure::Rollback | Procedure::Rebuild => self.roll_back(step, server),
            Procedure::Move => run(site.corten(0, &format!("volume move {key} --to node-{}", machine + 1))).map(drop),
            Procedure::Convert => self.convert(step, application),
            Procedure::Expand => self.expand(application),
            Procedure::Clone => {
                let is_image = site.volume(application)?["spec"]["csi"].is_object();
                site.lan.outside.enter(|| if is_image { application.clone_file() } else { Ok(()) })
            }
            Procedure::Preview => self.preview(),
            Procedure::Recreate | Procedure::Undelete => {
                site.kubectl(&format!("delete namespace {namespace}")).run()?;
                application.ledger.lock().delete();
                if step.procedure == Procedure::Undelete {
                    let (id, rows) = self.chosen_backup(step);
                    site.backup(server, &format!("restore {id} -n {namespace} --yes")).run()?;
                    application.ledger.lock().restore(&rows[step.subject % 2]);
                }
                Ok(())
            }
            Procedure::Configure => {
                let overlay = if self.overlay(0)? == "wireguard" { "vxlan" } else { "wireguard" };
                run(site.corten(server, &format!("config set overlay {overlay}")))?;
                self.wait_for_overlay()
            }
            Procedure::Rejoin => self.rejoin(machine.max(1)),
            Procedure::RotateCa => {
                run(site.corten(0, "certificate rotate-ca --yes --observe 1s"))?;
                self.back_up(Step { fault: None, ..step })
            }
            Procedure::Wait => {
                site.inject(step.fault.unwrap_or(Fault::Off), machine)?;
                thread::sleep(OUTAGE);
                power_on(&site.lan, machine)
            }
        }
    }

    /// Switches the copy off, and checks that the cluster has all rows.
    pub(super) fn finish(&self) -> Result<()> {
        let site = self.site;
        site.inject(Fault::Off, site.machines())?;
        site.check()?;
        let mut found = Rows::new();
        for data_dir in site.cluster().iter().map(|host| host.data_dir()).chain(self.old_disks.iter().cloned()) {
            find_rows(&data_dir.join("agent/volumes"), &mut found)?;
        }
        site.applications.iter().try_for_each(|it| it.ledger.lock().check_disks(&found).with_context(|| it.key()))
    }

    /// Runs a command during the step's fault, and again if that has made it fail. Returns all its output.
    fn run(&self, step: Step, command: &Program) -> Result<String> {
        let mut printed = String::new();
        let mut attempt = || {
            let output = command.output()?;
            printed += &output.all();
            ensure!(output.code == 0, "the command failed: {}", output.all());
            Ok(())
        };
        let Some(fault) = step.fault else { return attempt().map(|()| printed) };
        let victim = (step.machine + step.subject / 2) % self.site.machines();
        let (first, injected) = thread::scope(|scope| {
            let injector = scope.spawn(|| {
                thread::sleep(Duration::from_millis(100 << step.subject));
                self.site.inject(fault, victim).and_then(|()| power_on(&self.site.lan, victim))
            });
            (attempt(), injector.join())
        });
        injected.map_err(|_| anyhow!("the fault's thread panicked"))??;
        first.or_else(|_| eventually("the repeated command succeeds", TIMEOUT, attempt))?;
        Ok(printed)
    }

    fn back_up(&mut self, step: Step) -> Result<()> {
        let (site, server) = (self.site, step.machine % self.site.servers());
        let rows = site.applications.each_ref().map(|application| application.ledger.lock().served());
        let output = self.run(step, &site.backup(server, "create"))?;
        let (_, created) = output.rsplit_once("Created the backup ").context("no backup was created")?;
        self.backups.push((created.chars().take(8).collect(), rows));
        Ok(())
    }

    fn save_snapshot(&mut self, server: usize) -> Result<()> {
        let file = self.site.file(&format!("{}.snapshot", self.snapshots.len()));
        self.site.corten(server, "snapshot save").args([&file]).run()?;
        self.snapshots.push(file);
        Ok(())
    }

    /// Returns the latest backup for most subjects, and else the oldest.
    fn chosen_backup(&self, step: Step) -> (&str, &[Rows; 3]) {
        match &self.backups[..] {
            [(id, rows), _, ..] if step.subject >= 4 => (id, rows),
            all => ("latest", &all[all.len() - 1].1),
        }
    }

    /// Only the data that the command names counts as replaced.
    fn restore(&self, step: Step, server: usize, flags: &str) -> Result<()> {
        let (id, rows) = self.chosen_backup(step);
        let output = self.run(step, &self.site.backup(server, format!("restore {id} --yes {flags}").trim_end()))?;
        for (application, rows) in self.site.applications.iter().zip(rows) {
            if output.contains(&format!("  the data of the claim {}", application.key())) {
                application.ledger.lock().restore(rows);
            }
        }
        Ok(())
    }

    fn restore_node(&mut self, step: Step, application: &Application) -> Result<()> {
        let site = self.site;
        let lost = site.holder(application)?;
        if lost == 0 && site.servers() == 1 {
            return Ok(());
        }
        // An earlier backup may have the data under another node.
        self.back_up(step)?;
        site.check()?;
        let (server, to) = ((lost + 1) % site.servers(), (lost + 1) % site.machines());
        let is_ready = format!("get node node-{} --no-headers", lost + 1);
        site.inject(Fault::Off, lost)?;
        eventually("the node is not Ready", TIMEOUT, || {
            let node = site.lan.hosts[server].kubectl(is_ready.split(' ')).run()?;
            ensure!(node.contains("NotReady"), "{node}");
            Ok(())
        })?;
        self.restore(Step { subject: 0, ..step }, server, &format!("--node node-{} --to node-{}", lost + 1, to + 1))?;
        power_on(&site.lan, lost)
    }

    /// Stops machines, replaces the store of one server, and brings the others back.
    fn replace_cluster(
        &self,
        server: usize,
        stopped: std::ops::Range<usize>,
        replace: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        let site = self.site;
        stopped.clone().rev().try_for_each(|machine| site.down(machine))?;
        replace()?;
        site.lan.hosts[server].start()?;
        stopped.filter(|machine| *machine != server).try_for_each(|machine| match machine < site.servers() {
            true => site.join(machine, server),
            false => site.lan.hosts[machine].resume().map(drop),
        })?;
        self.wait_for_overlay()
    }

    fn roll_back(&self, step: Step, server: usize) -> Result<()> {
        let site = self.site;
        let file = &self.snapshots[self.snapshots.len() - 1 - step.subject / 2 % self.snapshots.len()];
        let (overlay, mut output) = (self.overlay(server)?, String::new());
        self.replace_cluster(server, 0..site.servers(), || {
            if step.procedure == Procedure::Rebuild {
                fs::remove_dir_all(site.lan.hosts[server].data_dir().join("store"))?;
            }
            output = self.run(step, &site.corten(server, "snapshot restore").args([file]))?;
            Ok(())
        })?;
        ensure!(
            self.overlay(server)? == overlay || output.contains("overlay"),
            "the restore has changed the overlay silently"
        );
        if step.procedure == Procedure::Rebuild {
            self.accept_newer_data()?;
            self.give_up_preview(&output)?;
        }
        Ok(())
    }

    /// Follows the advice for each volume that is held, as soon as it is given.
    fn accept_newer_data(&self) -> Result<()> {
        eventually("no volume is held", TIMEOUT, || {
            let volumes: List<PersistentVolume> =
                serde_json::from_str(&self.site.kubectl("get --raw /api/v1/persistentvolumes").run()?)?;
            let held = Vec::from_iter(volumes.items.iter().filter_map(|it| Hold::of(it).zip(generation::claim(it))));
            for (hold, claim) in &held {
                if let Hold::NewerOn(node) = hold {
                    self.site.corten(0, &format!("volume accept {claim} --node {node} --yes")).run()?;
                }
            }
            ensure!(held.is_empty(), "{held:?}");
            Ok(())
        })
    }

    /// Without the replaced store, a restore knows neither of a later project nor that a preview is permanent.
    fn give_up_preview(&self, output: &str) -> Result<()> {
        let expires = output.contains(&format!("{PREVIEW}-compose-expiry"));
        let is_gone = || {
            let left = self.site.kubectl("get jobs,deployments,pvc -o name").run()?;
            ensure!(left.is_empty(), "{left}");
            Ok(())
        };
        if expires {
            eventually("the preview expires", TIMEOUT, is_gone)?;
        }
        if expires || (output.contains("starts empty") && is_gone().is_ok()) {
            self.site.applications[2].ledger.lock().restore(&Rows::new());
        }
        Ok(())
    }

    fn recover(&mut self, server: usize) -> Result<()> {
        let site = self.site;
        (0..site.machines()).try_for_each(|machine| site.inject(Fault::Off, machine))?;
        let disk = site.file(&format!("disk-{}", self.old_disks.len()));
        fs::rename(site.lan.hosts[server].data_dir(), &disk)?;
        self.old_disks.push(disk);
        (0..site.machines()).try_for_each(|machine| site.lan.heal(machine))?;
        self.replace_cluster(server, 0..site.machines(), || {
            site.backup(server, &format!("restore latest --node-name node-{}", server + 1)).run()?;
            // The command names the time to which everything returns.
            let (_, rows) = &self.backups[self.backups.len() - 1];
            site.applications.iter().zip(rows).for_each(|(application, rows)| application.ledger.lock().restore(rows));
            Ok(())
        })
    }

    /// The copy keeps running until the next one, or the end.
    fn start_copy(&self, is_marked: bool) -> Result<()> {
        let (site, spare) = (self.site, self.site.machines());
        let host = &site.lan.hosts[spare];
        if host.data_dir().exists() {
            host.corten("reset", ["--yes"]).timeout(TIMEOUT).run()?;
        }
        site.backup(spare, "verify").run()?;
        let restore = site.backup(spare, &format!("restore latest --node-name {}", host.node_name()));
        // Earlier releases lack the flag.
        let has_flag = is_marked && site.backup(spare, "restore --help").run()?.contains("--trial");
        restore.args(has_flag.then_some("--trial")).run()?;
        host.start()
    }

    fn convert(&self, step: Step, application: &Application) -> Result<()> {
        let volume = self.site.volume(application)?;
        let class = if volume["spec"]["csi"].is_object() { "local-path" } else { local_volume::CLASS };
        let convert = self.site.corten(0, &format!("volume move {} --class {class}", application.key()));
        // A directory that holds more than it claims is not converted.
        let is_too_large =
            class == local_volume::CLASS && self.site.lan.outside.enter(|| Ok(application.has_clones()))?;
        if is_too_large { Ok(()) } else { self.run(step, &convert).map(drop) }
    }

    fn expand(&mut self, Application { namespace, claim, .. }: &Application) -> Result<()> {
        self.expansions += 1;
        let size = format!("{}Mi", 16 + 8 * self.expansions);
        let patch = serde_json::json!({"spec": {"resources": {"requests": {"storage": size}}}});
        self.site.kubectl(&format!("patch pvc {claim} -n {namespace} -p {patch}")).run()?;
        let wait = format!(
            "wait pvc/{claim} -n {namespace} --timeout=120s --for=jsonpath={{.status.capacity.storage}}={size}"
        );
        let capacity =
            self.site.kubectl(&format!("get pvc {claim} -n {namespace} -o jsonpath={{.status.capacity.storage}}"));
        // A restore may have made the volume larger already.
        let is_larger = local_volume::bytes(&capacity.run()?) > local_volume::bytes(&size);
        if is_larger { Ok(()) } else { self.site.kubectl(&wait).run().map(drop) }
    }

    fn preview(&mut self) -> Result<()> {
        let site = self.site;
        if site.applications[2].is_deployed.swap(true, Ordering::Relaxed) {
            return Ok(());
        }
        site.compose(
            "deploy",
            &format!("--ttl {}s --host http://pr.test --port 8080 --no-check", PREVIEW_TTL.as_secs()),
        )
        .run()?;
        self.save_snapshot(0)?;
        site.kubectl(&format!("delete job {PREVIEW}-compose-expiry --cascade=orphan")).run()?;
        site.deploy()?;
        thread::sleep(PREVIEW_TTL);
        Ok(())
    }

    fn rejoin(&self, machine: usize) -> Result<()> {
        let site = self.site;
        let what = if machine < site.servers() { "member" } else { "node" };
        site.corten(0, &format!("{what} remove node-{}", machine + 1)).run()?;
        site.down(machine)?;
        site.join(machine, 0)
    }

    /// A worker restarts for another overlay, which would interrupt the next command.
    fn wait_for_overlay(&self) -> Result<()> {
        eventually("all nodes have the cluster's overlay", TIMEOUT, || {
            let link = if self.overlay(0)? == "wireguard" { "corten-wg" } else { "corten-vxlan" };
            self.site.cluster().iter().try_for_each(|host| host.inside(["ip", "link", "show", link]).run().map(drop))
        })
    }

    fn overlay(&self, server: usize) -> Result<String> {
        let table = self.site.corten(server, "config get overlay").run()?;
        let mut row = table.split_whitespace().skip_while(|word| *word != "overlay");
        Ok(row.nth(1).with_context(|| table.clone())?.to_owned())
    }
}
