//! CDI files, and the lookup of devices in them. They are read at each start of a container that names a CDI device.

use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};

use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer};

const MAX_FILE_BYTES: u64 = 4 << 20;

/// The content of a file. An unknown field is an error, because it may be an edit that the device needs.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Spec {
    #[serde(rename = "cdiVersion")]
    _version: IgnoredAny,
    /// `VENDOR/CLASS`.
    kind: String,
    #[serde(rename = "annotations")]
    _annotations: Option<IgnoredAny>,
    devices: Vec<Device>,
    /// The edits that any of the devices needs.
    #[serde(default, deserialize_with = "nullable")]
    container_edits: Edits,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Device {
    name: String,
    #[serde(rename = "annotations")]
    _annotations: Option<IgnoredAny>,
    container_edits: Edits,
}

/// Changes to a container.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub(super) struct Edits {
    #[serde(deserialize_with = "nullable")]
    pub(super) env: Vec<String>,
    #[serde(deserialize_with = "nullable")]
    pub(super) device_nodes: Vec<DeviceNode>,
    #[serde(deserialize_with = "nullable")]
    pub(super) hooks: Vec<Hook>,
    #[serde(deserialize_with = "nullable")]
    pub(super) mounts: Vec<Mount>,
    #[serde(deserialize_with = "nullable")]
    pub(super) additional_gids: Vec<u32>,
    pub(super) intel_rdt: Option<IgnoredAny>,
    #[serde(deserialize_with = "nullable")]
    pub(super) net_devices: Vec<IgnoredAny>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct DeviceNode {
    pub(super) path: PathBuf,
    pub(super) host_path: Option<PathBuf>,
    #[serde(rename = "type", default, deserialize_with = "nullable")]
    pub(super) kind: String,
    #[serde(default, deserialize_with = "nullable")]
    pub(super) major: u32,
    #[serde(default, deserialize_with = "nullable")]
    pub(super) minor: u32,
    pub(super) file_mode: Option<u32>,
    #[serde(default, deserialize_with = "nullable")]
    pub(super) permissions: String,
    pub(super) uid: Option<u32>,
    pub(super) gid: Option<u32>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Mount {
    pub(super) host_path: PathBuf,
    pub(super) container_path: PathBuf,
    #[serde(rename = "type", default, deserialize_with = "nullable")]
    pub(super) kind: String,
    #[serde(default, deserialize_with = "nullable")]
    pub(super) options: Vec<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Hook {
    #[serde(rename = "hookName")]
    pub(super) stage: String,
    pub(super) path: PathBuf,
    #[serde(default, deserialize_with = "nullable")]
    pub(super) args: Vec<String>,
    #[serde(default, deserialize_with = "nullable")]
    pub(super) env: Vec<String>,
    pub(super) timeout: Option<u64>,
}

/// Reads null as an omitted field, as the Go programs that read these files do.
fn nullable<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(field: D) -> Result<T, D::Error> {
    Option::deserialize(field).map(Option::unwrap_or_default)
}

/// The files of all directories.
pub(super) struct Files<'a> {
    dirs: &'a [PathBuf],
    valid: Vec<(PathBuf, Spec)>,
    /// A message for each invalid file. Such a file does not affect the devices of the others.
    errors: Vec<String>,
}

/// Reads the files that end in `.json` or `.yaml`. Blocks.
pub(super) fn read(dirs: &[PathBuf]) -> Files<'_> {
    let mut files = Files { dirs, valid: Vec::new(), errors: Vec::new() };
    for dir in dirs {
        let mut paths: Vec<PathBuf> = fs::read_dir(dir).into_iter().flatten().flatten().map(|it| it.path()).collect();
        paths.retain(|path| path.extension().is_some_and(|it| it == "json" || it == "yaml") && path.is_file());
        paths.sort();
        for path in paths {
            match parse(&path) {
                Ok(spec) => files.valid.push((path, spec)),
                Err(why) => files.errors.push(format!("{} is invalid: {why}", path.display())),
            }
        }
    }
    files
}

fn parse(path: &Path) -> Result<Spec, String> {
    let mut text = String::new();
    let read = File::open(path).and_then(|file| file.take(MAX_FILE_BYTES + 1).read_to_string(&mut text));
    if read.map_err(|error| error.to_string())? as u64 > MAX_FILE_BYTES {
        return Err(format!("it is larger than {} MiB", MAX_FILE_BYTES >> 20));
    }
    // JSON is YAML too. A file mode such as 0660 is octal.
    let options = serde_saphyr::options! { legacy_octal_numbers: true, with_snippet: false };
    serde_saphyr::from_str_with_options(&text, options).map_err(|error| error.to_string())
}

impl Files<'_> {
    /// Returns the edits of these devices in order, each with the name of the device that needs it. A file's common
    /// edits come once, before those of its first device.
    pub(super) fn edits<'a>(&'a self, names: &'a [String]) -> Result<Vec<(&'a str, &'a Edits)>, String> {
        let mut all: Vec<(&str, &Edits)> = Vec::new();
        for name in names {
            for edits in self.find(name)? {
                if all.iter().all(|(_, earlier)| !std::ptr::eq(*earlier, edits)) {
                    all.push((name, edits));
                }
            }
        }
        Ok(all)
    }

    /// Returns the common edits of a device's file, and the device's own.
    fn find(&self, name: &str) -> Result<[&Edits; 2], String> {
        let (kind, device) = name.split_once('=').unwrap_or_default();
        let of_kind = self.valid.iter().rev().filter(|(_, spec)| spec.kind == kind);
        let mut found = of_kind.flat_map(|(path, spec)| {
            let devices = spec.devices.iter().filter(|it| it.name == device);
            devices.map(move |device| (path, [&spec.container_edits, &device.container_edits]))
        });
        match (found.next(), found.next()) {
            (Some((last, _)), Some((first, _))) if first.parent() == last.parent() => Err(format!(
                "the CDI device {name} is defined in both {} and {}: remove one definition",
                first.display(),
                last.display()
            )),
            (Some((_, edits)), _) => Ok(edits),
            (None, _) => {
                let dirs: Vec<_> = self.dirs.iter().map(|dir| dir.to_string_lossy()).collect();
                let causes: String = self.errors.iter().take(3).flat_map(|error| ["; ", error]).collect();
                Err(format!(
                    "the CDI device {name} is not defined by any file in {}: generate the file with the vendor's tool{causes}",
                    dirs.join(" or ")
                ))
            }
        }
    }
}
