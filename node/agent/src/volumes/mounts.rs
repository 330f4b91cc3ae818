//! Container mounts for a pod's volumes and generated files.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use corten_api::api::core::v1::{Container, VolumeMount};

use super::render::VolumePlan;
use super::{PodVolumes, csi, host_path, shared_memory, sub_path, writer};
use crate::env::{Files, config_error, expand};
use crate::files::{self, PodFiles};
use crate::ports::{ImageFiles, Mount, PortError, Propagation};

const DEFAULT_TERMINATION_LOG: &str = "/dev/termination-log";

impl PodVolumes {
    /// Returns a container's mounts, parents first. `environment` expands `subPathExpr`; `images` maps image volume
    /// names to image IDs. Performs blocking I/O.
    pub(crate) fn mounts(
        &self,
        container: &Container,
        environment: &[(String, String)],
        images: &BTreeMap<String, String>,
        attempt: u32,
    ) -> Result<Vec<Mount>, PortError> {
        let mut mounts = Vec::new();
        for (index, volume_mount) in container.volume_mounts.iter().flatten().enumerate() {
            mounts.push(self.volume_mount(container, index, volume_mount, environment, images)?);
        }
        let context = container.security_context.as_ref();
        let read_only_root = context.and_then(|context| context.read_only_root_filesystem) == Some(true);
        let termination = container.termination_message_path.as_deref().filter(|path| !path.is_empty());
        let termination_log = files::termination_log(&self.dir, &container.name, attempt);
        files::create_termination_log(&termination_log)
            .map_err(|error| config_error(format!("cannot create {}: {error}", termination_log.display())))?;
        let generated = [
            (self.dir.join(PodFiles::HOSTS), Path::new("/etc/hosts"), false),
            (self.dir.join(PodFiles::HOSTNAME), Path::new("/etc/hostname"), read_only_root),
            (self.dir.join(PodFiles::RESOLV_CONF), Path::new("/etc/resolv.conf"), read_only_root),
            (termination_log, Path::new(termination.unwrap_or(DEFAULT_TERMINATION_LOG)), false),
        ];
        let shm = self.shared_memory.source(&self.dir).map(|source| (source, Path::new(shared_memory::PATH), false));
        for (source, target, read_only) in generated.into_iter().chain(shm) {
            // Mounts in the spec take precedence. Also skip targets below a Bidirectional mount: the mount would
            // propagate over the host's own file and stay there.
            let is_shared = |mount: &Mount| mount.propagation == Propagation::Bidirectional;
            let takes_precedence =
                |mount: &Mount| mount.target == target || is_shared(mount) && target.starts_with(&mount.target);
            if !mounts.iter().any(takes_precedence) {
                mounts.push(Mount { source, target: target.to_owned(), read_only, ..Mount::default() });
            }
        }
        mounts.sort_by_key(|mount| mount.target.components().count());
        self.create_nested_mount_points(&mounts)?;
        Ok(mounts)
    }

    /// Creates the mount points that are in a volume whose files the agent writes. Takes the mounts parents first.
    fn create_nested_mount_points(&self, mounts: &[Mount]) -> Result<(), PortError> {
        let is_written = |source: &Path| {
            self.plans.values().any(|plan| matches!(plan, VolumePlan::Projected { dir, .. } if dir == source))
        };
        for (index, mount) in mounts.iter().enumerate() {
            let mut earlier = mounts[..index].iter().rev();
            let parent = earlier.find_map(|outer| Some((outer, mount.target.strip_prefix(&outer.target).ok()?)));
            if let Some((outer, path)) = parent.filter(|(outer, _)| is_written(&outer.source)) {
                // An image volume has no source, and a missing host path becomes a directory.
                let is_dir = mount.source.is_dir() || !mount.source.exists();
                writer::create_mount_point(&outer.source, path, is_dir).map_err(|error| {
                    config_error(format!("cannot create the mount point {}: {error}", mount.target.display()))
                })?;
            }
        }
        Ok(())
    }

