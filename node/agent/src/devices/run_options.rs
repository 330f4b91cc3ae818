//! Container run options from a device plugin's Allocate response.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use corten_grpc::device_plugin::ContainerAllocateResponse;
use serde::{Deserialize, Serialize};

use crate::ports::{Device, Mount};

/// The prefix of the annotations in which a plugin lists CDI devices, separated by commas.
const CDI_ANNOTATION_PREFIX: &str = "cdi.k8s.io/";
/// The variable with which NVIDIA's plugin assigns GPUs by default. Only NVIDIA's container runtime acts on it.
const NVIDIA_VARIABLE: &str = "NVIDIA_VISIBLE_DEVICES";

/// Validated environment variables, mounts and devices. Other annotations than those of CDI are dropped.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct RunOptions {
    /// Environment variables. The pod's own take precedence.
    pub(crate) env: BTreeMap<String, String>,
    mounts: Vec<Bind>,
    devices: Vec<DeviceNode>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Bind {
    source: PathBuf,
    target: PathBuf,
    read_only: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct DeviceNode {
    source: PathBuf,
    target: PathBuf,
    access: String,
}

impl RunOptions {
    /// Validates and converts an Allocate response.
    pub(super) fn from_response(response: ContainerAllocateResponse) -> Result<Self, String> {
        for (name, value) in &response.envs {
            if name.is_empty() || name.contains(['=', '\0']) || value.contains('\0') {
                return Err(format!("invalid environment variable {name:?}"));
            }
        }
        let mount = |spec: corten_grpc::device_plugin::Mount| {
            let (source, target) = (absolute_path(spec.host_path)?, absolute_path(spec.container_path)?);
            Ok(Bind { source, target, read_only: spec.read_only })
        };
        let device = |spec: corten_grpc::device_plugin::DeviceSpec| {
            let (source, target) = (absolute_path(spec.host_path)?, absolute_path(spec.container_path)?);
            if target.strip_prefix("/dev").is_ok_and(|name| name.as_os_str().is_empty()) || !target.starts_with("/dev")
            {
                return Err(format!("invalid device path {}: must be below /dev", target.display()));
            }
            if spec.permissions.is_empty() || !spec.permissions.chars().all(|letter| "rwm".contains(letter)) {
                return Err(format!(
                    "invalid device permissions {:?}: expected a combination of r, w and m",
                    spec.permissions
                ));
            }
            Ok(DeviceNode { source, target, access: spec.permissions })
        };
        let annotations: BTreeMap<_, _> = response.annotations.into_iter().collect();
        let annotated = annotations.iter().filter(|(key, _)| key.starts_with(CDI_ANNOTATION_PREFIX));
        let annotated = annotated.flat_map(|(_, names)| names.split(','));
        let named = response.cdi_devices.iter().map(|device| device.name.as_str()).chain(annotated).map(cdi_device);
        Ok(Self {
            env: response.envs.into_iter().collect(),
            mounts: response.mounts.into_iter().map(mount).collect::<Result<_, String>>()?,
            devices: response.devices.into_iter().map(device).chain(named).collect::<Result<_, String>>()?,
        })
    }

    /// Fails if the container would get its devices only from NVIDIA's container runtime.
    pub(crate) fn require_standard_runtime(&self) -> Result<(), String> {
        match self.env.get(NVIDIA_VARIABLE) {
            Some(value) if self.devices.is_empty() && !["", "none", "void"].contains(&value.as_str()) => Err(format!(
                "the device plugin has assigned them only through {NVIDIA_VARIABLE}, which needs NVIDIA's container \
                 runtime: set the plugin's deviceListStrategy to cdi-cri, and recreate the pod"
            )),
            _ => Ok(()),
        }
    }

    /// Merges in the options of another resource.
    pub(super) fn merge(&mut self, other: Self) {
        self.env.extend(other.env);
        self.mounts.extend(other.mounts);
        self.devices.extend(other.devices);
    }

    /// Adds the device mounts to a container's mounts, parents first. The pod's own mounts take precedence.
    pub(crate) fn with_mounts(&self, mut mounts: Vec<Mount>) -> Vec<Mount> {
        for Bind { source, target, read_only } in &self.mounts {
            if !mounts.iter().any(|mount| mount.target == *target) {
                let (source, target, read_only) = (source.clone(), target.clone(), *read_only);
                mounts.push(Mount { source, target, read_only, ..Mount::default() });
            }
        }
        mounts.sort_by_key(|mount| mount.target.components().count());
        mounts
    }

    pub(crate) fn devices(&self) -> Vec<Device> {
        let device = |DeviceNode { source, target, access }: &DeviceNode| Device {
            source: source.clone(),
            target: target.clone(),
            access: access.clone(),
        };
        self.devices.iter().map(device).collect()
    }
}

/// Validates a name of the form `VENDOR/CLASS=DEVICE`.
fn cdi_device(name: &str) -> Result<DeviceNode, String> {
    let parts = name.split_once('=').and_then(|(kind, device)| Some((kind.split_once('/')?, device)));
    if parts.is_none_or(|((vendor, class), device)| [vendor, class, device].contains(&"")) {
        return Err(format!("invalid CDI device {name:?}: expected a name such as vendor.com/gpu=0"));
    }
    let Device { source, target, access } = Device::cdi(name);
    Ok(DeviceNode { source, target, access })
}

/// Validates that a path is absolute and has no `..` components.
fn absolute_path(text: String) -> Result<PathBuf, String> {
    let is_plain = |part: Component<'_>| matches!(part, Component::RootDir | Component::Normal(_));
    let path = Path::new(&text);
    if !path.is_absolute() || !path.components().all(is_plain) || text.contains('\0') {
        return Err(format!("{text:?} is not a clean absolute path"));
    }
    Ok(path.to_owned())
}

#[cfg(test)]
mod tests {
    use corten_grpc::device_plugin::{CdiDevice, DeviceSpec};

    use super::*;

    fn device(host: &str, container: &str, permissions: &str) -> ContainerAllocateResponse {
        let (host_path, container_path) = (host.to_owned(), container.to_owned());
        let devices = vec![DeviceSpec { container_path, host_path, permissions: permissions.to_owned() }];
        ContainerAllocateResponse { devices, ..Default::default() }
    }

    #[test]
    fn cdi_devices_come_from_their_field_and_from_annotations() {
        let annotations = [("cdi.k8s.io/plugin_1", "example.com/x=1,example.com/y=all"), ("other", "example.com/x=2")];
        let response = ContainerAllocateResponse {
            cdi_devices: vec![CdiDevice { name: "example.com/x=0".to_owned() }],
            annotations: annotations.map(|(key, value)| (key.to_owned(), value.to_owned())).into(),
            ..Default::default()
        };
        let expected = ["example.com/x=0", "example.com/x=1", "example.com/y=all"].map(Device::cdi);
        assert_eq!(RunOptions::from_response(response).unwrap().devices(), expected);
    }

    #[test]
    fn a_gpu_that_is_only_named_in_a_variable_is_an_error() {
        let check = |value: &str, response: ContainerAllocateResponse| {
            let envs = [(NVIDIA_VARIABLE.to_owned(), value.to_owned())].into();
            RunOptions::from_response(ContainerAllocateResponse { envs, ..response })
                .unwrap()
                .require_standard_runtime()
        };
        assert!(check("GPU-1", ContainerAllocateResponse::default()).unwrap_err().contains("cdi-cri"));
        assert_eq!(check("void", ContainerAllocateResponse::default()), Ok(()));
        assert_eq!(check("GPU-1", device("/dev/nvidia0", "/dev/nvidia0", "rw")), Ok(()));
    }

    #[test]
    fn allocate_responses_are_validated() {
        assert!(
            RunOptions::from_response(device("/dev/x0", "/dev/x", "rw"))
                .is_ok_and(|options| options.devices().len() == 1)
        );
        let env = |name: &str| ContainerAllocateResponse {
            envs: [(name.to_owned(), "1".to_owned())].into(),
            ..Default::default()
        };
        assert!(RunOptions::from_response(env("COUNT")).is_ok_and(|options| options.env["COUNT"] == "1"));
        let cdi = vec![CdiDevice { name: "/dev/x=0".to_owned() }];
        for (response, expected) in [
            (device("/dev/x0", "/etc/x", "rw"), "below /dev"),
            (device("/dev/x0", "/dev", "rw"), "below /dev"),
            (device("/dev/x0", "/dev/../etc/passwd", "rw"), "not a clean absolute path"),
            (device("x0", "/dev/x", "rw"), "not a clean absolute path"),
            (device("/dev/x0", "/dev/x", "rwx"), "invalid device permissions"),
            (device("/dev/x0", "/dev/x", ""), "invalid device permissions"),
            (env("A=B"), "variable"),
            (ContainerAllocateResponse { cdi_devices: cdi, ..Default::default() }, "invalid CDI device"),
        ] {
            let error = RunOptions::from_response(response).expect_err("invalid response");
            assert!(error.contains(expected), "{error}");
        }
    }
}
