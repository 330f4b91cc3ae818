//! The directory of a release: its manifest and checksums, and the merging of parts that were built separately.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use corten_release::{CHECKSUMS, Content, MANIFEST, Manifest, SIGNATURE, Server, Signed};
use tempfile::TempDir;

use super::documents::{Documents, NOTICES, SBOM};
use super::program::Program;
use super::signature::Key;
use crate::cross;
use crate::run::root;

/// A release that is being assembled beside its destination, which it replaces only once it is complete.
pub(super) struct Directory {
    temporary: TempDir,
    destination: PathBuf,
    manifest: Option<Manifest>,
    /// Each platform and its file. Their names in the release depend on the servers' version.
    clients: Vec<(&'static str, PathBuf)>,
}

impl Directory {
    pub(super) fn create(destination: &Path) -> Result<Self> {
        check_replaceable(destination)?;
        let parent = destination.parent().context("--out cannot be the root directory")?;
        let temporary = fs::create_dir_all(parent).and_then(|()| TempDir::with_prefix_in(".dist-", parent));
        let temporary = temporary.with_context(|| format!("cannot write to {}", parent.display()))?;
        Ok(Self { temporary, destination: destination.to_owned(), manifest: None, clients: Vec::new() })
    }

    pub(super) fn path(&self) -> &Path {
        self.temporary.path()
    }

    /// Returns a directory for intermediate files, which must be dropped before [`Self::finish`].
    pub(super) fn staging(&self) -> Result<TempDir> {
        Ok(TempDir::new_in(self.path())?)
    }

    /// Records a server whose files are in [`Self::path`].
    pub(super) fn add_server(&mut self, program: &Program, server: Server) -> Result<()> {
        self.add_manifest(Manifest {
            format: Manifest::FORMAT,
            version: program.version.clone(),
            commit: program.commit.clone(),
            servers: BTreeMap::from([(program.architecture.to_string(), server)]),
        })
    }

    pub(super) fn add_client(&mut self, platform: &'static str, file: PathBuf) {
        self.clients.push((platform, file));
    }

    pub(super) fn add_documents(&self, documents: &Documents) -> Result<()> {
        self.add_file("install.sh", &root().join("install.sh"))?;
        [NOTICES, SBOM].into_iter().try_for_each(|name| self.add_file(name, &documents.0.join(name)))
    }

    /// Adds the files of another release, which must match its checksums.
    pub(super) fn merge(&mut self, part: &Path) -> Result<()> {
        let mut merge = || {
            self.add_manifest(read_signed(part)?.unverified()?)?;
            for (digest, name) in listed(part)?.iter().filter(|(_, name)| name != MANIFEST) {
                self.add_file(name, &part.join(name))?;
                ensure!(sha256(&self.path().join(name))? == *digest, "{name} does not match {CHECKSUMS}");
            }
            Ok(())
        };
        merge().with_context(|| format!("cannot merge {}", part.display()))
    }

    /// Writes the manifest, the checksums and the signature, and moves the release to its destination.
    pub(super) fn finish(self, key: Option<&Key>) -> Result<()> {
        let manifest = self.manifest.as_ref().context("the release has no server")?;
        for (platform, file) in &self.clients {
            let extension = cross::client_extension(platform);
            self.add_file(&format!("corten-client-{}-{platform}{extension}", manifest.version), file)?;
        }
        fs::write(self.path().join(MANIFEST), serde_json::to_string_pretty(manifest)? + "\n")?;
        let line = |name: String| Ok(format!("{}  {name}\n", sha256(&self.path().join(&name))?));
        let checksums: String = names(self.path())?.into_iter().map(line).collect::<Result<_>>()?;
        fs::write(self.path().join(CHECKSUMS), checksums)?;
        // Read back as a node reads it.
        match key {
            Some(key) => key.sign(self.path()).and_then(|()| Ok(read_signed(self.path())?.verify(&key.public)?))?,
            None => read_signed(self.path())?.unverified()?,
        };
        for name in names(self.path())? {
            let is_program = name == "install.sh" || name.starts_with("corten-client-");
            set_mode(&self.path().join(name), if is_program { 0o755 } else { 0o644 })?;
        }
        set_mode(self.path(), 0o755)?;
        check_replaceable(&self.destination)?;
        for name in names(&self.destination).unwrap_or_default() {
            fs::remove_file(self.destination.join(name))?;
        }
        fs::rename(self.path(), &self.destination)
            .with_context(|| format!("cannot replace {}", self.destination.display()))
    }

    fn add_manifest(&mut self, part: Manifest) -> Result<()> {
        let manifest = self.manifest.get_or_insert_with(|| Manifest { servers: BTreeMap::new(), ..part.clone() });
        ensure!(manifest.label() == part.label(), "the servers are of {} and of {}", manifest.label(), part.label());
        for (architecture, server) in part.servers {
            ensure!(!manifest.servers.contains_key(&architecture), "there are two servers for {architecture}");
            manifest.servers.insert(architecture, server);
        }
        Ok(())
    }

    fn add_file(&self, name: &str, source: &Path) -> Result<()> {
        let path = self.path().join(name);
        if path.exists() {
            ensure!(sha256(&path)? == sha256(source)?, "the parts of the release have different versions of {name}");
            return Ok(());
        }
        fs::copy(source, path).map(drop).with_context(|| format!("cannot copy {}", source.display()))
    }
}

/// Fails if the directory holds anything but a release, such as a key.
fn check_replaceable(directory: &Path) -> Result<()> {
    if !directory.exists() {
        return Ok(());
    }
    let listed = listed(directory).unwrap_or_default();
    for name in names(directory)? {
        ensure!(
            [CHECKSUMS, SIGNATURE].contains(&name.as_str()) || listed.iter().any(|(_, listed)| *listed == name),
            "{} holds {name}, which is not part of a release: move it, or choose another --out",
            directory.display()
        );
    }
    Ok(())
}

/// The signature is empty if the release has none.
fn read_signed(directory: &Path) -> Result<Signed> {
    let read = |name| fs::read(directory.join(name)).with_context(|| format!("cannot read {name}"));
    Ok(Signed::new(&read(MANIFEST)?, &read(CHECKSUMS)?, &read(SIGNATURE).unwrap_or_default()))
}

/// Returns each digest and name in a release's checksums.
fn listed(directory: &Path) -> Result<Vec<(String, String)>> {
    let parse = |line: &str| {
        let fields = line.split_once("  ").filter(|(_, name)| !name.contains('/'));
        let (digest, name) = fields.with_context(|| format!("{CHECKSUMS} has the line {line:?}"))?;
        Ok((digest.to_owned(), name.to_owned()))
    };
    fs::read_to_string(directory.join(CHECKSUMS))?.lines().map(parse).collect()
}

fn names(directory: &Path) -> Result<Vec<String>> {
    let entries = fs::read_dir(directory).with_context(|| format!("cannot list {}", directory.display()))?;
    let mut names = entries.map(|entry| Ok(entry?.file_name().display().to_string())).collect::<Result<Vec<_>>>()?;
    names.sort();
    Ok(names)
}

fn sha256(file: &Path) -> Result<String> {
    Ok(File::open(file).and_then(Content::of).with_context(|| format!("cannot read {}", file.display()))?.sha256)
}

fn set_mode(path: &Path, mode: u32) -> Result<()> {
    Ok(fs::set_permissions(path, fs::Permissions::from_mode(mode))?)
}
