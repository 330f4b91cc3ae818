//! Devices of the Container Device Interface (CDI): names such as `vendor.com/gpu=0`, which files on the host translate
//! into environment variables, device nodes, mounts and hooks.
//!
//! Spec: <https://github.com/cncf-tags/container-device-interface/blob/v1.1.0/SPEC.md>

mod files;

use std::path::{Path, PathBuf};

use corten_shim::ContainerOptions;
use corten_shim::bundle::Hook;
use corten_spec::{ContainerSpec, Hint};

use crate::devices::{self, AllowedDevice, Devices};
use crate::oci;
use crate::types::{Error, Result};
use files::{DeviceNode, Edits};

/// The directories of CDI files. A later one takes precedence.
pub const CDI_DIRS: [&str; 2] = ["/etc/cdi", "/var/run/cdi"];

/// Timeout in seconds of a hook that has none. The pod's shim does nothing else while a hook runs.
const HOOK_TIMEOUT: u64 = 30;

/// Replaces the CDI devices of a container with their edits, and returns their device nodes. Blocks.
pub(crate) fn inject(
    dirs: &[PathBuf],
    spec: &mut ContainerSpec,
    options: &mut ContainerOptions,
    has_user_namespace: bool,
) -> Result<Devices> {
    let names: Vec<String> = spec.devices.iter().filter_map(|device| device.cdi_name().map(str::to_owned)).collect();
    spec.devices.retain(|device| device.cdi_name().is_none());
    let failed = |why: String| Error::new("CreateContainerError", Hint::NodeSetup.after(&why));
    let mut nodes = Devices::default();
    for (name, edits) in files::read(dirs).edits(&names).map_err(failed)? {
        let failed = |why: String| failed(format!("cannot use the CDI device {name}: {why}"));
        apply(edits, spec, options, has_user_namespace).map_err(failed)?;
        for node in &edits.device_nodes {
            let (device, rule) = device_node(node, spec).map_err(failed)?;
            nodes.0.push(device);
            nodes.1.extend(rule);
        }
    }
    options.engine_pid = rustix::process::getpid().as_raw_pid();
    Ok(nodes)
}

/// Applies all edits but the device nodes.
fn apply(
    edits: &Edits,
    spec: &mut ContainerSpec,
    options: &mut ContainerOptions,
    has_user_namespace: bool,
) -> Result<(), String> {
    if edits.intel_rdt.is_some() || !edits.net_devices.is_empty() {
        return Err("intelRdt and netDevices are not supported".to_owned());
    }
    for variable in &edits.env {
        let (name, _) = variable.split_once('=').ok_or_else(|| format!("the variable {variable:?} has no value"))?;
        spec.env.retain(|other| other.split_once('=').is_none_or(|(other, _)| other != name));
        spec.env.push(variable.clone());
    }
    spec.user.groups.extend(edits.additional_gids.iter().filter(|group| **group != 0));
    for mount in &edits.mounts {
        let mount = oci::Mount {
            destination: mount.container_path.clone(),
            kind: mount.kind.clone(),
            source: mount.host_path.clone(),
            options: mount.options.clone(),
            ..oci::Mount::default()
        };
        let mut mount = oci::file_system(&mount, Path::new("/"))?;
        mount.maps_owners = has_user_namespace && mount.kind.is_none();
        spec.mounts.retain(|other| other.target != mount.target);
        options.file_systems.retain(|other| other.target != mount.target);
        options.file_systems.push(mount);
    }
    for files::Hook { stage, path, args, env, timeout } in &edits.hooks {
        let hooks = options.hooks.named(stage).ok_or_else(|| format!("{stage:?} is not a kind of hook"))?;
        let timeout = Some(timeout.unwrap_or(HOOK_TIMEOUT));
        hooks.push(Hook { path: path.clone(), args: args.clone(), env: env.clone(), timeout });
    }
    Ok(())
}

/// Returns a device node and its cgroup rule. The node on the host supplies what the file omits, and is needed only if
/// the file omits the type or the numbers.
fn device_node(
    node: &DeviceNode,
    spec: &ContainerSpec,
) -> Result<(corten_shim::Device, Option<AllowedDevice>), String> {
    let source = node.host_path.as_ref().unwrap_or(&node.path);
    let is_block = match node.kind.as_str() {
        "" => None,
        "b" => Some(true),
        "c" | "u" => Some(false),
        other => return Err(format!("{} has the unsupported type {other:?}", node.path.display())),
    };
    let host = devices::inspect(source, &node.path);
    let mut device = match is_block.filter(|_| node.major != 0) {
        None => host?,
        Some(is_block) => {
            let (mode, owner) = host.map_or((0o666, (0, 0)), |host| (host.mode, host.owner));
            corten_shim::Device { target: node.path.clone(), is_block, number: (node.major, node.minor), mode, owner }
        }
    };
    if is_block.is_some_and(|is_block| is_block != device.is_block) {
        return Err(format!("{} does not have the type {:?}", source.display(), node.kind));
    }
    device.mode = node.file_mode.map_or(device.mode, |mode| mode & 0o777);
    // A node without an owner belongs to the container's user, if that is a number.
    let mut image_ids = spec.user.name.split(':').map(|id| id.parse().ok());
    let (uid, gid) = (spec.user.uid.or(image_ids.next().flatten()), spec.user.gid.or(image_ids.next().flatten()));
    let owner = |given: Option<u32>, user: Option<u32>, host: u32| given.or(user.filter(|id| *id != 0)).unwrap_or(host);
    device.owner = (owner(node.uid, uid, device.owner.0), owner(node.gid, gid, device.owner.1));
    let access = match node.permissions.as_str() {
        "none" => return Ok((device, None)),
        "" => "rwm",
        letters if letters.chars().all(|letter| "rwm".contains(letter)) => letters,
        other => return Err(format!("{} has the invalid permissions {other:?}", node.path.display())),
    };
    let rule = AllowedDevice { is_block: device.is_block, number: device.number, access: access.to_owned() };
    Ok((device, Some(rule)))
}

#[cfg(test)]
mod tests;
