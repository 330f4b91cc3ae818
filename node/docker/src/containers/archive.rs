//! The endpoints of `docker cp`, `docker export` and `docker diff`.

use std::ffi::{OsStr, OsString};
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base64::Engine;
use corten_base::{Timestamp, blocking, try_blocking};
use corten_image::Tree;
use http::{HeaderValue, Method, StatusCode};
use rustix::fs::FileType;
use serde_json::{Value, json};

use super::container::Container;
use super::tar::{ExtractOptions, extract_tar, write_tar};
use super::{Containers, requested_name, rootfs};
use crate::build::go_mode;
use crate::error::{Error, Result};
use crate::http::{Request, Response, response};

/// A container's mounted file system.
struct View {
    root: OwnedFd,
    tree: Tree,
    /// Keeps the container from starting or being removed. Dropped last.
    _guard: Box<dyn Send>,
}

/// A file in a [`View`].
struct Located {
    parent: Tree,
    name: OsString,
    /// The JSON of the header `X-Docker-Container-Path-Stat`.
    stat: Value,
}

async fn open(containers: &Arc<Containers>, container: &Container) -> Result<View> {
    let operation = container.lock().await?;
    let (record, files) = (container.snapshot(), Arc::clone(&container.files));
    drop(operation);
    let shared = record.state.status.pid().is_some();
    let guard: Box<dyn Send> =
        if shared { Box::new(files.read_owned().await) } else { Box::new(files.write_owned().await) };
    let (containers, record, dir) = (Arc::clone(containers), container.snapshot(), container.dir.clone());
    if record.state.status == super::record::Status::Removing || (shared && record.state.status.pid().is_none()) {
        return Err(Error::conflict(format!("container {} has just stopped or been removed; try again", record.id)));
    }
    try_blocking(move || {
        let root = rootfs::mount(&containers, &record, &dir)?;
        let tree = rootfs::tree_of(&root).map_err(Error::io("open the container's file system"))?;
        Ok(View { root, tree, _guard: guard })
    })
    .await
}

fn requested_path(request: &Request) -> Result<String> {
    request.param("path").map(str::to_owned).ok_or_else(|| Error::bad_request("bad parameter: path cannot be empty"))
}

fn path_error(path: &str, request: &Request) -> impl FnOnce(io::Error) -> Error + use<> {
    let (path, name) = (path.to_owned(), requested_name(request));
    move |error| match error.kind() {
        io::ErrorKind::NotFound => Error::not_found(format!("Could not find the file {path} in container {name}")),
        io::ErrorKind::ReadOnlyFilesystem if error.get_ref().is_none() => {
            Error::bad_request("container rootfs is marked read-only")
        }
        io::ErrorKind::ReadOnlyFilesystem => Error::bad_request(format!("mounted volume is marked read-only: {error}")),
        io::ErrorKind::NotADirectory => Error::bad_request(format!("{path}: not a directory")),
        io::ErrorKind::InvalidInput | io::ErrorKind::UnexpectedEof => Error::bad_request(format!("{path}: {error}")),
        _ => Error::internal(format!("{path}: {error}")),
    }
}

/// Finds a file. A final symlink is followed only if the path ends in `/` or `/.`.
fn locate(tree: &Tree, text: &str) -> io::Result<Located> {
    let path = corten_runtime::normalize(text);
    let wants_directory = text.ends_with('/') || text.ends_with("/.");
    let target = tree.resolve(&path)?;
    let resolved = match path.parent().zip(path.file_name()) {
        Some((parent, name)) if !wants_directory => tree.resolve(parent)?.join(name),
        _ => target.clone(),
    };
    let parent = tree.descend(resolved.parent().unwrap_or(Path::new("")))?;
    let name = resolved.file_name().unwrap_or(OsStr::new(".")).to_owned();
    let stat = parent.stat(&name)?.ok_or(io::ErrorKind::NotFound)?;
    let kind = FileType::from_raw_mode(stat.st_mode);
    if wants_directory && !kind.is_dir() {
        return Err(io::Error::new(io::ErrorKind::NotADirectory, "not a directory"));
    }
    let stat = json!({
        "name": if text.ends_with("/.") { ".".into() } else { path.file_name().unwrap_or(OsStr::new("/")).to_string_lossy() },
        "size": stat.st_size,
        "mode": go_mode(stat.st_mode),
        "mtime": Timestamp::new(stat.st_mtime, stat.st_mtime_nsec.try_into().unwrap_or(0)).unwrap_or_default(),
        "linkTarget": if kind.is_symlink() { Path::new("/").join(target).display().to_string() } else { String::new() },
    });
    Ok(Located { parent, name, stat })
}

