//! Raw block volumes: `volumeDevices`.

use std::path::Path;

use corten_api::api::core::v1::Container;

use super::render::Plan;
use super::{PodVolumes, csi};
use crate::env::config_error;
use crate::ports::{Device, PortError};

impl PodVolumes {
    /// Returns the block devices of a container.
    pub(crate) fn devices(&self, container: &Container) -> Result<Vec<Device>, PortError> {
        let mut devices = Vec::new();
        for wanted in container.volume_devices.iter().flatten() {
            let (source, read_only) = match self.plans.get(&wanted.name) {
                Some(Plan::Disk { path, read_only }) => (path, *read_only),
                Some(Plan::Csi { wanted: disk, path }) if disk.is_disk() => {
                    csi::check(path, true).map_err(config_error)?;
                    (path, disk.read_only)
                }
                _ => {
                    let (name, container) = (&wanted.name, &container.name);
                    let why = format!("cannot find volume {name:?} to pass into container {container:?} as a device");
                    return Err(config_error(why));
                }
            };
            let access = if read_only { "r" } else { "rwm" }.to_owned();
            devices.push(Device { source: source.clone(), target: Path::new("/").join(&wanted.device_path), access });
        }
        Ok(devices)
    }
}
