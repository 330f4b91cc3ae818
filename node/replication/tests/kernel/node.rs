//! One copy, and the agent that takes its steps.

use std::path::Path;
use std::process::Child;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use corten_replication::{
    AttachmentId, Device, Disk, Hints, Link, LinkState, Local, Record, Resource, Side, Step, plan,
};

use crate::disk::FaultyDisk;
use crate::relay::{Attempt, Network};
use crate::writer::History;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);

/// What both nodes use. They take turns, so the record needs no comparison.
pub(crate) struct Shared {
    pub(crate) record: Record,
    pub(crate) history: History,
    pub(crate) network: Arc<Network>,
    pub(crate) attachments: u64,
}

pub(crate) struct Node {
    side: Side,
    pub(crate) resource: Resource,
    /// The data and the metadata.
    pub(crate) disks: [FaultyDisk; 2],
    pub(crate) has_image: bool,
    pub(crate) is_off: bool,
    attachment: AttachmentId,
    link: Option<(AttachmentId, Arc<Attempt>, Instant)>,
    writer: Option<Child>,
    /// Writers that have been killed. They may hang until their write ends.
    killed: Vec<Child>,
}

impl Node {
    pub(crate) fn new(side: Side, directory: &Path) -> Result<Self> {
        let disk = |part: &str, mebibytes| FaultyDisk::create(directory, format!("corten-{side:?}-{part}"), mebibytes);
        let disks = [disk("data", 16)?, disk("metadata", 4)?];
        Ok(Self {
            side,
            resource: Resource { minor: side as u32, data: disks[0].path(), metadata: disks[1].path() },
            disks,
            has_image: false,
            is_off: false,
            attachment: AttachmentId(0),
            link: None,
            writer: None,
            killed: Vec::new(),
        })
    }

    /// Plans one step and takes it. Returns it with its outcome, since any step may fail.
    pub(crate) fn step(&mut self, shared: &mut Shared, is_wanted: bool) -> Result<(Step, Result<()>)> {
        self.killed.retain_mut(|writer| matches!(writer.try_wait(), Ok(None)));
        let record = shared.record;
        let has_timed_out = self.link.as_ref().is_some_and(|(_, _, start)| start.elapsed() > CONNECT_TIMEOUT);
        let step = plan(self.side, &record, &self.observe(&record)?, Hints { is_wanted, has_timed_out });
        Ok((step, self.take(step, shared)))
    }

    /// Nothing leaves the machine or reaches its disks any more. The caller has cut the network.
    pub(crate) fn power_off(&mut self) -> Result<()> {
        self.is_off = true;
        self.kill_writer();
        self.disks.iter().try_for_each(|disk| disk.set_failed(true))?;
        let _ = self.disconnect();
        let _ = self.resource.detach();
        let _ = self.resource.resume();
        self.killed.drain(..).try_for_each(|mut writer| writer.wait().map(drop))?;
        Ok(self.resource.remove()?)
    }

    fn observe(&self, record: &Record) -> Result<Local> {
        let Some(state) = self.resource.state()? else {
            return Ok(if self.has_image { Local::Down } else { Local::Missing });
        };
        let link = self.link.as_ref().map(|(peer, attempt, _)| match state.link {
            Some(LinkState::Connecting) if attempt.has_ended() => Link { peer: *peer, state: LinkState::Lost },
            state => Link { peer: *peer, state: state.unwrap_or(LinkState::Lost) },
        });
        let is_holder = record.holder == Some(self.side) && state.disk != Disk::Detached;
        Ok(Local::Up(Device {
            attachment: self.attachment,
            disk: state.disk,
            is_ahead: is_holder && self.resource.is_ahead().unwrap_or(false),
            is_primary: state.is_primary,
            is_suspended: state.is_suspended,
            has_writers: self.writer.is_some(),
            link,
        }))
    }

    fn take(&mut self, step: Step, shared: &mut Shared) -> Result<()> {
        match step {
            Step::Wait(_) => {}
            Step::Write(record) => shared.record = record,
            Step::Connect { record, yields } => {
                shared.record = record;
                self.connect(shared, yields)?;
            }
            Step::CreateImage => {
                self.resource.create_metadata()?;
                self.has_image = true;
            }
            Step::Attach => {
                shared.attachments += 1;
                self.attachment = AttachmentId(shared.attachments);
                self.resource.attach()?;
            }
            Step::Lead => self.resource.lead()?,
            Step::Outdate => self.resource.outdate()?,
            Step::Disconnect => self.disconnect()?,
            Step::Promote { force } => {
                self.resource.promote(force)?;
                self.writer = Some(shared.history.start(&self.resource.device())?);
            }
            Step::Demote => {
                self.kill_writer();
                self.resource.demote()?;
            }
            Step::Resume => self.resource.resume()?,
            Step::KillWriters => self.kill_writer(),
            Step::Detach => self.resource.detach()?,
            Step::Remove => self.resource.remove()?,
        }
        Ok(())
    }

    fn connect(&mut self, shared: &mut Shared, yields: bool) -> Result<()> {
        let [Some(a), Some(b)] = shared.record.replicas.map(|replica| replica.attachment) else { unreachable!() };
        let attempt = Attempt::start(&shared.network, self.side, [a, b])?;
        let (own, peer) = attempt.addresses;
        self.link = Some(([a, b][self.side.other() as usize], attempt, Instant::now()));
        Ok(self.resource.connect(own, peer, yields)?)
    }

    fn disconnect(&mut self) -> Result<()> {
        if let Some((_, attempt, _)) = &self.link
            && self.resource.state()?.is_some_and(|state| state.link.is_some())
        {
            let (own, peer) = attempt.addresses;
            self.resource.disconnect(own, peer)?;
        }
        self.link = None;
        Ok(())
    }

    fn kill_writer(&mut self) {
        self.writer.iter_mut().for_each(|writer| drop(writer.kill()));
        self.killed.extend(self.writer.take());
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.power_off();
    }
}
