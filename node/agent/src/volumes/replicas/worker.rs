//! Takes the steps of one copy.
//!
//! Invariant: before each step, the record is read from the store, and the copy is observed after that.

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use corten_api::api::core::v1::PersistentVolume;
use corten_api::local_volume;
use corten_api::replication::{ANNOTATION, REBUILD_PARAMETER, Replication, rebuild_delay};
use corten_api::well_known::{MOVING_FROM_ANNOTATION, VOLUME_NODE_LABEL};
use corten_base::{blocking, chain};
use corten_client::{Api, error_message};
use corten_drbd::{DISK_TIMEOUT, Driver, from_record, to_record};
use corten_replication::{Hints, LinkState, Local, Record, Side, Status, Step, plan};
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::duty::{Duty, duty};
use super::{ReplicaManager, Watched};
use crate::volumes::images;
use crate::warnings::Warning;

/// How often the device is observed. A primary that has lost its peer holds back writes for up to this long.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const RETRY_DELAY: Duration = Duration::from_millis(500);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The standby lets the primary claim the volume first, so that the pod stays where it is if it can.
const STANDBY_DELAY: Duration = Duration::from_secs(3);
/// A step that fails for this long is reported.
const REPORT_DELAY: Duration = Duration::from_secs(15);
/// After this time without progress of the disk, a step would only block, and keep the worker from reporting that.
const MAX_STALL: Duration = Duration::from_secs(5);
const GROW_INTERVAL: Duration = Duration::from_secs(5);
/// The wait before a failed disk is tried again doubles, until its copy is absent long enough to be rebuilt elsewhere.
const FIRST_DISK_DELAY: Duration = Duration::from_secs(2);
const MAX_DISK_DELAY: Duration = Duration::from_hours(1);
const MAX_HOLDER_DISK_DELAY: Duration = Duration::from_secs(30);
/// So does the wait of a copy that cannot catch up, until it exceeds the delay of a rebuild by this much.
const FIRST_CONNECT_DELAY: Duration = Duration::from_secs(20);

const DISK_FAILED: &str = "the disk of its copy has failed, or does not respond: see `dmesg`";
const LOST_FLUSH: &str = "its copy waits for a flush that the kernel has lost: restart that machine";
const NOT_CONNECTED: &str = "its copy cannot catch up, because it cannot connect to the other one: check the pod network \
    between their nodes, and `dmesg`";
const LOST: &str = "its copy is missing, and may have had the latest data: see `corten volume accept --help`";

/// The worker's action after a round.
enum Next {
    /// The record is read at once.
    Continue,
    Wait,
    Exit,
}

/// The observations of one round of [`Duty::Serve`].
struct Round<'a> {
    volume: &'a PersistentVolume,
    stored: &'a Replication,
    file: String,
    side: Side,
    address: Ipv4Addr,
    local: Local,
    is_wanted: bool,
}

pub(super) struct Worker<'a> {
    manager: &'a ReplicaManager<'a>,
    name: String,
    driver: Option<Arc<Mutex<Driver>>>,
    /// As it was last read.
    volume: Option<Arc<PersistentVolume>>,
    is_mounted: bool,
    /// Since when the arbiter has wanted to claim the volume.
    claiming: Option<Instant>,
    /// When the disk last failed, and the wait after that.
    disk_failure: Option<(Instant, Duration)>,
    /// When an attempt to catch up last failed, and the wait after that.
    connect_failure: Option<(Instant, Duration)>,
    is_disk_stuck: bool,
    /// As the driver last reported it.
    lost_flush: Option<Duration>,
    /// Whether the image was detached on purpose.
    is_detached: bool,
    is_lost: bool,
    /// The size that the files have, and when growing was last tried.
    grown: (u64, Option<Instant>),
}

