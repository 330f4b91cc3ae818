//! The mounts of a container, from `VolumesFrom`, `Binds`, `Mounts`, `Tmpfs` and `Volumes`.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use corten_runtime::{Mount, Propagation, Tmpfs, normalize};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::config::{Config, HostConfig, MountSpec, items};
use crate::api_socket::{ApiSocket, is_unclaimed_default};
use crate::error::{Error, Result};
use crate::volumes::{self, NewVolume, Volumes};

/// One mount.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct MountPoint {
    pub(super) source: Source,
    pub(super) destination: PathBuf,
    pub(super) read_only: bool,
    /// The options as the user wrote them.
    mode: String,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Source {
    Bind {
        path: PathBuf,
        propagation: String,
        create: bool,
        recursive_read_only: bool,
        /// Leaves out the mounts below the path.
        #[serde(default)]
        non_recursive: bool,
    },
    /// The name of an anonymous volume is empty until it is created.
    Volume {
        name: String,
        is_anonymous: bool,
        subpath: PathBuf,
    },
    Tmpfs {
        options: Vec<String>,
        is_listed: bool,
    },
}

/// A mount of a new container.
pub(super) struct Planned {
    pub(super) mount: MountPoint,
    /// The settings of its volume, in case that does not exist.
    pub(super) volume: NewVolume,
    /// Whether an empty volume gets the image's files.
    pub(super) populate: bool,
}

/// Returns the mounts of a new container, parents first. `inherited` has those of `VolumesFrom`.
pub(super) fn plan(config: &Config, host: &HostConfig, inherited: Vec<MountPoint>) -> Result<Vec<Planned>> {
    let binds = items(&host.binds).iter().map(|text| parse_bind(text));
    let tmpfs = host.tmpfs.iter().map(|(target, options)| {
        let options = options.split(',').filter(|option| !option.is_empty()).map(str::to_owned).collect();
        planned(Source::Tmpfs { options, is_listed: false }, target, false).map_err(Error::bad_request)
    });
    let mut all = BTreeMap::new();
    for entry in binds.chain(host.mounts.iter().map(from_spec)).chain(tmpfs) {
        let entry = entry?;
        if let Some(other) = all.insert(entry.mount.destination.clone(), entry) {
            return Err(Error::bad_request(format!("Duplicate mount point: {}", other.mount.destination.display())));
        }
    }
    for mount in inherited.into_iter().rev() {
        let name = mount.volume().unwrap_or_default().to_owned();
        let volume = NewVolume { name, ..NewVolume::default() };
        all.entry(mount.destination.clone()).or_insert(Planned { mount, volume, populate: false });
    }
    for path in config.volumes.iter().flat_map(BTreeMap::keys) {
        // An image may declare a relative path.
        let entry = planned(volume(""), &format!("/{path}"), false);
        let entry =
            entry.map_err(|why| Error::bad_request(format!("invalid volume specification: '{path}': {why}")))?;
        all.entry(entry.mount.destination.clone()).or_insert(entry);
    }
    for entry in all.values_mut().filter(|entry| entry.mount.volume().is_some()) {
        if entry.volume.driver.is_empty() {
            entry.volume.driver.clone_from(&host.volume_driver);
        }
        entry.volume.check()?;
    }
    Ok(all.into_values().collect())
}

fn volume(name: &str) -> Source {
    Source::Volume { name: name.to_owned(), is_anonymous: name.is_empty(), subpath: PathBuf::new() }
}

fn bind(path: &str, create: bool) -> Source {
    let (path, propagation) = (normalize(path), "rprivate".to_owned());
    Source::Bind { path, propagation, create, recursive_read_only: true, non_recursive: false }
}

fn planned(source: Source, destination: &str, read_only: bool) -> Result<Planned, String> {
    if !destination.starts_with('/') {
        return Err(format!("invalid mount path: '{destination}' mount path must be absolute"));
    }
    let mount = MountPoint { source, destination: normalize(destination), read_only, mode: String::new() };
    if mount.destination.parent().is_none() {
        return Err("invalid specification: destination can't be '/'".to_owned());
    }
    if mount.volume().is_some() && mount.destination.starts_with("/proc") {
        return Err("invalid specification: a volume cannot be mounted in /proc".to_owned());
    }
    let volume = NewVolume { name: mount.volume().unwrap_or_default().to_owned(), ..NewVolume::default() };
    Ok(Planned { populate: mount.volume().is_some(), mount, volume })
}

