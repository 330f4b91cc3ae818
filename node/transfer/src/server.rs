//! The node's side of a session.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use anyhow::Context;
use corten_base::Program;
use corten_runtime::Freezer;
use parking_lot::Mutex;
use serde::Serialize;

use crate::capture::Capture;
use crate::layout::{Layout, names};
use crate::protocol::{self, Added, CHUNK_BYTES, HEARTBEAT_INTERVAL, Place, Request, Usage, VolumeDirectory};
use crate::receive::Receiver;
use crate::walk::Root;
use crate::writers::Containers;

/// The program that runs [`server_main`].
pub const PROGRAM: Program = Program::attached("corten-transfer");

const DISK_TIMEOUT: Duration = Duration::from_secs(15);
/// Tells the client that it may send [`Item::Hole`](crate::Item::Hole).
const KNOWS_HOLES: Added<bool> = Added(true);

/// Serves the socket on standard input. The argument is the [`Layout`] as JSON.
pub fn server_main() -> anyhow::Result<()> {
    let layout = serde_json::from_str(&std::env::args().nth(1).context("the layout is missing")?)?;
    Ok(serve(&io::stdin().as_fd().try_clone_to_owned()?.into(), &layout)?)
}

/// Responds to requests until the client closes the connection. What it has not committed is then removed.
pub fn serve(stream: &UnixStream, layout: &Layout) -> io::Result<()> {
    let output = &Mutex::new(stream);
    let (running, stopped) = mpsc::channel::<()>();
    std::thread::scope(|scope| {
        // The client then tells a slow operation from a lost node, and a lost client ends the connection.
        scope.spawn(move || {
            while stopped.recv_timeout(HEARTBEAT_INTERVAL) == Err(RecvTimeoutError::Timeout)
                && protocol::heartbeat(&mut *output.lock()).is_ok()
            {}
        });
        let _running = running;
        let mut session = Session { layout, capture: None, receivers: Vec::new() };
        while let Some(request) = protocol::read(&mut &*stream)? {
            let is_listing = matches!(request, Request::Next);
            let response =
                session.handle(request).or_else(|error| protocol::encode(&Err::<(), _>(format!("{error:#}")), 0))?;
            output.lock().write_all(&response)?;
            session.capture.iter_mut().filter(|_| is_listing).for_each(Capture::prepare_next);
        }
        Ok(())
    })
}

struct Session<'a> {
    layout: &'a Layout,
    capture: Option<Capture<'a>>,
    /// All but the last one are finished.
    receivers: Vec<Receiver<'a>>,
}

impl<'a> Session<'a> {
    fn handle(&mut self, request: Request) -> anyhow::Result<Vec<u8>> {
        let layout = self.layout;
        match request {
            Request::Inventory => respond(layout.inventory()?),
            Request::Usage(place) => respond(usage(layout, &place)?),
            Request::VolumeDirectories => respond(volume_directories(layout)?),
            Request::Group(places) => respond(group(&writers(layout, &places)?)),
            Request::IsWritten(place) => respond(writers(layout, &[place])?.iter().any(|found| !found.is_empty())),
            Request::Open(places) => {
                self.capture = None;
                self.capture = Some(Capture::open(layout, &places)?);
                respond(())
            }
            Request::List { index, pass, since } => respond(self.capture()?.list(index, pass, since)?),
            Request::Next => respond(self.capture()?.next()?),
            Request::Read { entry, offset } => {
                Ok(protocol::encode(&Ok::<_, String>(self.capture()?.read(&entry, offset)?), CHUNK_BYTES)?)
            }
            Request::Capture { max_pause } => respond(self.capture()?.capture(max_pause)?),
            Request::Receive { place, disk_bytes } => {
                self.receivers.push(Receiver::start(layout, place, disk_bytes)?);
                respond(KNOWS_HOLES)
            }
            Request::ReceiveImage { name, image_bytes } => {
                self.receivers.push(Receiver::start_image(layout, name, image_bytes)?);
                respond(KNOWS_HOLES)
            }
            Request::Write(items) => respond(self.receiver()?.write(items)?),
            Request::Finish => respond(self.receiver()?.finish()?),
            Request::Commit { with_registry } => {
                let replaced = self.receivers.drain(..).map(|receiver| receiver.commit(with_registry));
                respond(replaced.collect::<anyhow::Result<Vec<Option<PathBuf>>>>()?)
            }
            Request::Discard => {
                self.receivers.pop_if(|receiver| !receiver.is_finished);
                respond(())
            }
            Request::VolumeRecords => respond(corten_volume::Records::new(&layout.volumes_dir).list()),
            Request::RenameVolume { from, to } => respond(layout.volume_images().rename(&from, &to)?),
            Request::SetAside(place) => respond(layout.set_aside(&place)?),
        }
    }