    /// Reads the files that the container's `fileKeyRef` variables refer to. Performs blocking I/O.
    pub(crate) fn files(&self, container: &Container) -> Result<Files, PortError> {
        let sources = container.env.iter().flatten().filter_map(|variable| variable.value_from.as_ref());
        let mut files = Files::new();
        for selector in sources.filter_map(|source| source.file_key_ref.as_ref()) {
            let Some(VolumePlan::EmptyDir { dir, .. }) = self.plans.get(&selector.volume_name) else { continue };
            let text = sub_path::read(dir, &selector.path)
                .map_err(|error| config_error(format!("cannot read {:?}: {error}", selector.path)))?;
            files.extend(text.map(|text| ((selector.volume_name.clone(), selector.path.clone()), text)));
        }
        Ok(files)
    }

    fn volume_mount(
        &self,
        container: &Container,
        index: usize,
        volume_mount: &VolumeMount,
        environment: &[(String, String)],
        images: &BTreeMap<String, String>,
    ) -> Result<Mount, PortError> {
        let plan = self.plans.get(&volume_mount.name).ok_or_else(|| {
            config_error(format!(
                "cannot find volume {:?} to mount into container {:?}",
                volume_mount.name, container.name
            ))
        })?;
        let target = Path::new("/").join(&volume_mount.mount_path);
        let sub_path = resolve_sub_path(volume_mount, environment).map_err(config_error)?;
        let (root, written) = match plan {
            VolumePlan::Image => {
                let missing =
                    || config_error(format!("the image of volume {:?} has not been pulled", volume_mount.name));
                let id = images.get(&volume_mount.name).ok_or_else(missing)?.clone();
                let image = Some(ImageFiles { id, path: sub_path.unwrap_or_default().into() });
                return Ok(Mount { target, read_only: true, image, ..Mount::default() });
            }
            VolumePlan::Block { .. } => return Err(block_volume_mounted(volume_mount, container)),
            VolumePlan::Csi { spec: volume, path } => {
                if volume.record.block {
                    return Err(block_volume_mounted(volume_mount, container));
                }
                csi::check_published(path, false).map_err(config_error)?;
                (path, false)
            }
            VolumePlan::EmptyDir { dir, .. } | VolumePlan::Nfs { dir, .. } => (dir, false),
            VolumePlan::HostPath { path, kind, .. } => {
                if kind.is_empty() {
                    host_path::check(path, kind).map_err(config_error)?;
                }
                (path, false)
            }
            VolumePlan::Local { path, .. } => {
                // An external runtime would create a directory that was lost since the pod started.
                super::local::prepare(path, None, false).map_err(config_error)?;
                (path, false)
            }
            VolumePlan::Projected { dir, .. } => (dir, true),
        };
        let volume_read_only = match plan {
            VolumePlan::HostPath { read_only, .. }
            | VolumePlan::Local { read_only, .. }
            | VolumePlan::Nfs { read_only, .. } => *read_only,
            VolumePlan::Csi { spec, .. } => spec.read_only,
            _ => false,
        };
        let source = match sub_path {
            None => {
                // Touch the path so that an unresponsive storage server blocks here and not in the shim, which the
                // whole pod depends on.
                let _ = root.metadata();
                root.clone()
            }
            Some(path) => self.sub_path(container, index, volume_mount, root, &path, written)?,
        };
        // Volumes that the agent writes are always read-only for the container.
        let read_only = written || volume_read_only || volume_mount.read_only == Some(true);
        let propagation = match volume_mount.mount_propagation.as_deref() {
            Some("HostToContainer") => Propagation::HostToContainer,
            Some("Bidirectional") => Propagation::Bidirectional,
            _ => Propagation::None,
        };
        let if_possible = volume_mount.recursive_read_only.as_deref() == Some("IfPossible");
        let recursive = is_recursive(volume_mount);
        Ok(Mount { source, target, read_only, recursive, if_possible, propagation, image: None })
    }

