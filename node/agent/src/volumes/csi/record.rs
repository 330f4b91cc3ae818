//! Volume record (`vol_data.json`) with the data needed for teardown. It is stored next to the mount, as upstream does
//! and some drivers expect.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use corten_base::if_found;
use serde_json::{Map, Value};

use super::paths::records_dir;

const FILE: &str = "vol_data.json";
/// Temporary file name used during a write.
const TEMP_FILE: &str = ".new";

/// Setup progress of a pod's volume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Progress {
    /// The driver has not been asked to stage or publish it.
    #[default]
    NotStarted,
    /// The driver has been called, so teardown may be needed.
    Started,
    /// The volume is published and ready for use.
    Done,
}

/// Persistent record of a pod's CSI volume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::volumes) struct Record {
    /// PersistentVolume name, or the volume name in the pod spec for an inline volume.
    pub(in crate::volumes) name: String,
    pub(super) driver: String,
    /// The driver's volume ID.
    pub(super) handle: String,
    /// Whether the volume mode is Block.
    pub(in crate::volumes) block: bool,
    /// Whether it is an inline ephemeral volume.
    pub(super) ephemeral: bool,
    /// Name of the VolumeAttachment, if the volume needs one.
    pub(super) attachment: Option<String>,
    pub(super) progress: Progress,
}

impl Record {
    /// Creates a record with only the name set.
    #[cfg(test)]
    pub(super) fn named(name: &str) -> Self {
        Self { name: name.to_owned(), ..Self::default() }
    }

    /// Returns the unique volume name used in the Node's status, without its prefix.
    pub(super) fn id(&self) -> String {
        format!("{}^{}", self.driver, self.handle)
    }

    /// Writes the record to a directory, creating the directory if needed.
    pub(super) fn write(&self, dir: &Path) -> io::Result<()> {
        let mode = if self.ephemeral { "Ephemeral" } else { "Persistent" };
        let mut fields = vec![
            ("specVolID", self.name.as_str()),
            ("volumeHandle", &self.handle),
            ("driverName", &self.driver),
            ("volumeLifecycleMode", mode),
        ];
        fields.extend(self.attachment.as_deref().map(|name| ("attachmentID", name)));
        fields.extend(self.block.then_some(("volumeMode", "Block")));
        fields.extend(match self.progress {
            Progress::NotStarted => None,
            Progress::Started => Some(("setUp", "asked")),
            Progress::Done => Some(("setUp", "done")),
        });
        let fields: Map<String, Value> = fields.into_iter().map(|(key, text)| (key.to_owned(), text.into())).collect();
        fs::DirBuilder::new().recursive(true).mode(0o750).create(dir)?;
        let text = Value::Object(fields).to_string();
        corten_base::write_atomic_via(&dir.join(TEMP_FILE), &dir.join(FILE), text.as_bytes(), 0o644)
    }

    /// Removes a record and its directory, which must be otherwise empty.
    pub(super) fn remove(dir: &Path) -> io::Result<()> {
        let _ = fs::remove_file(dir.join(TEMP_FILE));
        fs::remove_file(dir.join(FILE))?;
        fs::remove_dir(dir)
    }

    /// Reads the record in a directory; `None` if there is none.
    pub(super) fn read(dir: &Path) -> io::Result<Option<Self>> {
        let text = match fs::read(dir.join(FILE)) {
            Err(error) if [ErrorKind::NotFound, ErrorKind::NotADirectory].contains(&error.kind()) => return Ok(None),
            text => text?,
        };
        let fields: Value = serde_json::from_slice(&text)?;
        let text = |key: &str| fields[key].as_str().unwrap_or_default().to_owned();
        let record = Self {
            // Use the directory name, not the file's content: it determines what is removed.
            name: dir.file_name().unwrap_or_default().to_string_lossy().into_owned(),
            driver: text("driverName"),
            handle: text("volumeHandle"),
            block: fields["volumeMode"] == "Block",
            ephemeral: fields["volumeLifecycleMode"] == "Ephemeral",
            attachment: fields["attachmentID"].as_str().map(str::to_owned),
            progress: match fields["setUp"].as_str() {
                Some("done") => Progress::Done,
                Some(_) => Progress::Started,
                None => Progress::NotStarted,
            },
        };
        if is_driver_name(&record.driver) && !record.handle.is_empty() {
            return Ok(Some(record));
        }
        Err(io::Error::new(
            ErrorKind::InvalidData,
            format!("{} has no valid driver name or volume handle", dir.join(FILE).display()),
        ))
    }
}