impl<'a> Worker<'a> {
    /// Returns when the node has nothing of the volume to look after.
    pub(super) async fn run(
        manager: &'a ReplicaManager<'a>,
        name: String,
        mut changes: watch::Receiver<Watched>,
    ) -> (String, watch::Receiver<Watched>) {
        let (driver, volume, is_mounted, claiming, is_detached, is_lost, grown) = Default::default();
        let (disk_failure, connect_failure, is_disk_stuck, lost_flush) = Default::default();
        let mut worker = Self {
            manager,
            name,
            driver,
            volume,
            is_mounted,
            claiming,
            disk_failure,
            connect_failure,
            is_disk_stuck,
            lost_flush,
            is_detached,
            is_lost,
            grown,
        };
        let mut must_read = true;
        let mut failing: Option<(Instant, String)> = None;
        loop {
            let known = worker.volume.as_ref().and_then(|volume| volume.resource_version());
            let (has_changed, watched) = (changes.has_changed().unwrap_or(false), changes.borrow_and_update().clone());
            must_read |= has_changed && watched != known;
            let result = match if must_read { worker.read(watched.is_some()).await } else { Ok(()) } {
                Ok(()) => Box::pin(worker.round(must_read)).await,
                Err(error) => Err(format!("cannot read the volume: {error}")),
            };
            match &result {
                Err(error) if failing.as_ref().is_none_or(|(_, last)| last != error) => {
                    tracing::warn!(volume = worker.name, error, "a step of a replicated volume failed; retrying");
                    failing = Some((failing.map_or_else(Instant::now, |(since, _)| since), error.clone()));
                }
                Ok(Next::Wait | Next::Exit) => failing = None,
                _ => {}
            }
            worker.report(failing.as_ref().filter(|(since, _)| since.elapsed() > REPORT_DELAY).map(|(_, why)| &**why));
            must_read = !matches!(result, Ok(Next::Wait));
            match result {
                Ok(Next::Continue) => {}
                Ok(Next::Wait) => drop(timeout(POLL_INTERVAL, changes.clone().changed()).await),
                Ok(Next::Exit) => break,
                Err(_) => tokio::time::sleep(RETRY_DELAY).await,
            }
        }
        manager.set_problem(&worker.name, None);
        (worker.name, changes)
    }

    /// `is_fresh` says that the volume has just been read.
    async fn round(&mut self, is_fresh: bool) -> Result<Next, String> {
        let attached = self.drive(|driver| Ok(driver.file().map(str::to_owned))).await?;
        let volume = self.volume.clone();
        match (duty(volume.as_deref(), self.manager.node, attached.as_deref()), volume) {
            (Duty::Serve(file, stored), Some(volume)) => return self.serve(&volume, &stored, file, is_fresh).await,
            _ if !is_fresh => {}
            (Duty::Detach, _) => {
                tracing::info!(volume = self.name, "detaching a copy that is no longer in use");
                (self.is_mounted, self.disk_failure, self.connect_failure, self.grown) = Default::default();
                self.drive(Driver::stop).await?;
            }
            (Duty::Release(files, record), _) => {
                let images = self.manager.replicas.host.images.clone();
                let remove = move || files.iter().try_for_each(|file| images.replica(file)?.remove());
                self.drive(move |_| remove().map_err(io::Error::other)).await?;
                self.write(&record).await?;
            }
            (Duty::Nothing | Duty::Serve(..), _) => return Ok(Next::Exit),
        }
        Ok(Next::Continue)
    }

    async fn serve(
        &mut self,
        volume: &PersistentVolume,
        stored: &Replication,
        file: String,
        is_fresh: bool,
    ) -> Result<Next, String> {
        let (side, record) = to_record(stored, self.manager.node).ok_or("the record has no copy on this node")?;
        let address = self.manager.address().ok_or("the node has no IPv4 pod range")?;
        let (is_holder, observed) = (record.holder == Some(side), file.clone());
        let observe = move |driver: &mut Driver| {
            Ok((driver.observe(&observed, address, is_holder)?, driver.has_timed_out(), driver.stall()))
        };
        let (local, has_timed_out, stall) = self.drive(observe).await?;
        if !std::mem::replace(&mut self.is_disk_stuck, stall > DISK_TIMEOUT) && self.is_disk_stuck {
            tracing::warn!(volume = self.name, "the disk of a replicated volume does not respond");
            self.note_disk_failure();
        }
        // Until its disk responds, the node is as if it were off. The only current copy keeps its link.
        if self.is_disk_stuck && record[side.other()].is_trusted {
            self.drive(|driver| driver.cut_link()).await?;
        }
        if stall > MAX_STALL {
            return Ok(Next::Wait);
        }
        // A move reads the volume where it was.
        let wanted = volume.annotations().get(MOVING_FROM_ANNOTATION).or(volume.labels().get(VOLUME_NODE_LABEL));
        let is_wanted = wanted.is_some_and(|node| node == self.manager.node);
        let round = Round { volume, stored, file, side, address, local, is_wanted };
        let step = plan(side, &record, &local, Hints { is_wanted, has_timed_out });
        let is_new = stored.replicas[side as usize].as_ref().is_some_and(|replica| is_holder && !replica.complete);
        self.is_lost = step == Step::Wait(Status::Lost) && !is_new;
        match step {
            Step::Wait(status) if status != Status::Lost || !is_new => return self.maintain(&round, status).await,
            _ if self.must_delay(&round, &record, step) => return Ok(Next::Wait),
            _ if !is_fresh => return Ok(Next::Continue),
            _ => {}
        }
        tracing::info!(volume = self.name, "replicated volume: {}", describe(step));
        self.is_mounted = false;
        self.take(round, step).await.map(|()| Next::Continue)
    }