/// Parses `[SOURCE:]DESTINATION[:OPTIONS]`.
fn parse_bind(text: &str) -> Result<Planned> {
    let invalid = |why: String| Error::bad_request(format!("invalid volume specification: '{text}': {why}"));
    let (source, destination, mode) = match text.split(':').collect::<Vec<_>>()[..] {
        [destination] => (volume(""), destination, ""),
        [source, destination] | [source, destination, _] if !source.is_empty() => {
            let mode = text.splitn(3, ':').nth(2).unwrap_or_default();
            (if source.starts_with('/') { bind(source, true) } else { volume(source) }, destination, mode)
        }
        _ => return Err(invalid("use SOURCE:DESTINATION[:OPTIONS]".to_owned())),
    };
    let mut entry = planned(source, destination, false).map_err(invalid)?;
    mode.clone_into(&mut entry.mount.mode);
    for option in mode.split(',').filter(|option| !option.is_empty()) {
        match (option, &mut entry.mount.source) {
            ("ro" | "rw", _) => entry.mount.read_only = option == "ro",
            ("nocopy", Source::Volume { .. }) => entry.populate = false,
            // Containers get no SELinux label, and the consistency modes concern virtual machines.
            ("z" | "Z" | "consistent" | "cached" | "delegated", _) => {}
            (_, Source::Bind { propagation, .. }) if parse_propagation(option).is_some() => {
                option.clone_into(propagation);
            }
            _ if parse_propagation(option).is_some() => {
                return Err(invalid(format!(
                    "invalid mount config for type \"volume\": {option} is only for bind mounts"
                )));
            }
            _ => return Err(Error::bad_request(format!("invalid mode: {mode}"))),
        }
    }
    Ok(entry)
}

fn from_spec(spec: &MountSpec) -> Result<Planned> {
    let invalid = |why: String| Error::bad_request(format!("invalid mount config for type {:?}: {why}", spec.kind));
    if spec.target.is_empty() {
        return Err(invalid("field Target must not be empty".to_owned()));
    }
    for (kind, field, is_set) in [
        ("bind", "BindOptions", spec.bind_options.is_some()),
        ("volume", "VolumeOptions", spec.volume_options.is_some()),
        ("tmpfs", "TmpfsOptions", spec.tmpfs_options.is_some()),
    ] {
        if is_set && kind != spec.kind {
            return Err(invalid(format!("field {field} must not be specified")));
        }
    }
    let volume_options = spec.volume_options.clone().unwrap_or_default();
    let source = match spec.kind.as_str() {
        "bind" => bind_source(spec).map_err(invalid)?,
        "volume" => {
            let subpath = PathBuf::from(&volume_options.subpath);
            if !subpath.components().all(|part| matches!(part, Component::Normal(_) | Component::CurDir)) {
                return Err(invalid("subpath must be a relative path within the volume".to_owned()));
            }
            Source::Volume { name: spec.source.clone(), is_anonymous: spec.source.is_empty(), subpath }
        }
        "tmpfs" if spec.source.is_empty() => {
            let tmpfs = spec.tmpfs_options.clone().unwrap_or_default();
            let mut options: Vec<String> = tmpfs.options.iter().map(|option| option.join("=")).collect();
            options.extend((tmpfs.size_bytes > 0).then(|| format!("size={}", tmpfs.size_bytes)));
            options.extend((tmpfs.mode > 0).then(|| format!("mode={:o}", tmpfs.mode & 0o7777)));
            Source::Tmpfs { options, is_listed: true }
        }
        "tmpfs" => return Err(invalid("field Source must not be specified".to_owned())),
        other @ ("image" | "cluster" | "npipe") => {
            return Err(Error::unsupported(format_args!("the mount type {other:?}")));
        }
        _ => return Err(invalid("mount type unknown".to_owned())),
    };
    let mut entry = planned(source, &spec.target, spec.read_only).map_err(invalid)?;
    let driver = volume_options.driver_config.unwrap_or_default();
    entry.populate &= !volume_options.no_copy;
    if spec.kind == "volume" {
        "z".clone_into(&mut entry.mount.mode);
    }
    entry.volume =
        NewVolume { driver: driver.name, driver_opts: driver.options, labels: volume_options.labels, ..entry.volume };
    Ok(entry)
}

