//! `corten image push`, `tag` and `save`.

use std::fs::File;
use std::io::{BufWriter, IsTerminal, stdout};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use corten_image::{Archive, ImageRef, ImageStore, LayerState, NamedImage, PushOptions, Refusal};
use parking_lot::Mutex;

use super::progress::Reporter;
use super::{DataDir, for_each, load_registries, open_existing};

const BUFFER_BYTES: usize = 256 << 10;

pub(super) fn push(
    location: &DataDir,
    images: &[ImageRef],
    registry_file: Option<PathBuf>,
    quiet: bool,
) -> anyhow::Result<ExitCode> {
    let (store, configured) =
        (open_existing(&crate::machine::data_dir(location)?)?, load_registries(location, registry_file)?);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    Ok(for_each(images, |name| {
        let store = store.as_ref().with_context(|| format!("cannot push {name}: no such image"))?;
        let mut registries = configured.clone();
        if !registries.has_credentials(name)
            && let Some(login) = corten_cli::credentials::find(name.registry())?
        {
            let login = serde_json::from_value(login).context("invalid credentials in Docker's config.json")?;
            registries = registries.with_login(name.registry(), &login);
        }
        let reporter = (!quiet).then(|| Mutex::new(Reporter::start(&format!("Pushing {name}"))));
        let progress = |diff_id: &str, state: LayerState<'_>| {
            if let Some(reporter) = &reporter {
                reporter.lock().update_push(diff_id, state);
            }
        };
        match runtime.block_on(store.push(name, PushOptions { registries, progress: &progress })) {
            Ok(manifest) => say!("{name} {}", manifest.digest),
            Err(error) if matches!(error.refusal(), Some(Refusal::Unauthorized | Refusal::Forbidden)) => {
                bail!("{error}\nhint: a push takes its credentials from registries.yaml, or else from `docker login`")
            }
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }))
}

pub(super) fn tag(data_dir: &Path, image: &str, name: &ImageRef) -> anyhow::Result<()> {
    let store = open_existing(data_dir)?.with_context(|| no_such_image(image))?;
    let image = find(&store, image)?;
    store.tagger().add_tag(&image, name)?;
    say!("{name} {}", image.id);
    Ok(())
}

pub(super) fn save(data_dir: &Path, names: &[String], output: Option<&Path>) -> anyhow::Result<()> {
    let output = output.filter(|path| *path != Path::new("-"));
    ensure!(output.is_some() || !stdout().is_terminal(), "standard output is a terminal: redirect it, or use --output");
    let store = open_existing(data_dir)?.with_context(|| no_such_image(&names.join(", ")))?;
    let mut images = Vec::new();
    for name in names {
        let (mut image, tag) = (find(&store, name)?, name.parse::<ImageRef>().ok());
        image.tags.retain(|known| Some(known) == tag.as_ref());
        images.push(image);
    }
    let archive = store.archive(images)?;
    match output {
        None => write(&archive, stdout().as_fd().try_clone_to_owned()?.into()),
        Some(path) => write_file(&archive, path).with_context(|| format!("cannot save to {}", path.display())),
    }
}

/// Replaces a regular file only when the archive is complete.
fn write_file(archive: &Archive, path: &Path) -> anyhow::Result<()> {
    if path.symlink_metadata().is_ok_and(|metadata| !metadata.is_file()) {
        return write(archive, File::create(path)?);
    }
    let temporary = path.with_added_extension(format!("{}.tmp", std::process::id()));
    corten_base::replace_via(&temporary, path, |temporary| write(archive, File::create_new(temporary)?))
}

fn write(archive: &Archive, file: File) -> anyhow::Result<()> {
    Ok(archive.write(BufWriter::with_capacity(BUFFER_BYTES, file))?)
}

fn find(store: &ImageStore, name: &str) -> anyhow::Result<NamedImage> {
    store.catalog().named_image(name)?.with_context(|| no_such_image(name))
}

fn no_such_image(name: &str) -> String {
    format!("no such image: {name}; `corten image ls` lists the images")
}
