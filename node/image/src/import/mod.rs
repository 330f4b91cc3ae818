//! Imports an OCI layout or a docker-archive (`docker save`) from a tar file, a pipe or a directory.
//!
//! Files go straight to the content store, so nothing is written under a name that the archive chose. `index.json` or
//! `manifest.json` then says which of them make an image, and the others are removed again.

mod files;

use std::fs::File;
use std::io::Read;
use std::path::Path;

use corten_distribution::{Error, ImageRef, Result};
use futures::FutureExt;
use serde::Deserialize;

use crate::blobs::Blob;
use crate::catalog::Image;
use crate::json::nullable;
use crate::layers::Layer;
use crate::locks::PULL_LOCK;
use crate::manifest::{self, Descriptor, Document};
use crate::selection::{self, DocumentRequest};
use crate::store::ImageStore;
use crate::tagger::{Source, UNTAGGED_REPOSITORY, manifest_of};
use crate::{compression, platform};
use files::Files;

/// Annotations that name an image in an OCI layout, the full name first.
const NAME_ANNOTATIONS: [&str; 2] = ["io.containerd.image.name", "org.opencontainers.image.ref.name"];

/// One image in the `manifest.json` of a docker-archive.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DockerImage {
    config: String,
    #[serde(default, deserialize_with = "nullable")]
    repo_tags: Vec<String>,
    #[serde(deserialize_with = "nullable")]
    layers: Vec<String>,
}

/// A manifest or index at the top level of the source, with its name if it has one.
type Root = (Option<String>, Descriptor);

/// The images to import, and their names.
#[derive(Clone, Copy)]
enum Naming<'a> {
    /// Those that have a name.
    Named,
    /// The only image, under this name.
    Rename(&'a ImageRef),
    /// Also those without a name.
    All,
}

impl<'a> From<Option<&'a ImageRef>> for Naming<'a> {
    fn from(name: Option<&'a ImageRef>) -> Self {
        name.map_or(Self::Named, Self::Rename)
    }
}

impl ImageStore {
    /// Imports the named images of an archive, named pipe or directory, and returns them with their names.
    ///
    /// With `name`, the source must hold one image, which gets that name instead of its own.
    pub fn import(&self, path: &Path, name: Option<&ImageRef>) -> Result<Vec<(ImageRef, Image)>> {
        let source = path.display().to_string();
        if !path.is_dir() {
            return self.import_stream(File::open(path).map_err(Error::io("open", path))?, &source, name);
        }
        self.import_files(&source, Naming::from(name), |files| {
            files.directory = Some(path.to_owned());
            Ok(())
        })
    }

    /// Like [`Self::import`], from a tar stream that errors call `source`.
    pub fn import_stream(
        &self,
        input: impl Read,
        source: &str,
        name: Option<&ImageRef>,
    ) -> Result<Vec<(ImageRef, Image)>> {
        self.import_files(source, Naming::from(name), |files| files.read_archive(input))
    }

    /// Imports all images of a tar stream. Those without a name get one in [`UNTAGGED_REPOSITORY`].
    pub fn load(&self, input: impl Read, source: &str) -> Result<Vec<(ImageRef, Image)>> {
        self.import_files(source, Naming::All, |files| files.read_archive(input))
    }

    fn import_files(
        &self,
        source: &str,
        naming: Naming<'_>,
        read: impl FnOnce(&mut Files) -> Result<()>,
    ) -> Result<Vec<(ImageRef, Image)>> {
        let _lock = self.locks.shared(PULL_LOCK)?;
        let mut files = Files::new(self.leases.temporary()?, source.to_owned());
        read(&mut files)?;
        self.add_images(&mut files, naming)
    }

    /// Finds the images among the files of a source, and names them.
    fn add_images(&self, files: &mut Files, naming: Naming<'_>) -> Result<Vec<(ImageRef, Image)>> {
        let mut roots = self.roots(files)?;
        if matches!(naming, Naming::All) {
            for (name, root) in roots.iter_mut().filter(|(name, root)| name.is_none() && is_runnable(root)) {
                *name = Some(format!("{UNTAGGED_REPOSITORY}@{}", root.digest));
            }
        }
        let rename = if let Naming::Rename(name) = naming { Some(name) } else { None };
        let groups = group_by_name(roots, rename).map_err(|why| Error::invalid(&files.source, why))?;
        let (mut names, mut index_names) = (Vec::new(), Vec::new());
        for (name, roots) in groups {
            let reference: ImageRef = name.parse()?;
            let manifest = self.select_manifest(files, &name, roots.clone())?;
            // Pods may pin the image by the digest of its index.
            if let [index] = &roots[..]
                && index.digest != manifest
            {
                index_names.push((reference.with_digest(&index.digest).parse()?, manifest.clone()));
            }
            names.push((reference, manifest));
        }
        let images = self.tagger().tag(&[names.clone(), index_names].concat(), Source::Import)?;
        let images = images
            .ok_or_else(|| Error::invalid(&files.source, "a blob was removed during the import; import it again"))?;
        Ok(names.into_iter().map(|(name, _)| name).zip(images).collect())
    }

