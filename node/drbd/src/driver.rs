//! One volume's copy on this node.
//!
//! Invariant: no call waits for the file system for long, because only a later step can resume its writes.

use std::fs::DirBuilder;
use std::io;
use std::net::{Ipv4Addr, TcpStream};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use corten_api::replication::Endpoint;
use corten_replication::{Device, Disk, Link, LinkState, Local, Side, Step, tear_down};
use corten_volume::{Images, ReplicaMount};
use parking_lot::Mutex;

use crate::attachment::{self, Attachment, Attempt, MAX_MINORS};
use crate::identity::Identity;
use crate::record::attachment_id;
use crate::relay::Setup;
use crate::resource::{Resource, load_module};
use crate::{Host, flushes, link, process, writers};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// A disk that completes none of its requests for this long hangs. One that is only slow completes some.
pub const DISK_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a step waits for a mount or an unmount, which then continues in the background.
const MOUNT_WAIT: Duration = Duration::from_secs(1);
/// The limits of the orderly and of the forced part of [`Driver::stop`].
const STOP_TIMEOUT: Duration = Duration::from_secs(20);
const STOP_INTERVAL: Duration = Duration::from_millis(100);

/// Held from the choice of a device's number until it is saved.
static MINORS: Mutex<()> = Mutex::new(());

/// Observes and changes the copy of one volume.
pub struct Driver {
    host: Host,
    volume: String,
    mount: ReplicaMount,
    attachment: Option<Attachment>,
    /// When the attempt to connect began, and whether it has been seen to succeed.
    attempt: (Instant, bool),
    /// Whether the copy has been seen to be ahead since it was last connected.
    is_ahead: bool,
    /// While the disk has requests: its progress, and when that last changed.
    progress: Option<(u64, Instant)>,
    /// Duplicates of the relay's sockets to DRBD.
    sockets: Vec<TcpStream>,
    /// Since when a request has waited for neither the disk, the peer nor the end of a suspension.
    lost_flush: Option<Instant>,
    /// The result of the mount or unmount that is in progress.
    mounting: Option<Receiver<io::Result<()>>>,
}

/// Returns the volumes that have a device, or had one when corten stopped.
#[must_use]
pub fn attached_volumes(run_dir: &Path) -> Vec<String> {
    attachment::volumes(run_dir)
}

/// Removes all devices, as [`Driver::stop`] does. No [`Driver`] may be in use.
pub fn stop_all(images: &Images, run_dir: &Path) -> io::Result<()> {
    // No relay is started.
    let (program, move_to_cgroup) = (PathBuf::new(), Arc::new(|_| Ok(())));
    let host = Host { images: images.clone(), run_dir: run_dir.to_owned(), program, move_to_cgroup };
    let stop = |volume: &String| Driver::open(host.clone(), volume)?.stop();
    Vec::from_iter(attached_volumes(&host.run_dir).iter().map(stop)).into_iter().collect()
}

impl Driver {
    /// Adopts the volume's device and relay, if it has them.
    pub fn open(host: Host, volume: &str) -> io::Result<Self> {
        let mount = host.images.replica_mount(volume).map_err(io::Error::other)?;
        let attachment = Attachment::load(&host.run_dir, volume)?;
        if link::is_running(&host.run_dir, volume) {
            attachment.iter().filter_map(|it| it.link.as_ref()?.pid).for_each(process::reap);
        }
        let (volume, attempt) = (volume.to_owned(), (Instant::now(), false));
        let (is_ahead, progress, sockets, lost_flush, mounting) = Default::default();
        Ok(Self { host, volume, mount, attachment, attempt, is_ahead, progress, sockets, lost_flush, mounting })
    }

    /// Returns the file name of the attached copy.
    #[must_use]
    pub fn file(&self) -> Option<&str> {
        self.attachment.as_ref().map(|attachment| attachment.file.as_str())
    }

    /// Returns the attachment's entry in the record. `address` is that of the node in the pod network.
    #[must_use]
    pub fn endpoint(&self, address: Ipv4Addr) -> Option<Endpoint> {
        self.attachment.as_ref().map(|attachment| attachment.endpoint(address))
    }

    /// Whether the attempt to connect has lasted too long.
    #[must_use]
    pub fn has_timed_out(&self) -> bool {
        self.attempt.0.elapsed() > CONNECT_TIMEOUT
    }

