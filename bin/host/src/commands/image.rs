//! `corten image`: pull, push, import, save, tag, list and remove images. Works with or without a running cluster.

mod copies;
mod export;
mod progress;

use std::collections::BTreeMap;
use std::io::{IsTerminal, stdin};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use corten_cli::{DataDir, Output, control, format_size};
use corten_config::cluster::REGISTRIES;
use corten_config::options::file;
use corten_config::paths::images_dir;
use corten_config::{Settings, formats};
use corten_image::{ImageRef, ImageStore, ImageUsers, Progress, PullOptions, Registries, Removed};
use corten_image_service::queries;
use corten_roles::options::Engines;
use corten_roles::options::registries;
use parking_lot::Mutex;
use serde_json::json;

use crate::machine;
use copies::Copies;
use progress::Reporter;

#[derive(clap::Subcommand)]
pub(super) enum Image {
    /// Pull images from their registries
    Pull {
        /// Image names, such as nginx:1.27
        #[arg(required = true, value_name = "IMAGE")]
        images: Vec<ImageRef>,
        /// Registry mirrors, credentials and TLS settings [default: the cluster's]
        #[arg(long, value_name = "FILE")]
        private_registry: Option<PathBuf>,
        /// Do not show progress
        #[arg(short, long)]
        quiet: bool,
        #[command(flatten)]
        store: DataDir,
    },
    /// Push images to their registries
    Push {
        /// Image names, such as registry.example.com/app:1
        #[arg(required = true, value_name = "IMAGE")]
        images: Vec<ImageRef>,
        /// Registry credentials and TLS settings [default: the cluster's]
        #[arg(long, value_name = "FILE")]
        private_registry: Option<PathBuf>,
        /// Do not show progress
        #[arg(short, long)]
        quiet: bool,
        #[command(flatten)]
        store: DataDir,
    },
    /// Give an image another name
    Tag {
        /// Image name, ID or ID prefix
        #[arg(value_name = "IMAGE")]
        image: String,
        /// The new name
        name: ImageRef,
        #[command(flatten)]
        store: DataDir,
    },
    /// Write images to a tar archive for `corten image import` or `docker load`
    Save {
        /// Image names, IDs or ID prefixes
        #[arg(required = true, value_name = "IMAGE")]
        images: Vec<String>,
        /// File to write [default: standard output]
        #[arg(short, long, value_name = "FILE")]
        output: Option<PathBuf>,
        #[command(flatten)]
        store: DataDir,
    },
    /// Import images from an OCI layout or the output of `docker save`
    Import {
        /// A tar archive (plain, gzip or zstd), a directory, or - for standard input
        file: PathBuf,
        /// Name for the image, instead of the one in the archive
        #[arg(long, value_name = "IMAGE")]
        name: Option<ImageRef>,
        #[command(flatten)]
        store: DataDir,
    },
    /// List the images on this machine, and how many nodes have the built and imported ones
    Ls {
        /// Output format
        #[arg(short, long, value_enum, default_value_t)]
        output: Output,
        #[command(flatten)]
        store: DataDir,
    },
    /// Remove images that no container uses
    Rm {
        /// Also remove a built or imported image that a workload or its rollback history names
        #[arg(short, long)]
        force: bool,
        /// Image names, IDs or ID prefixes
        #[arg(required = true, value_name = "IMAGE")]
        images: Vec<String>,
        #[command(flatten)]
        store: DataDir,
    },
}

pub(super) fn run(command: Image) -> anyhow::Result<ExitCode> {
    let (Image::Pull { store, .. }
    | Image::Import { store, .. }
    | Image::Ls { store, .. }
    | Image::Rm { store, .. }
    | Image::Push { store, .. }
    | Image::Tag { store, .. }
    | Image::Save { store, .. }) = &command;
    let data_dir = &machine::data_dir(store)?;
    match command {
        Image::Pull { images, private_registry, quiet, store } => pull(&store, &images, private_registry, quiet),
        Image::Push { images, private_registry, quiet, store } => {
            export::push(&store, &images, private_registry, quiet)
        }
        Image::Tag { image, name, .. } => export::tag(data_dir, &image, &name).map(|()| ExitCode::SUCCESS),
        Image::Save { images, output, .. } => {
            export::save(data_dir, &images, output.as_deref()).map(|()| ExitCode::SUCCESS)
        }
        Image::Import { file, name, .. } => import(data_dir, &file, name.as_ref()).map(|()| ExitCode::SUCCESS),
        Image::Ls { output, .. } => {
            let store = open_existing(data_dir)?;
            let images = store.as_ref().map(|store| store.catalog().list()).transpose()?.unwrap_or_default();
            list(&images, &store.as_ref().map(|store| Copies::find(data_dir, store)).unwrap_or_default(), output)?;
            let store = store.as_ref().filter(|_| output == Output::Text);
            if let Some(bytes @ 1..) = store.map(corten_registry::stored_bytes).transpose()? {
                eprintln!(
                    "The cluster's registry has {} on this machine; see `corten registry ls`.",
                    format_size(bytes)
                );
            }
            Ok(ExitCode::SUCCESS)
        }
        Image::Rm { images, force, .. } => remove(data_dir, &images, force),
    }
}