/// Returns whether `name` is a valid driver name. Driver names are used in paths.
pub(super) fn is_driver_name(name: &str) -> bool {
    let plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte));
    plain && name.len() <= 63 && name.starts_with(|first: char| first.is_ascii_alphanumeric())
}

/// A record's directory, and the record or its read error.
type RecordEntry = (PathBuf, io::Result<Record>);

/// Lists the records of a pod.
pub(super) fn list_for_pod(data_dir: &Path, uid: &str) -> io::Result<Vec<RecordEntry>> {
    let Some(entries) = if_found(fs::read_dir(records_dir(data_dir, uid)))? else { return Ok(Vec::new()) };
    let mut found = Vec::new();
    for entry in entries {
        let dir = entry?.path();
        if let Some(record) = Record::read(&dir).transpose() {
            found.push((dir, record));
        }
    }
    Ok(found)
}

/// Lists the records of all pods.
pub(super) fn list_all(data_dir: &Path) -> io::Result<Vec<RecordEntry>> {
    let mut all = Vec::new();
    let Some(pods) = if_found(fs::read_dir(data_dir.join("pods")))? else { return Ok(all) };
    for pod in pods {
        all.extend(list_for_pod(data_dir, &pod?.file_name().to_string_lossy())?);
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_is_read_as_it_was_written() {
        let data = tempfile::tempdir().expect("a directory");
        let plain = Record { driver: "x.example".to_owned(), handle: "h/1".to_owned(), ..Record::named("pv") };
        let full =
            Record { block: true, attachment: Some("csi-1".to_owned()), progress: Progress::Done, ..plain.clone() };
        let inline = Record { ephemeral: true, progress: Progress::Started, ..plain.clone() };
        for record in [plain, full, inline] {
            let dir = records_dir(data.path(), "u").join("pv");
            record.write(&dir).expect("written");
            let found = list_for_pod(data.path(), "u")
                .expect("read")
                .into_iter()
                .map(|(dir, record)| (dir, record.expect("whole")));
            assert_eq!(found.collect::<Vec<_>>(), [(dir, record)]);
        }
        let done = records_dir(data.path(), "done").join("pv");
        Record { driver: "x".to_owned(), handle: "h".to_owned(), ..Record::named("pv") }.write(&done).expect("written");
        fs::write(done.join(TEMP_FILE), "{").expect("partial file written");
        Record::remove(&done).expect("removed");
        assert!(!done.exists());
        assert_eq!(list_all(data.path()).expect("read").len(), 1);
        assert!(list_for_pod(data.path(), "other").expect("nothing").is_empty());
        let dir = records_dir(data.path(), "u").join("bad");
        fs::create_dir(&dir).expect("created");
        assert_eq!(Record::read(&dir).expect("no record"), None);
        for text in ["", "{}", r#"{"driverName": "../../etc", "volumeHandle": "h"}"#] {
            fs::write(dir.join(FILE), text).expect("written");
            assert!(Record::read(&dir).is_err(), "{text}");
        }
        let valid =
            list_for_pod(data.path(), "u").expect("read").into_iter().filter(|(_, record)| record.is_ok()).count();
        assert_eq!(valid, 1, "a corrupt record does not hide the others");
    }

    #[test]
    fn driver_names_cannot_contain_paths() {
        for name in ["ebs.csi.aws.com", "x", "Driver-1"] {
            assert!(is_driver_name(name), "{name}");
        }
        for name in ["", "..", ".x", "a/b", "-x", "a b", &"x".repeat(64)] {
            assert!(!is_driver_name(name), "{name}");
        }
    }
}
