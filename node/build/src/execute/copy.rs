//! Executes `COPY` and `ADD`.

use std::path::Path;
use std::sync::Arc;

use corten_image::{Layer, Tree};

use super::stages::{Produced, Task};
use super::{Build, describe, digest};
use crate::files::{Destination, Layout, Root, Selection, Selector, resolve_owner};
use crate::plan::{Copy, CopySource, Source};
use crate::{Error, Patterns, Result};

/// Entries of [`crate::shared::Shared::layer_sources`], about 200 bytes each.
const MAX_LAYER_SOURCES: usize = 4096;

/// The files that one source matched.
#[derive(Clone)]
struct Input {
    files: Arc<Vec<Selection>>,
    digest: String,
}

impl Build {
    pub(super) async fn copy(self: &Arc<Self>, task: Task<'_>, copy: &Copy) -> Result<Produced> {
        let (root, copy) = (self.root(task.graph, &copy.from).await?, Arc::new(copy.clone()));
        let (mut inputs, mut key) = (Vec::new(), Vec::new());
        for source in &copy.sources {
            let (digest, input) = self.identify(task, &root, &copy, source).await?;
            key.push(digest);
            inputs.push(input);
        }
        key.push(describe(&*copy)?);
        let layers = task.parent.layers.clone();
        let is_plain =
            |source: &CopySource| !matches!(source, CopySource::Url { .. } | CopySource::Path { unpack: true, .. });
        key.push(if copy.link && copy.sources.iter().all(is_plain) {
            // The layer is valid on any parent in which the destination looks the same.
            let (copy, inputs, layers) =
                (Arc::clone(&copy), Vec::from_iter(inputs.iter().flatten().cloned()), layers.clone());
            self.blocking(move |build| build.lay_out(&copy, &inputs, &layers, |layout| Ok(layout.digest()))).await?
        } else {
            task.parent.key.clone()
        });
        let make = async {
            let mut complete = Vec::new();
            for (input, source) in inputs.into_iter().zip(&copy.sources) {
                complete.push(if let Some(input) = input {
                    input
                } else {
                    self.input(&root, source, &copy.excludes).await?
                });
            }
            let copy = Arc::clone(&copy);
            self.blocking(move |build| {
                build.lay_out(&copy, &complete, &layers, |layout| build.write_layer(|output| layout.write(output)))
            })
            .await
        };
        self.cached(task, &Vec::from_iter(key.iter().map(String::as_str)), Box::pin(make)).await
    }

    /// Returns the digest of a source, and its files unless the digest is known without them.
    async fn identify(
        self: &Arc<Self>,
        task: Task<'_>,
        root: &Root,
        copy: &Copy,
        source: &CopySource,
    ) -> Result<(String, Option<Input>)> {
        if let CopySource::Url { checksum: Some(checksum), .. } = source {
            return Ok((checksum.clone(), None));
        }
        let mut name = None;
        // Layers never change. The key of `--link` needs the files.
        if !matches!(copy.from, Source::Context(_)) && !copy.link {
            let layers = self.snapshot(task.graph, &copy.from).await?.key;
            name = Some(self.scoped(digest(&[&layers, &format!("{source:?} {:?}", copy.excludes)])));
        }
        if let Some(known) = name.as_ref().and_then(|name| self.shared.layer_sources.lock().get(name).cloned()) {
            return Ok((known, None));
        }
        let input = self.input(root, source, &copy.excludes).await?;
        if let Some(name) = name {
            let mut known = self.shared.layer_sources.lock();
            if known.len() >= MAX_LAYER_SOURCES {
                known.clear();
            }
            known.insert(name, input.digest.clone());
        }
        Ok((input.digest.clone(), Some(input)))
    }

    async fn input(self: &Arc<Self>, root: &Root, source: &CopySource, excludes: &[String]) -> Result<Input> {
        let (mut root, source, excludes) = (root.clone(), source.clone(), Patterns::from_list(excludes)?);
        let (mut downloaded, mut commit) = (String::new(), String::new());
        if let CopySource::Url { url, checksum, .. } = &source {
            (root, downloaded) = Box::pin(self.download(url, checksum.as_deref())).await?;
        } else if let CopySource::Git { repository, checksum } = &source {
            (root, commit) = Box::pin(self.check_out(repository, checksum.as_deref())).await?;
        }
        self.blocking(move |build| {
            let selector = Selector { root: &root, excludes: &excludes, cancel: &build.cancel, memory: &build.lists };
            let files = match &source {
                CopySource::Path { path, .. } => selector.matching(path)?,
                CopySource::Parents { root, pattern } => selector.with_parents(root, pattern)?,
                CopySource::Url { .. } => vec![selector.path(&downloaded)?],
                // The files in `.git` differ between checkouts.
                CopySource::Git { .. } => {
                    return Ok(Input { digest: commit, files: Arc::new(vec![selector.path("")?]) });
                }
                CopySource::Inline { .. } => Vec::new(),
            };
            let digests = files.iter().map(|files| files.digest(&build.shared.hashes, &build.cancel));
            Ok(Input { digest: digest(&[&digests.collect::<Result<String>>()?]), files: Arc::new(files) })
        })
        .await
    }

    /// Computes the content of the layer and passes it to `finish`. Blocks.
    fn lay_out<T>(
        &self,
        copy: &Copy,
        inputs: &[Input],
        parents: &[Layer],
        finish: impl FnOnce(&Layout<'_>) -> Result<T>,
    ) -> Result<T> {
        let (base, path) = (self.lease.tree(parents)?, Path::new(&copy.destination));
        let owner = copy.chown.as_deref().map(|owner| resolve_owner(&base, owner)).transpose()?;
        let (mut extracted, temporary) = (Vec::new(), self.temporary_path());
        for (input, source) in inputs.iter().zip(&copy.sources) {
            let unpacks =
                matches!(source, CopySource::Path { unpack: true, .. } | CopySource::Url { unpack: true, .. });
            for files in input.files.iter() {
                let directory = temporary.join(extracted.len().to_string());
                extracted.push(if unpacks {
                    let _turn = self.confinement().map(|_| self.shared.extraction.lock());
                    files.extract(&directory, &directory_at(&base, path)?, &self.cancel, &self.lists)?
                } else {
                    None
                });
            }
        }
        let mut layout = Layout::new(&base, owner, copy.chmod.as_ref(), self.shared.clock.now().as_second());
        let (to, mut archives) =
            (Destination { path, is_directory: copy.is_into_directory, replaces: false }, extracted.iter());
        for (input, source) in inputs.iter().zip(&copy.sources) {
            if let CopySource::Inline { name, content } = source {
                layout.add_inline(name, content.as_bytes(), to)?;
            }
            for (files, archive) in input.files.iter().zip(&mut archives) {
                layout.add(archive.as_ref().unwrap_or(files), Destination { replaces: archive.is_some(), ..to })?;
            }
        }
        let result = finish(&layout);
        if extracted.iter().any(Option::is_some) {
            self.remove_later(temporary);
        }
        result
    }
}

fn directory_at(root: &Tree, path: &Path) -> Result<Tree> {
    root.resolve(path)
        .and_then(|path| root.descend(&path))
        .map_err(Error::context(format!("cannot open {}", path.display())))
}