    fn sub_path(
        &self,
        container: &Container,
        index: usize,
        volume_mount: &VolumeMount,
        root: &Path,
        path: &str,
        written: bool,
    ) -> Result<PathBuf, PortError> {
        let failed = |error: std::io::Error| {
            let message = format!(
                "failed to prepare subPath for volumeMount {:?} of container {:?}: {error}",
                volume_mount.name, container.name
            );
            tracing::debug!(path, message);
            config_error(message)
        };
        if written {
            // Only the agent can modify this path, so no bind mount is needed.
            let file = sub_path::open(&writer::sub_path_root(root, Path::new(path)), path);
            return file.and_then(|file| sub_path::path_of(&file)).map_err(failed);
        }
        let file = sub_path::open(root, path).map_err(failed)?;
        let mount_point =
            sub_path::bind_dir(&self.dir).join(&volume_mount.name).join(&container.name).join(index.to_string());
        sub_path::bind(&file, &mount_point).map_err(failed)?;
        Ok(mount_point)
    }
}

fn block_volume_mounted(volume_mount: &VolumeMount, container: &Container) -> PortError {
    config_error(format!(
        "volume {:?} is a block device: container {:?} must use volumeDevices",
        volume_mount.name, container.name
    ))
}

/// Returns whether a mount is recursively read-only. Every supported kernel can do this, so `IfPossible` counts as
/// enabled.
pub(crate) fn is_recursive(volume_mount: &VolumeMount) -> bool {
    let requested = matches!(volume_mount.recursive_read_only.as_deref(), Some("Enabled" | "IfPossible"));
    requested && volume_mount.read_only == Some(true)
}

/// Returns the validated subPath; `None` for the whole volume.
fn resolve_sub_path(volume_mount: &VolumeMount, environment: &[(String, String)]) -> Result<Option<String>, String> {
    let path = match (volume_mount.sub_path.as_deref(), volume_mount.sub_path_expr.as_deref()) {
        (Some(path), _) if !path.is_empty() => path.to_owned(),
        (_, Some(expression)) if !expression.is_empty() => expand_sub_path_expr(expression, environment)?,
        _ => return Ok(None),
    };
    if path.starts_with('/') || path.split('/').any(|part| part == "..") {
        return Err(format!("unable to provision SubPath `{path}`: it must stay inside the volume"));
    }
    let path: Vec<&str> = path.split('/').filter(|part| !part.is_empty() && *part != ".").collect();
    Ok((!path.is_empty()).then(|| path.join("/")))
}

fn expand_sub_path_expr(expression: &str, environment: &[(String, String)]) -> Result<String, String> {
    let missing = std::cell::RefCell::new(BTreeSet::new());
    let path = expand(expression, |name| {
        let value = environment.iter().find(|(variable, _)| variable == name).map(|(_, value)| value.clone());
        // An empty value would mount the parent directory, which may hold the files of other pods.
        if value.as_ref().is_none_or(String::is_empty) {
            missing.borrow_mut().insert(name.to_owned());
        }
        value
    });
    let missing = Vec::from_iter(missing.into_inner());
    if missing.is_empty() { Ok(path) } else { Err(format!("missing value for {}", missing.join(", "))) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn sub_paths_stay_inside() {
        let environment = [("POD", "web-1"), ("UP", ".."), ("EMPTY", "")];
        let environment = environment.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let check = |field: &str, path: &str| {
            let volume_mount =
                serde_json::from_value(json!({"name": "v", "mountPath": "/x", field: path})).expect("a mount");
            resolve_sub_path(&volume_mount, &environment)
        };
        assert_eq!(check("subPath", "a/./b//c"), Ok(Some("a/b/c".to_owned())));
        assert_eq!(check("subPath", "$(POD)"), Ok(Some("$(POD)".to_owned())));
        assert_eq!(check("subPath", ""), Ok(None));
        assert_eq!(check("subPathExpr", "logs/$(POD)"), Ok(Some("logs/web-1".to_owned())));
        assert_eq!(check("subPathExpr", "$(NONE)/$(EMPTY)"), Err("missing value for EMPTY, NONE".to_owned()));
        for (field, path) in [("subPath", "../x"), ("subPath", "/x"), ("subPathExpr", "a/$(UP)/b")] {
            assert!(check(field, path).is_err(), "{path}");
        }
    }
}