fn bind_source(spec: &MountSpec) -> Result<Source, String> {
    let (options, source) = (spec.bind_options.clone().unwrap_or_default(), &spec.source);
    let propagation = if options.propagation.is_empty() { "rprivate".to_owned() } else { options.propagation };
    if source.is_empty() {
        Err("field Source must not be empty".to_owned())
    } else if !source.starts_with('/') {
        Err(format!("invalid mount path: '{source}' mount path must be absolute"))
    } else if !options.create_mountpoint && !Path::new(source).exists() && !is_unclaimed_default(Path::new(source)) {
        Err(format!("bind source path does not exist: {source}"))
    } else if parse_propagation(&propagation).is_none() {
        Err(format!("invalid propagation mode: {propagation}"))
    } else {
        let (create, recursive_read_only) = (options.create_mountpoint, !options.read_only_non_recursive);
        Ok(Source::Bind {
            path: normalize(source),
            propagation,
            create,
            recursive_read_only,
            non_recursive: options.non_recursive,
        })
    }
}

fn parse_propagation(name: &str) -> Option<Propagation> {
    match name.strip_prefix('r').unwrap_or(name) {
        "private" => Some(Propagation::None),
        "slave" => Some(Propagation::HostToContainer),
        "shared" => Some(Propagation::Bidirectional),
        _ => None,
    }
}

/// Resolves a path in a volume, which it may not leave. Blocks.
pub(super) fn find_subpath(root: &Path, subpath: &Path) -> Result<PathBuf> {
    let path = root.join(subpath);
    let missing = |error| Error::not_found(format!("cannot access path {}: {error}", path.display()));
    let resolved = path.canonicalize().map_err(missing)?;
    if !root.canonicalize().is_ok_and(|root| resolved.starts_with(root)) {
        return Err(Error::bad_request(format!(
            "path concatenation escapes the base directory: the subpath {subpath:?} leads outside its volume"
        )));
    }
    Ok(resolved)
}

impl MountPoint {
    pub(super) fn is_non_recursive(&self) -> bool {
        matches!(self.source, Source::Bind { non_recursive: true, .. })
    }

    /// Whether it mounts a socket of this API.
    pub(super) fn is_api_socket(&self, api_socket: &ApiSocket) -> bool {
        matches!(&self.source, Source::Bind { path, .. } if api_socket.replaces(path))
    }

    /// Makes a bind mount use another host path.
    pub(super) fn redirect(&mut self, source: &Path) {
        if let Source::Bind { path, .. } = &mut self.source {
            source.clone_into(path);
        }
    }

    /// Whether `text` is its volume, its host path or its destination.
    pub(super) fn is_called(&self, text: &str) -> bool {
        let is_source = matches!(&self.source, Source::Bind { path, .. } if path.as_os_str() == text);
        is_source || self.volume() == Some(text) || self.destination.as_os_str() == text
    }

    /// Returns the name of its volume, if it has one.
    pub(super) fn volume(&self) -> Option<&str> {
        if let Source::Volume { name, .. } = &self.source { Some(name) } else { None }
    }

