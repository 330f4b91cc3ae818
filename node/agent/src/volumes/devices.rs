//! Raw block volumes: `volumeDevices`.

use std::path::Path;

use corten_api::api::core::v1::Container;

use super::render::VolumePlan;
use super::{PodVolumes, csi};
use crate::env::config_error;
use crate::ports::{Device, PortError};

impl PodVolumes {
    /// Returns the block devices of a container.
    pub(crate) fn devices(&self, container: &Container) -> Result<Vec<Device>, PortError> {
        let mut devices = Vec::new();
        for device in container.volume_devices.iter().flatten() {
            let (source, read_only) = match self.plans.get(&device.name) {
                Some(VolumePlan::Block { path, read_only }) => (path, *read_only),
                Some(VolumePlan::Csi { spec: volume, path }) if volume.record.block => {
                    csi::check_published(path, true).map_err(config_error)?;
                    (path, volume.read_only)
                }
                _ => {
                    let (name, container) = (&device.name, &container.name);
                    let why = format!("cannot find volume {name:?} to pass into container {container:?} as a device");
                    return Err(config_error(why));
                }
            };
            let access = if read_only { "r" } else { "rwm" }.to_owned();
            devices.push(Device { source: source.clone(), target: Path::new("/").join(&device.device_path), access });
        }
        Ok(devices)
    }
}