    fn roots(&self, files: &mut Files) -> Result<Vec<Root>> {
        let docker: Option<Vec<DockerImage>> = match files.get("manifest.json")? {
            Some(list) => Some(manifest::parse("manifest.json", &self.blobs.read(&list.digest)?)?),
            None => None,
        };
        match (files.get("index.json")?, docker) {
            (Some(index), docker) => self.oci_roots(&index, &docker.unwrap_or_default()),
            (None, Some(docker)) => self.docker_roots(files, docker),
            (None, None) => Err(Error::invalid(
                &files.source,
                "it has neither index.json (OCI layout) nor manifest.json (docker-archive)",
            )),
        }
    }

    fn oci_roots(&self, index: &Blob, docker: &[DockerImage]) -> Result<Vec<Root>> {
        let Document::Index(entries) = Document::parse("index.json", &self.blobs.read(&index.digest)?)? else {
            return Err(Error::invalid("index.json", "it lists no manifests"));
        };
        // `docker save` writes both formats, and `ref.name` may be a bare tag that its manifest.json completes.
        let tags: Vec<_> = docker.iter().flat_map(|image| &image.repo_tags).collect();
        let root = |entry: Descriptor| {
            let name = match (NAME_ANNOTATIONS.iter().find_map(|key| entry.annotations.get(*key)), &tags[..]) {
                (Some(name), [only]) if !name.contains(['/', ':']) => Some(*only),
                (None, [first, ..]) if docker.len() == 1 => Some(*first),
                (name, _) => name,
            };
            (name.cloned(), entry)
        };
        Ok(entries.into_iter().map(root).collect())
    }

    /// A docker-archive has no manifests, so they are created here.
    fn docker_roots(&self, files: &mut Files, images: Vec<DockerImage>) -> Result<Vec<Root>> {
        let mut roots = Vec::new();
        for image in images {
            let mut layers = Vec::new();
            for name in &image.layers {
                let layer = files.require(name)?;
                let media_type = compression::media_type(self.blobs.open_blob(&layer.digest)?)
                    .map_err(Error::io("read", name))?
                    .to_owned();
                layers.push(Layer { digest: layer.digest, size: layer.size, media_type, diff_id: String::new() });
            }
            let config = files.require(&image.config)?;
            let manifest = manifest_of(&config.digest, config.size, &layers);
            let digest = files.write(&mut manifest.as_bytes())?.digest;
            let root = Descriptor { digest, ..Descriptor::default() };
            if image.repo_tags.is_empty() {
                roots.push((None, root.clone()));
            }
            roots.extend(image.repo_tags.into_iter().map(|tag| (Some(tag), root.clone())));
        }
        Ok(roots)
    }

    /// Selects the manifest for this machine, checks its blobs and returns its digest.
    fn select_manifest(&self, files: &mut Files, name: &str, roots: Vec<Descriptor>) -> Result<String> {
        let load = |(DocumentRequest::Manifest(digest) | DocumentRequest::Config(Descriptor { digest, .. }))| {
            std::future::ready(files.require_blob(&digest).and_then(|_| self.blobs.read(&digest)))
        };
        let selected = selection::select(name, roots, None, load).now_or_never().expect("`load` never waits")?;
        for Descriptor { digest, size, .. } in selected.manifest.blobs() {
            let actual = files.require_blob(digest)?;
            if actual != *size {
                return Err(Error::invalid(name, format!("blob {digest} has {actual} bytes, not {size}")));
            }
        }
        Ok(selected.digest)
    }
}

/// Entries with the same name are the platforms or versions of one image. Among equals the last wins, so it goes first.
fn group_by_name(roots: Vec<Root>, rename: Option<&ImageRef>) -> Result<Vec<(String, Vec<Descriptor>)>, &'static str> {
    let differs = |a: &Root, b: &Root| a.1.digest != b.1.digest && (a.0 != b.0 || a.1.platform == b.1.platform);
    if rename.is_some() && roots.iter().any(|root| differs(root, &roots[0])) {
        return Err("it holds several images, and --name can name only one");
    }
    let mut groups: Vec<(String, Vec<Descriptor>)> = Vec::new();
    for (name, root) in roots {
        let Some(name) = rename.map(ImageRef::to_string).or(name) else { continue };
        match groups.iter_mut().find(|(known, _)| *known == name) {
            Some((_, group)) if group[0].digest == root.digest => {}
            Some((_, group)) => group.insert(0, root),
            None => groups.push((name, vec![root])),
        }
    }
    if groups.is_empty() { Err("it holds no image with a name: give one with --name") } else { Ok(groups) }
}

/// Whether an index entry may be an image for this machine, and not an attachment of another entry.
fn is_runnable(entry: &Descriptor) -> bool {
    !entry.annotations.contains_key("io.containerd.manifest.subject")
        && entry.platform.as_ref().is_none_or(platform::Platform::runs_here)
}

#[cfg(test)]
mod tests;