    /// Returns its entry in `Mounts` of inspect, which omits those of `HostConfig.Tmpfs`.
    pub(super) fn describe(&self, volumes: &Volumes) -> Option<Value> {
        let mut document = match &self.source {
            Source::Bind { path, propagation, .. } => {
                json!({"Type": "bind", "Source": path, "Mode": "", "Propagation": propagation})
            }
            Source::Volume { name, is_anonymous, .. } => json!({
                "Type": "volume",
                "Name": name,
                "Source": volumes.mount_point(name),
                "Driver": volumes::DRIVER,
                "Mode": if *is_anonymous { "" } else { "z" },
                "Propagation": "",
            }),
            Source::Tmpfs { is_listed: true, .. } => {
                json!({"Type": "tmpfs", "Source": "", "Mode": "", "Propagation": ""})
            }
            Source::Tmpfs { .. } => return None,
        };
        if !self.mode.is_empty() {
            document["Mode"] = json!(self.mode);
        }
        (document["Destination"], document["RW"]) = (json!(self.destination), json!(!self.read_only));
        Some(document)
    }

    pub(super) fn tmpfs(&self) -> Option<Tmpfs> {
        let Source::Tmpfs { options, .. } = &self.source else { return None };
        let defaults = ["noexec", if self.read_only { "ro" } else { "rw" }].map(str::to_owned);
        Some(Tmpfs { target: self.destination.clone(), options: [&defaults, &options[..]].concat() })
    }

    /// Returns the runtime's mount for a host path or volume, and creates a missing host directory. The container
    /// must call [`Volumes::release_mounts`] later. Blocks.
    pub(super) fn bind(&self, volumes: &Volumes, container: &str) -> Result<Option<Mount>> {
        let mount = Mount { target: self.destination.clone(), read_only: self.read_only, ..Mount::default() };
        Ok(match &self.source {
            Source::Tmpfs { .. } => None,
            Source::Bind { path, propagation, create, recursive_read_only, .. } => {
                if *create && path.symlink_metadata().is_err() {
                    std::fs::create_dir_all(path)
                        .map_err(Error::io(format_args!("create mount source path {path:?}")))?;
                }
                let propagation = parse_propagation(propagation).unwrap_or_default();
                Some(Mount { source: path.clone(), propagation, recursive: *recursive_read_only, ..mount })
            }
            Source::Volume { name, subpath, .. } => {
                Some(Mount { source: find_subpath(&volumes.acquire(name, container)?, subpath)?, ..mount })
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::go_json::from_value;

    fn check(host: Value) -> Result<Vec<String>> {
        let config = from_value(json!({"Volumes": {"/data": {}, "cache/": {}}})).unwrap();
        let describe = |entry: Planned| {
            let MountPoint { destination, read_only, .. } = &entry.mount;
            format!("{} {:?} ro={read_only} copy={}", destination.display(), entry.mount.volume(), entry.populate)
        };
        Ok(plan(&config, &from_value(host).unwrap(), Vec::new())?.into_iter().map(describe).collect())
    }

    #[test]
    fn explicit_mounts_replace_the_volumes_of_the_image() {
        let host = json!({"Binds": ["/srv:/data/sub/:ro,z", "db:/data/:nocopy"], "Tmpfs": {"/tmp": ""}});
        assert_eq!(
            check(host).unwrap(),
            [
                r#"/cache Some("") ro=false copy=true"#,
                r#"/data Some("db") ro=false copy=false"#,
                "/data/sub None ro=true copy=false",
                "/tmp None ro=false copy=false",
            ]
        );
    }

    #[test]
    fn invalid_mounts_are_refused() {
        let subpath = json!({"Type": "volume", "Source": "db", "Target": "/a", "VolumeOptions": {"Subpath": "../x"}});
        for (host, expected) in [
            (json!({"Binds": ["/a:b"]}), "must be absolute"),
            (json!({"Binds": ["/a:/b/.."]}), "destination can't be '/'"),
            (json!({"Binds": ["/a:/b:fast"]}), "invalid mode: fast"),
            (json!({"Binds": ["../a:/b"]}), "invalid characters"),
            (json!({"Binds": ["/a:/b"], "Tmpfs": {"/b/": ""}}), "Duplicate mount point: /b"),
            (json!({"Mounts": [{"Type": "npipe", "Target": "/a"}]}), "not supported"),
            (json!({"Mounts": [subpath]}), "within the volume"),
        ] {
            let message = check(host).unwrap_err().message;
            assert!(message.contains(expected), "{message}");
        }
    }
}