fn pull(
    location: &DataDir,
    images: &[ImageRef],
    registry_file: Option<PathBuf>,
    quiet: bool,
) -> anyhow::Result<ExitCode> {
    let data_dir = &machine::data_dir(location)?;
    if let Some(notice) = Settings::load(data_dir)?.as_ref().and_then(external_runtime_notice) {
        bail!(notice);
    }
    let registries = load_registries(location, registry_file)?;
    let store = open(data_dir)?;
    // Shows failed mirrors.
    let warnings = tracing_subscriber::fmt().with_max_level(tracing::Level::WARN).with_writer(std::io::stderr);
    warnings.without_time().with_target(false).with_ansi(false).init();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    Ok(for_each(images, |name| {
        let reporter = (!quiet).then(|| Mutex::new(Reporter::start(&format!("Pulling {name}"))));
        let progress = |progress: Progress<'_>| {
            if let Some(reporter) = &reporter {
                reporter.lock().update(progress);
            }
        };
        let options = PullOptions { registries: registries.clone(), progress: &progress, ..PullOptions::default() };
        let image = runtime.block_on(store.pull(name, options))?;
        say!("{name} {}", image.id);
        Ok(())
    }))
}

/// Loads `registry_file`, or else the file of the cluster or of its configuration.
fn load_registries(location: &DataDir, registry_file: Option<PathBuf>) -> anyhow::Result<Registries> {
    let file = match (registry_file, Settings::load(&machine::data_dir(location)?)?) {
        (Some(file), _) => Some(file),
        (None, Some(settings)) if settings.sources.given().0.contains_key(REGISTRIES) => {
            return registries::load_saved(&settings);
        }
        (None, settings) => match (file::load(location.config.as_deref())?.path(REGISTRIES), settings) {
            (None, Some(settings)) => return registries::load_saved(&settings),
            (file, _) => file,
        },
    };
    Ok(registries::load_file(file.as_deref())?)
}

fn import(data_dir: &Path, file: &Path, name: Option<&ImageRef>) -> anyhow::Result<()> {
    if let Some(notice) = Settings::load(data_dir).ok().flatten().as_ref().and_then(external_runtime_notice) {
        eprintln!("warning: {notice}");
    }
    let imported = if file == Path::new("-") {
        ensure!(
            !stdin().is_terminal(),
            "standard input is a terminal: pipe an archive into this command, or name a file"
        );
        open(data_dir)?.import_stream(stdin().lock(), "standard input", name).context("cannot import")?
    } else {
        open(data_dir)?.import(file, name).with_context(|| format!("cannot import {}", file.display()))?
    };
    for (name, image) in imported {
        say!("{name} {}", image.id);
    }
    Ok(())
}

fn remove(data_dir: &Path, images: &[String], force: bool) -> anyhow::Result<ExitCode> {
    let store = open_existing(data_dir)?;
    let users = store.as_ref().filter(|_| !force).map(|store| workloads(data_dir, store)).transpose();
    let users = users.inspect_err(|error| eprintln!("warning: cannot check which images workloads need: {error:#}"));
    let copies =
        store.as_ref().filter(|_| users.is_ok()).map(|store| Copies::find(data_dir, store)).unwrap_or_default();
    let users = users.ok().flatten().unwrap_or_default();
    Ok(for_each(images, |name| {
        let store = store.as_ref().with_context(|| format!("cannot remove {name}: no such image"))?;
        match store
            .remover()
            .remove_named(name, &users, || used_images(data_dir).map_err(|error| format!("{error:#}")))?
        {
            Removed::Tag(tag) => say!("Untagged {tag}"),
            Removed::Image(id) => {
                say!("Removed {id}");
                if copies.is_last(&id) {
                    eprintln!("warning: that was the last copy of {name} on a Ready node");
                }
            }
        }
        Ok(())
    }))
}