/// Streams a tar that `write` produces on a blocking thread.
fn stream_tar(write: impl FnOnce(&mut dyn Write) -> io::Result<()> + Send + 'static) -> Response {
    let (response, body) = response::stream(response::TAR);
    let mut writer = body.writer();
    tokio::spawn(async move {
        if let Err(error) = try_blocking(move || write(&mut writer)).await {
            body.abort(error).await;
        }
    });
    response
}

pub(super) async fn get(containers: &Arc<Containers>, container: Arc<Container>, request: Request) -> Result<Response> {
    let (path, view) = (requested_path(&request)?, open(containers, &container).await?);
    let (failed, is_head) = (path_error(&path, &request), request.method == Method::HEAD);
    // The view is dropped on a blocking thread, because unmounting may sync the file system.
    let found = blocking(move || {
        locate(&view.tree, &path).map(|located| (located.stat.clone(), (!is_head).then_some((located, view))))
    });
    let (stat, content) = found.await?.map_err(failed)?;
    let mut response = match content {
        None => response::empty(StatusCode::OK),
        Some((located, view)) => {
            container.emit(&containers.events, "archive-path", &[]);
            let name = stat["name"].as_str().unwrap_or_default();
            let name = PathBuf::from(if name == "/" { "." } else { name });
            stream_tar(move |output| {
                let written = write_tar(&located.parent, &located.name, &name, output);
                drop((located, view));
                written
            })
        }
    };
    let header = HeaderValue::try_from(base64::engine::general_purpose::STANDARD.encode(stat.to_string()));
    response
        .headers_mut()
        .extend(header.map(|value| (http::HeaderName::from_static("x-docker-container-path-stat"), value)));
    Ok(response)
}

pub(super) async fn put(containers: &Arc<Containers>, container: Arc<Container>, request: Request) -> Result<Response> {
    let (path, record) = (requested_path(&request)?, container.snapshot());
    let (keep_types, as_user) = (request.flag("noOverwriteDirNonDir"), request.flag("copyUIDGID"));
    let (view, failed, input) =
        (open(containers, &container).await?, path_error(&path, &request), request.into_reader());
    try_blocking(move || {
        let view = view;
        let user = Some(record.config.user.as_str()).filter(|user| as_user && !user.is_empty());
        let options =
            ExtractOptions { owner: user.map(|user| rootfs::owner(&view.tree, user)).transpose()?, keep_types };
        let extract = || {
            let directory = Path::new("/").join(view.tree.resolve(Path::new(&path))?);
            if record.host_config.readonly_rootfs
                && !record.mounts.iter().any(|mount| directory.starts_with(&mount.destination))
            {
                return Err(io::ErrorKind::ReadOnlyFilesystem.into());
            }
            extract_tar(&view.root, &directory, input, options)
        };
        extract().map_err(failed)
    })
    .await?;
    container.emit(&containers.events, "extract-to-dir", &[]);
    Ok(response::empty(StatusCode::OK))
}

pub(super) async fn export(containers: &Arc<Containers>, container: Arc<Container>) -> Result<Response> {
    let (guard, lower) = (Arc::clone(&container.files).read_owned().await, lower_dirs(containers, &container).await?);
    let tree = rootfs::open_tree(&container.dir, &lower).map_err(Error::io("open the container's layers"))?;
    container.emit(&containers.events, "export", &[]);
    Ok(stream_tar(move |output| {
        let _guard = guard;
        write_tar(&tree, OsStr::new("."), Path::new(""), output)
    }))
}

pub(super) async fn changes(containers: &Arc<Containers>, container: Arc<Container>) -> Result<Response> {
    let (lower, upper) = (lower_dirs(containers, &container).await?, rootfs::upper_dir(&container.dir));
    let changes = blocking(move || corten_image::list_changes(&upper, &lower, &[])).await??;
    let changes =
        changes.iter().map(|change| json!({"Path": change.path.to_string_lossy(), "Kind": change.kind as u8}));
    Ok(response::json(&Some(changes.collect::<Value>()).filter(|list| *list != json!([])).unwrap_or_default()))
}

async fn lower_dirs(containers: &Arc<Containers>, container: &Container) -> Result<Vec<PathBuf>> {
    let (containers, record, dir) = (Arc::clone(containers), container.snapshot(), container.dir.clone());
    try_blocking(move || rootfs::lower_dirs(&containers, &record, &dir)).await
}
