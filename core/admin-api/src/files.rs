//! The content of an option that names a file, in the form in which a Secret holds it.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use corten_api::k8s_openapi::ByteString;
use serde::{Deserialize, Serialize};

/// The key of the file that the option names.
pub const MAIN: &str = "file";
/// The option whose file names other files.
const REGISTRIES: &str = "private-registry";
/// The size limit of a Secret.
const MAX_BYTES: u64 = 1 << 20;

/// The [`MAIN`] file, and those that it names, by file name.
pub type Files = BTreeMap<String, ByteString>;

/// A file that cannot be read.
#[derive(Debug, thiserror::Error)]
#[error("cannot use --{option} {}: {cause}", path.display())]
pub struct ReadError {
    option: String,
    path: PathBuf,
    cause: io::Error,
}

impl ReadError {
    /// Whether the file does not exist.
    #[must_use]
    pub fn is_missing(&self) -> bool {
        self.cause.kind() == io::ErrorKind::NotFound
    }
}

/// Reads the file of an option. The result does not depend on other files of this machine.
pub fn read(option: &str, path: &Path) -> Result<Files, ReadError> {
    let files = read_small(path).and_then(|content| match option {
        REGISTRIES => with_tls_files(content, path.parent().unwrap_or(path)),
        _ => Ok(Files::from([(MAIN.to_owned(), ByteString(content))])),
    });
    files.map_err(|cause| ReadError { option: option.to_owned(), path: path.to_owned(), cause })
}

/// Refuses a pipe, because the file is read again by the detached process and at later starts.
fn read_small(path: &Path) -> io::Result<Vec<u8>> {
    let metadata = path.metadata()?;
    if !metadata.is_file() && path != Path::new("/dev/null") {
        return Err(io::Error::other("it is not a regular file"));
    }
    if metadata.len() > MAX_BYTES {
        return Err(io::Error::other(format!("it is larger than {} MiB", MAX_BYTES >> 20)));
    }
    std::fs::read(path)
}

/// registries.yaml, as far as it must be understood to write it again. Credentials are strings even if they look like
/// numbers.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct RegistriesFile {
    mirrors: Option<BTreeMap<String, serde_json::Value>>,
    configs: Option<BTreeMap<String, Option<RegistryHost>>>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct RegistryHost {
    auth: Option<BTreeMap<String, Option<String>>>,
    tls: Option<RegistryTls>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct RegistryTls {
    ca_file: Option<String>,
    cert_file: Option<String>,
    key_file: Option<String>,
    insecure_skip_verify: Option<bool>,
}

/// Adds the certificates and keys that a registries.yaml names, and makes it refer to the copies. An invalid file is
/// left as it is, so that its parser can name the line.
fn with_tls_files(mut content: Vec<u8>, directory: &Path) -> io::Result<Files> {
    let mut files = Files::new();
    let options = serde_saphyr::options! { coerce_quoted_scalars: true };
    let parse = |text| serde_saphyr::from_str_multiple_with_options(text, options).ok();
    let documents = str::from_utf8(&content).ok().and_then(parse);
    let documents: Vec<Option<RegistriesFile>> = documents.unwrap_or_default();
    if let Ok([mut document]) = <[_; 1]>::try_from(documents.into_iter().flatten().collect::<Vec<_>>()) {
        let hosts = document.configs.iter_mut().flat_map(BTreeMap::values_mut).flatten();
        let paths = hosts
            .flat_map(|host| &mut host.tls)
            .flat_map(|tls| [&mut tls.ca_file, &mut tls.cert_file, &mut tls.key_file]);
        for path in paths.flatten().filter(|path| !path.is_empty()) {
            let source = directory.join(&path);
            let failed = |error| io::Error::other(format!("cannot read {}: {error}", source.display()));
            *path = format!("tls-{}.pem", files.len());
            files.insert(path.clone(), ByteString(read_small(&source).map_err(failed)?));
        }
        if !files.is_empty() {
            content = serde_json::to_vec_pretty(&document)?;
        }
    }
    files.insert(MAIN.to_owned(), ByteString(content));
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_registries_file_takes_its_certificates_along() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("registries.yaml");
        let text = "\u{feff}configs:\r\n  a.test:\r\n    auth: {password: 007}\r\n    tls: {ca_file: ca.crt, insecure_skip_verify: 'false'}\r\n";
        std::fs::write(&path, text).unwrap();
        let error = read(REGISTRIES, &path).unwrap_err();
        assert!(!error.is_missing() && error.to_string().contains("ca.crt"), "{error}");

        std::fs::write(directory.path().join("ca.crt"), "certificate").unwrap();
        let files = read(REGISTRIES, &path).unwrap();
        let host = &serde_json::from_slice::<serde_json::Value>(&files[MAIN].0).unwrap()["configs"]["a.test"];
        assert_eq!(host["auth"]["password"], "007");
        assert_eq!(files[host["tls"]["ca_file"].as_str().unwrap()].0, b"certificate");
    }

    #[test]
    fn other_files_are_unchanged() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for text in ["", "mirrors: {a.test: {}} # note", "configs: ["] {
            std::fs::write(file.path(), text).unwrap();
            assert_eq!(read(REGISTRIES, file.path()).unwrap(), Files::from([(MAIN.into(), ByteString(text.into()))]));
        }
        assert!(read(REGISTRIES, Path::new("/nonexistent")).unwrap_err().is_missing());
    }
}