    fn must_delay(&mut self, round: &Round<'_>, record: &Record, step: Step) -> bool {
        let is_claim = matches!(step, Step::Write(new) if record.holder.is_none() && new.holder.is_some());
        self.claiming = is_claim.then(|| self.claiming.unwrap_or_else(Instant::now));
        match (step, self.disk_failure) {
            (Step::Attach, Some((since, delay))) if record.holder == Some(round.side) => {
                since.elapsed() < delay.min(MAX_HOLDER_DISK_DELAY)
            }
            (Step::Attach, Some((since, delay))) => since.elapsed() < delay,
            // The handshake would wait for that flush, and so would every later command.
            (Step::Connect { .. }, _) if self.lost_flush.is_some() => true,
            // Until it registers again, it counts as absent.
            (Step::Write(_), _) if record.holder == Some(round.side.other()) => {
                self.connect_failure.is_some_and(|(since, delay)| since.elapsed() < delay)
            }
            _ => !round.is_wanted && self.claiming.is_some_and(|since| since.elapsed() < STANDBY_DELAY),
        }
    }

    async fn take(&mut self, round: Round<'_>, step: Step) -> Result<(), String> {
        let Round { volume, stored, file, side, address, .. } = round;
        let observe = move |driver: &mut Driver| Ok((driver.endpoint(address), driver.bytes(), driver.has_connected()));
        let (own, bytes, has_connected) = self.drive(observe).await?;
        let stored = &Replication { bytes: stored.bytes.max(bytes.unwrap_or_default()), ..stored.clone() };
        let is_behind = stored.replicas[side as usize].as_ref().is_some_and(|replica| !replica.current);
        if step == Step::Disconnect && is_behind && stored.source == Some(side.other() as usize) && !has_connected {
            self.note_connect_failure(volume);
        }
        let own = || own.as_ref().ok_or("the copy is not attached");
        match step {
            Step::Wait(_) => self.drive(move |driver| driver.adopt(&file)).await,
            Step::Write(record) => self.write(&from_record(stored, &record, own()?, None)).await.map(drop),
            Step::Connect { record, yields } => {
                let is_target = record[side.other()].is_trusted;
                let new = from_record(stored, &record, own()?, is_target.then_some(side));
                let peer = new.replicas[side.other() as usize].as_ref().and_then(|peer| peer.endpoint.clone());
                let peer = peer.ok_or("the other copy is not attached")?;
                if !self.write(&new).await? {
                    return Ok(());
                }
                self.drive(move |driver| driver.connect(side, address, peer, yields)).await
            }
            Step::CreateImage => {
                let bytes = stored.image_bytes(volume, local_volume::capacity(volume));
                self.drive(move |driver| driver.create(&file, bytes)).await
            }
            Step::Attach => {
                (self.grown, self.is_detached) = Default::default();
                self.drive(move |driver| driver.attach(&file)).await
            }
            step => {
                self.is_detached |= step == Step::Detach;
                self.drive(move |driver| driver.take(step)).await?;
                if step == Step::Remove && !self.is_detached {
                    self.note_disk_failure();
                }
                Ok(())
            }
        }
    }

    /// Mounts the volume and expands it, while the arbiter has nothing to do.
    async fn maintain(&mut self, round: &Round<'_>, status: Status) -> Result<Next, String> {
        let Local::Up(device) = round.local else { return Ok(Next::Wait) };
        self.claiming = None;
        // The only copy has no other proof that its disk works again.
        let has_lasted =
            |(since, _): &mut (Instant, Duration)| device.is_primary && since.elapsed() > 4 * MAX_HOLDER_DISK_DELAY;
        self.disk_failure.take_if(|failure| status == Status::Replicated || has_lasted(failure));
        self.connect_failure.take_if(|_| device.link.is_some_and(|link| matches!(link.state, LinkState::Connected(_))));
        let is_active = round.is_wanted && device.is_primary && device.has_writers;
        if is_active && !self.is_mounted && self.drive(Driver::mount).await? {
            self.is_mounted = true;
            (self.manager.on_change)(&self.name);
        }
        let bytes = round.stored.image_bytes(round.volume, images::requested_capacity(round.volume));
        if self.grown.0 < bytes && self.grown.1.is_none_or(|tried| tried.elapsed() > GROW_INTERVAL) {
            self.grown.1 = Some(Instant::now());
            let may_resize = is_active && status == Status::Replicated;
            let grow = move |driver: &mut Driver| driver.grow(bytes, may_resize);
            // The volume's report says that it cannot be expanded.
            match self.drive(grow).await {
                Ok(true) => {
                    self.grown.0 = bytes;
                    (self.manager.on_change)(&self.name);
                }
                Ok(false) => {}
                Err(error) => tracing::debug!(volume = self.name, error, "cannot expand a copy"),
            }
        }
        Ok(Next::Wait)
    }