    /// Whether the attempt to connect has been seen to succeed.
    #[must_use]
    pub fn has_connected(&self) -> bool {
        self.attempt.1
    }

    /// Returns for how long the disk has completed none of its requests, as far as [`Self::observe`] has seen.
    #[must_use]
    pub fn stall(&self) -> Duration {
        self.progress.map(|(_, since)| since.elapsed()).unwrap_or_default()
    }

    /// Returns for how long DRBD has seemed to have lost a flush, which only a restart of the machine repairs.
    #[must_use]
    pub fn lost_flush(&self) -> Option<Duration> {
        self.lost_flush.map(|since| since.elapsed())
    }

    /// Ends the relay, which needs no disk. To the peer, that is the loss of this machine.
    pub fn cut_link(&self) -> io::Result<()> {
        link::stop(&self.host.run_dir, &self.volume)
    }

    /// Returns the size of the device.
    pub fn bytes(&self) -> io::Result<u64> {
        self.resource()?.bytes()
    }

    /// Observes the copy in `file`. No other one may be attached.
    pub fn observe(&mut self, file: &str, address: Ipv4Addr, is_holder: bool) -> io::Result<Local> {
        let earlier = self.progress.take();
        let Some(mut device) = self.device(address)? else {
            let exists = self.host.images.replica(file).and_then(|replica| replica.exists());
            return Ok(if exists.map_err(io::Error::other)? { Local::Down } else { Local::Missing });
        };
        self.progress = match self.resource()?.pending_progress()?.filter(|_| device.disk != Disk::Detached) {
            // A request may wait for suspended ones, so a suspension can only continue a hang.
            Some(_) if device.is_suspended => earlier.filter(|(_, since)| since.elapsed() > DISK_TIMEOUT),
            Some(now) => earlier.filter(|(then, _)| *then == now).or(Some((now, Instant::now()))),
            None => None,
        };
        if is_holder && device.disk != Disk::Detached && device.link.is_none() {
            self.is_ahead = self.is_ahead || self.resource()?.is_ahead()?;
            device.is_ahead = self.is_ahead;
        }
        Ok(Local::Up(device))
    }

    /// Creates an empty copy of this size.
    pub fn create(&mut self, file: &str, bytes: u64) -> io::Result<()> {
        let resource = self.reserve(file)?;
        let replica = self.host.images.replica(file).map_err(io::Error::other)?;
        replica.create(bytes, |device| resource.create_metadata(device)).map_err(io::Error::other)
    }

    /// Makes the volume's image the copy.
    pub fn adopt(&mut self, file: &str) -> io::Result<()> {
        let resource = self.reserve(file)?;
        let replica = self.host.images.replica(file).map_err(io::Error::other)?;
        replica.adopt(&self.volume, |device| resource.create_metadata(device)).map_err(io::Error::other)
    }

    /// Attaches the copy, with a new key.
    pub fn attach(&mut self, file: &str) -> io::Result<()> {
        let resource = self.reserve(file)?;
        let devices = self.host.images.replica(file).and_then(|replica| replica.attach()).map_err(io::Error::other)?;
        resource.attach(devices.paths())
    }

    /// Starts an attempt to connect, once the record has been written.
    pub fn connect(&mut self, side: Side, address: Ipv4Addr, peer: Endpoint, yields: bool) -> io::Result<()> {
        let addresses = link::new_addresses();
        (self.attempt, self.is_ahead) = ((Instant::now(), false), false);
        let own = self.update(|it| it.link = Some(Attempt { peer: peer.clone(), addresses, pid: None }))?;
        let (address, identity) = (own.endpoint(address).address, own.identity.clone());
        let setup = Setup { identity, address, peer, dials: side == Side::A, drbd: addresses };
        let pid = link::start(&self.host, &self.volume, &setup)?;
        self.update(|it| it.link.iter_mut().for_each(|link| link.pid = Some(pid)))?;
        self.resource()?.connect(addresses, &link::secret(&setup), yields)
    }