    fn capture(&mut self) -> anyhow::Result<&mut Capture<'a>> {
        self.capture.as_mut().context("no place is open")
    }

    fn receiver(&mut self) -> anyhow::Result<&mut Receiver<'a>> {
        self.receivers.last_mut().context("no place is being written")
    }
}

fn respond(value: impl Serialize) -> anyhow::Result<Vec<u8>> {
    Ok(protocol::encode(&Ok::<_, String>(value), 0)?)
}

fn usage(layout: &Layout, place: &Place) -> anyhow::Result<Option<Usage>> {
    let exists = layout.mounted_image(place).is_some() || layout.path(place)?.try_exists()?;
    exists.then(|| Root::open(layout, place)?.usage()).transpose()
}

fn volume_directories(layout: &Layout) -> anyhow::Result<Vec<VolumeDirectory>> {
    require_responsive(layout.volumes_dir.clone())?;
    let (images, mut found) = (layout.volume_images(), Vec::new());
    for name in names(&layout.volumes_dir)?.into_iter().filter(|name| !name.starts_with('.')) {
        let usage = match name.strip_suffix(corten_volume::EXTENSION) {
            Some(image) => image_usage(layout, &name, images.mounted(image)),
            None if name.ends_with(corten_api::replication::EXTENSION) => {
                let mount = name.rsplitn(3, '.').nth(2).and_then(|volume| images.replica_mount(volume).ok());
                image_usage(layout, &name, mount.and_then(|mount| mount.mounted()))
            }
            None => usage(layout, &Place::Volume(name.clone()))?,
        };
        found.extend(usage.map(|usage| VolumeDirectory { name, usage }));
    }
    Ok(found)
}

/// Fails if the disk of a directory hangs. Heartbeats would otherwise keep the client waiting for good.
fn require_responsive(dir: PathBuf) -> anyhow::Result<()> {
    let (done, result) = mpsc::channel();
    std::thread::Builder::new().spawn(move || done.send(corten_base::sync_dir(&dir)))?;
    result.recv_timeout(DISK_TIMEOUT).map(drop).ok().context("the disk of its volumes does not respond")
}

/// Returns the space that is used in an image, or its whole size if it is not mounted.
fn image_usage(layout: &Layout, file: &str, mounted: Option<corten_volume::Volume>) -> Option<Usage> {
    let bytes = layout.volumes_dir.join(file).metadata().ok()?.len();
    let used = mounted.and_then(|volume| volume.used_bytes().ok());
    Some(Usage { disk_bytes: used.unwrap_or(bytes), bytes })
}

/// Returns the writers of each place.
fn writers(layout: &Layout, places: &[Place]) -> anyhow::Result<Vec<BTreeSet<PathBuf>>> {
    let containers = Containers::find(&Freezer::open(&layout.cgroup_root)?);
    let real_path = |place| {
        layout
            .mounted_image(place)
            .map_or_else(|| layout.path(place).ok(), |volume| Some(volume.data()))?
            .canonicalize()
            .ok()
    };
    Ok(places.iter().map(|place| real_path(place).map(|path| containers.writers(&path)).unwrap_or_default()).collect())
}

/// Groups the indexes of the places that share a writer, directly or through others.
fn group(writers: &[BTreeSet<PathBuf>]) -> Vec<Vec<usize>> {
    let mut groups: Vec<Vec<usize>> = Vec::new();
    for (index, own) in writers.iter().enumerate() {
        let is_related = |group: &mut Vec<usize>| group.iter().any(|other| !writers[*other].is_disjoint(own));
        let mut merged: Vec<usize> = groups.extract_if(.., is_related).flatten().collect();
        merged.push(index);
        groups.push(merged);
    }
    groups
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_with_a_common_writer_are_one_group() {
        let writers = ["a", "", "b", "c", "a b"].map(|names| names.split_whitespace().map(PathBuf::from).collect());
        assert_eq!(group(&writers), [vec![1], vec![3], vec![0, 2, 4]]);
    }
}