    fn note_disk_failure(&mut self) {
        let delay = self.disk_failure.map_or(FIRST_DISK_DELAY, |(_, delay)| MAX_DISK_DELAY.min(2 * delay));
        self.disk_failure = Some((Instant::now(), delay));
    }

    fn note_connect_failure(&mut self, volume: &PersistentVolume) {
        let rebuild = rebuild_delay(local_volume::attribute(volume, REBUILD_PARAMETER)).unwrap_or_default();
        let doubled = |(_, delay): (Instant, Duration)| (2 * delay).min(rebuild + FIRST_CONNECT_DELAY);
        self.connect_failure = Some((Instant::now(), self.connect_failure.map_or(FIRST_CONNECT_DELAY, doubled)));
    }

    /// Reads the volume with an empty patch, at which the API server resets a record that was restored from a snapshot.
    async fn read(&mut self, is_watched: bool) -> Result<(), String> {
        self.volume = match self.patch(json!({})).await {
            Err(kube::Error::Api(status)) if [403, 404].contains(&status.code) && !is_watched => None,
            result => Some(Arc::new(result.map_err(|error| error_message(&error))?)),
        };
        Ok(())
    }

    /// Replaces the record that was read. Returns whether that is confirmed.
    async fn write(&self, record: &Replication) -> Result<bool, String> {
        let (version, text) = (self.volume.as_ref().and_then(|volume| volume.resource_version()), record.next());
        let metadata =
            json!({"resourceVersion": version.ok_or("the volume is gone")?, "annotations": {ANNOTATION: text}});
        match self.patch(json!({"metadata": metadata})).await {
            // A server of an earlier release drops the size.
            Ok(written) => {
                let without_size = |record: Replication| Replication { bytes: 0, ..record };
                Ok(Replication::of(&written).map(without_size) == Replication::parse(&text).map(without_size))
            }
            Err(kube::Error::Api(status)) if status.code == 409 => Ok(false),
            Err(error) => Err(error_message(&error)),
        }
    }

    async fn patch(&self, patch: Value) -> kube::Result<PersistentVolume> {
        let volumes: Api<PersistentVolume> = Api::all(self.manager.client.clone());
        let (params, patch) = (PatchParams::default(), Patch::Merge(patch));
        let patched = timeout(REQUEST_TIMEOUT, volumes.patch(&self.name, &params, &patch)).await;
        patched.map_err(|elapsed| kube::Error::Service(elapsed.into()))?
    }

    async fn drive<T: Send + 'static>(
        &mut self,
        call: impl FnOnce(&mut Driver) -> io::Result<T> + Send + 'static,
    ) -> Result<T, String> {
        let replicas = self.manager.replicas;
        let driver = match &self.driver {
            Some(driver) => driver,
            None => {
                let opened = Driver::open(replicas.host.clone(), &self.name).map_err(|error| chain(&error))?;
                self.driver.insert(Arc::new(Mutex::new(opened)))
            }
        };
        let (driver, permit) = (Arc::clone(driver), Arc::clone(&replicas.steps).read_owned().await);
        let call = move || {
            let _permit = permit;
            let mut driver = driver.lock();
            (call(&mut driver), driver.lost_flush())
        };
        let result;
        (result, self.lost_flush) = blocking(call).await.map_err(|error| chain(&error))?;
        result.map_err(|error| chain(&error))
    }

    fn report(&self, error: Option<&str>) {
        let node = self.manager.node;
        let disk = self.disk_failure.map(|_| DISK_FAILED);
        let flush = self.lost_flush.filter(|waited| *waited > REPORT_DELAY).map(|_| LOST_FLUSH);
        let why = flush.or(error).or(self.is_lost.then_some(LOST)).or(disk);
        let why = why.or(self.connect_failure.map(|_| NOT_CONNECTED));
        let problem = why.zip(self.volume.as_deref()).and_then(|(why, volume)| {
            let has_other = Replication::of(volume)?.copies().any(|other| other.current && other.node != node);
            let is_served = has_other || (self.is_mounted && !self.is_disk_stuck && flush.is_none());
            let reason = if is_served { "ReplicaFailed" } else { "VolumeUnavailable" }.to_owned();
            Some(Warning {
                object: volume.spec.as_ref()?.claim_ref.clone()?,
                reason,
                message: format!("on node {node}, {why}"),
                code: None,
            })
        });
        self.manager.set_problem(&self.name, problem);
    }
}

fn describe(step: Step) -> String {
    match step {
        Step::Wait(_) => "making the image the first copy".to_owned(),
        Step::Write(Record { holder, replicas, .. }) => {
            format!("Write {{ holder: {holder:?}, current: {:?} }}", replicas.map(|replica| replica.is_trusted))
        }
        Step::Connect { yields, .. } => format!("Connect {{ yields: {yields} }}"),
        step => format!("{step:?}"),
    }
}