    /// Takes a step that needs only the device.
    pub fn take(&mut self, step: Step) -> io::Result<()> {
        let resource = self.resource()?;
        match step {
            Step::Lead => resource.lead(),
            Step::Outdate => resource.outdate(),
            Step::Disconnect => self.disconnect(),
            Step::Promote { force } => {
                resource.promote(force)?;
                self.update(|attachment| attachment.has_writers = true).map(drop)
            }
            Step::Demote => self.unmount().and_then(|()| resource.demote()),
            Step::Resume => {
                // A container may have restarted since its writers were killed. From here on, no new write can succeed.
                if resource.state()?.is_some_and(|state| state.disk == Disk::Detached) {
                    self.kill_writers()?;
                }
                resource.resume()
            }
            Step::KillWriters => self.kill_writers(),
            // DRBD would free the memory of the disk's requests, and the kernel crashes if the disk completes them later.
            Step::Detach => resource.check_idle().and_then(|()| resource.detach()),
            Step::Remove => self.unmount().and_then(|()| self.remove()),
            Step::Wait(_) | Step::Write(_) | Step::CreateImage | Step::Attach | Step::Connect { .. } => {
                Err(io::Error::other(format!("{step:?} needs more than the device")))
            }
        }
    }

    /// Mounts a copy that has been promoted. Returns whether it is mounted by now.
    pub fn mount(&mut self) -> io::Result<bool> {
        if self.finish_mounting(Duration::ZERO)? && self.mount.mounted().is_none() {
            let replica = self.host.images.replica(self.file().unwrap_or_default()).map_err(io::Error::other)?;
            let (mount, device) = (self.mount.clone(), self.resource()?.device());
            self.start_mounting(move || mount.mount(&device, &replica).map(drop).map_err(io::Error::other))?;
        }
        self.finish_mounting(MOUNT_WAIT)
    }

    /// Extends the files of the attached copy and, if it may, the device. Returns whether that has this size.
    pub fn grow(&self, bytes: u64, may_resize: bool) -> io::Result<bool> {
        let (resource, replica) = (self.resource()?, self.host.images.replica(self.file().unwrap_or_default()));
        replica.and_then(|replica| replica.grow(bytes)).map_err(io::Error::other)?;
        if may_resize && resource.bytes()? < bytes {
            resource.resize()?;
        }
        Ok(resource.bytes()? >= bytes)
    }

    /// Removes the device, which to the peer is like the loss of this machine. Its file system is written first if it can be.
    pub fn stop(&mut self) -> io::Result<()> {
        let start = Instant::now();
        while let Some(device) = self.device(Ipv4Addr::UNSPECIFIED)? {
            let is_orderly = start.elapsed() < STOP_TIMEOUT && !device.is_suspended && device.disk != Disk::Detached;
            let step = match device {
                _ if !is_orderly => tear_down(&device),
                Device { is_primary: true, .. } => Step::Demote,
                Device { link: Some(_), .. } => Step::Disconnect,
                _ => Step::Remove,
            };
            match self.take(step) {
                Err(error) if start.elapsed() > 2 * STOP_TIMEOUT => return Err(error),
                _ => std::thread::sleep(STOP_INTERVAL),
            }
        }
        self.attachment.is_some().then(|| self.remove()).transpose().map(drop)
    }

    fn device(&mut self, address: Ipv4Addr) -> io::Result<Option<Device>> {
        let lost_flush = self.lost_flush.take();
        let Some(attachment) = &self.attachment else { return Ok(None) };
        let Some(state) = self.resource()?.state()? else { return Ok(None) };
        if state.is_primary && !state.is_suspended && self.resource()?.has_idle_request()? {
            self.lost_flush = lost_flush.or(Some(Instant::now()));
        }
        let is_relayed = attachment.link.is_some() && link::is_running(&self.host.run_dir, &self.volume);
        let link_state = match state.link.filter(|_| is_relayed) {
            Some(LinkState::Connecting) if self.attempt.1 || state.is_suspended => LinkState::Lost,
            state => state.unwrap_or(LinkState::Lost),
        };
        if matches!(link_state, LinkState::Connected(_))
            && !std::mem::replace(&mut self.attempt.1, true)
            && let Some(Attempt { pid: Some(pid), addresses, .. }) = attachment.link
        {
            // This fails if the relay has just exited, or if the machine forbids all tracing.
            self.sockets = flushes::share_sockets(pid, addresses).unwrap_or_default();
        }
        Ok(Some(Device {
            attachment: attachment_id(&attachment.endpoint(address)),
            disk: state.disk,
            is_ahead: false,
            is_primary: state.is_primary,
            is_suspended: state.is_suspended,
            has_writers: attachment.has_writers,
            link: attachment.link.as_ref().map(|link| Link { peer: attachment_id(&link.peer), state: link_state }),
        }))
    }