/// Returns the objects that name the built and imported images.
fn workloads(data_dir: &Path, store: &ImageStore) -> anyhow::Result<ImageUsers> {
    let Some(settings) = Settings::load(data_dir)? else { return Ok(ImageUsers::new()) };
    ensure!(crate::instance::find(&settings.paths.run_dir)?.is_some(), "the cluster is not running");
    let images: Vec<_> = store.catalog().image_keys()?.into_values().filter(|image| image.is_local).collect();
    control::query(&settings.paths.run_dir, async |it| Ok(queries::users(&it.client, &images).await?))
}

fn used_images(data_dir: &Path) -> anyhow::Result<BTreeMap<String, String>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut used = BTreeMap::new();
    for engine in
        Settings::load(data_dir)?.iter().flat_map(|settings| [settings.paths.engine(), settings.paths.cri_engine()])
    {
        used.extend(runtime.block_on(corten_runtime::used_images(&engine))?);
    }
    Ok(used)
}

/// Applies `action` to all images, even if it fails for some.
fn for_each<T>(images: &[T], action: impl Fn(&T) -> anyhow::Result<()>) -> ExitCode {
    let mut code = ExitCode::SUCCESS;
    for error in images.iter().filter_map(|image| action(image).err()) {
        eprintln!("error: {error:#}");
        code = ExitCode::FAILURE;
    }
    code
}

fn external_runtime_notice(settings: &Settings) -> Option<String> {
    let socket = settings.paths.external_runtime.as_ref()?.image_socket.display();
    Some(format!(
        "this cluster takes its images from the runtime at {socket}, not from corten's store: use crictl or ctr"
    ))
}

fn open(data_dir: &Path) -> anyhow::Result<ImageStore> {
    formats::check(data_dir)?;
    ImageStore::open(images_dir(data_dir)).context("cannot open the image store")
}

/// Opens the store without creating it.
fn open_existing(data_dir: &Path) -> anyhow::Result<Option<ImageStore>> {
    let path = images_dir(data_dir);
    let exists = path.try_exists().with_context(|| format!("cannot open the image store {}", path.display()))?;
    exists.then(|| open(data_dir)).transpose()
}

fn list(images: &[corten_image::Image], copies: &Copies, output: Output) -> anyhow::Result<()> {
    if output == Output::Json {
        let entry = |image: &corten_image::Image| {
            let mut entry = json!({"id": image.id, "tags": image.tags, "digests": image.digests, "size": image.size});
            if let Some(nodes) = copies.nodes(&image.id) {
                entry["nodes"] = json!(nodes);
            }
            entry
        };
        let list: Vec<_> = images.iter().map(entry).collect();
        say!("{}", serde_json::to_string_pretty(&list)?);
        return Ok(());
    }
    let rows = images.iter().flat_map(|image| names(image).into_iter().map(move |name| (name, image)));
    let rows: Vec<_> = rows.collect();
    let width = rows.iter().map(|(name, _)| name.len()).max().unwrap_or(0).max(5);
    let column = |text: &str| if copies.is_empty() { String::new() } else { format!("  {text:>6}") };
    say!("{:width$}  {:19}  {:>10}{}", "IMAGE", "ID", "SIZE", column("COPIES"));
    for (name, image) in rows {
        let id: String = image.id.chars().take(19).collect();
        let count = column(&copies.nodes(&image.id).map_or_else(|| "-".to_owned(), |nodes| nodes.len().to_string()));
        say!("{name:width$}  {id:19}  {:>10}{count}", format_size(image.size));
    }
    Ok(())
}

/// Returns the names to list. An image whose tags were reassigned is shown as `<none>`, as in `crictl images`.
fn names(image: &corten_image::Image) -> Vec<String> {
    if !image.tags.is_empty() {
        return image.tags.clone();
    }
    let repository =
        image.digests.first().and_then(|name| name.split_once('@')).map_or("<none>", |(repository, _)| repository);
    vec![format!("{repository}:<none>")]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn images_without_a_tag_are_listed() {
        let digests = vec!["docker.io/library/web@sha256:12".to_owned()];
        let mut image = corten_image::Image { digests, ..corten_image::Image::default() };
        assert_eq!(names(&image), ["docker.io/library/web:<none>"]);
        image.tags = ["localhost/web:1", "localhost/web:2"].map(str::to_owned).to_vec();
        assert_eq!(names(&image), image.tags);
        assert_eq!(names(&corten_image::Image::default()), ["<none>:<none>"]);
    }
}