    /// Starts a new attachment, which has no device yet.
    fn reserve(&mut self, file: &str) -> io::Result<Resource> {
        load_module()?;
        let dir = &self.host.run_dir;
        let _lock = MINORS.lock();
        let others = attachment::volumes(dir).into_iter().filter(|volume| *volume != self.volume);
        let taken = Vec::from_iter(others.filter_map(|volume| Some(Attachment::load(dir, &volume).ok()??.minor)));
        let has_no_device = |minor: u16| matches!(Resource { minor: minor.into() }.state(), Ok(None));
        let minor = (0..MAX_MINORS).find(|minor| !taken.contains(minor) && has_no_device(*minor));
        let minor =
            minor.ok_or_else(|| io::Error::other(format!("the node has {MAX_MINORS} copies, which is the limit")))?;
        let identity = Identity::generate()?;
        let attachment = Attachment { file: file.to_owned(), minor, identity, has_writers: false, link: None };
        DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        attachment.save(dir, &self.volume)?;
        (self.attachment, self.is_ahead) = (Some(attachment), false);
        self.resource()
    }

    fn disconnect(&mut self) -> io::Result<()> {
        let resource = self.resource()?;
        link::stop(&self.host.run_dir, &self.volume)?;
        if let Some(link) = self.attachment.as_ref().and_then(|attachment| attachment.link.as_ref()) {
            flushes::disconnect(resource, link.addresses)?;
        }
        self.sockets.clear();
        self.update(|attachment| attachment.link = None).map(drop)
    }

    fn kill_writers(&mut self) -> io::Result<()> {
        writers::kill(&self.resource()?.device())?;
        self.update(|attachment| attachment.has_writers = false).map(drop)
    }

    /// Fails if it has not finished yet.
    fn unmount(&mut self) -> io::Result<()> {
        if self.finish_mounting(Duration::ZERO).unwrap_or(true) {
            let (mount, device) = (self.mount.clone(), self.resource()?.device());
            self.kill_writers()?;
            self.start_mounting(move || writers::unmount_all(&device).and(mount.unmount().map_err(io::Error::other)))?;
        }
        if self.finish_mounting(MOUNT_WAIT)? { Ok(()) } else { Err(io::ErrorKind::WouldBlock.into()) }
    }

    fn remove(&mut self) -> io::Result<()> {
        let resource = self.resource()?;
        resource.state()?.map(|_| resource.remove()).transpose()?;
        link::stop(&self.host.run_dir, &self.volume)?;
        Attachment::remove(&self.host.run_dir, &self.volume)?;
        self.attachment = None;
        corten_volume::remove_unused_devices();
        Ok(())
    }

    fn start_mounting(&mut self, work: impl FnOnce() -> io::Result<()> + Send + 'static) -> io::Result<()> {
        let (sender, result) = mpsc::channel();
        std::thread::Builder::new().spawn(move || sender.send(work()))?;
        self.mounting = Some(result);
        Ok(())
    }

    /// Returns whether none is in progress any more.
    fn finish_mounting(&mut self, wait: Duration) -> io::Result<bool> {
        let result = match self.mounting.as_ref().map(|result| result.recv_timeout(wait)) {
            Some(Err(RecvTimeoutError::Timeout)) => return Ok(false),
            Some(Ok(result)) => result,
            None | Some(Err(RecvTimeoutError::Disconnected)) => Ok(()),
        };
        self.mounting = None;
        result.map(|()| true)
    }

    fn resource(&self) -> io::Result<Resource> {
        Ok(Resource { minor: self.attachment.as_ref().ok_or(io::ErrorKind::NotFound)?.minor.into() })
    }

    fn update(&mut self, change: impl FnOnce(&mut Attachment)) -> io::Result<&Attachment> {
        let mut attachment = self.attachment.clone().ok_or(io::ErrorKind::NotFound)?;
        change(&mut attachment);
        attachment.save(&self.host.run_dir, &self.volume)?;
        Ok(self.attachment.insert(attachment))
    }
}
