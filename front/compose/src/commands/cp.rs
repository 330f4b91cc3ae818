//! `cp`: copies files as a tar stream, with the image's `tar` and `test`. Paths mean what they do to `docker cp`.

use std::fs;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use clap::Args;
use corten_platform::{duplicate, file_mode};
use tokio::io::{AsyncRead, AsyncWrite};

use super::{exec, stdio};
use crate::cluster::Cluster;
use crate::object::Object;
use crate::paths::{is_path, with_slashes};

/// Stands for a tar archive on standard input or output.
const STREAM: &str = "-";

#[derive(Args)]
pub(super) struct Arguments {
    /// Keep the owners of files that are copied from a container
    #[arg(short, long)]
    archive: bool,
    /// Replica to use, counted from 1 in the order of `ps` [default: copy to all, and from the first]
    #[arg(long, value_name = "N")]
    index: Option<usize>,
    /// SERVICE:PATH, a local path, or - for a tar archive on standard input; DIR/. stands for the content of DIR
    source: String,
    /// SERVICE:PATH, a local path, or - for a tar archive on standard output
    destination: String,
}

pub(super) async fn run(arguments: &Arguments, cluster: &Cluster) -> anyhow::Result<()> {
    match (split(&arguments.source), split(&arguments.destination)) {
        (Some((service, source)), None) => {
            let pod = exec::replicas(cluster, service, arguments.index).await?.swap_remove(0);
            download(&Container::open(cluster, &pod).await?, &source, &arguments.destination, arguments.archive).await
        }
        (None, Some((service, destination))) => {
            let pods = exec::replicas(cluster, service, arguments.index).await?;
            ensure!(
                arguments.source != STREAM || pods.len() == 1,
                "{service} has several replicas: choose one with --index"
            );
            for pod in &pods {
                upload(&Container::open(cluster, pod).await?, &arguments.source, &destination).await?;
            }
            Ok(())
        }
        _ => bail!("exactly one of the two paths must be SERVICE:PATH; write a local path with a colon as ./PATH"),
    }
}

/// Splits `SERVICE:PATH`. The path starts at the container's root.
fn split(argument: &str) -> Option<(&str, String)> {
    let (service, path) = argument.split_once(':').filter(|_| !is_path(argument))?;
    Some((service, format!("/{}", path.trim_start_matches('/'))))
}

/// Returns the path of the copy. `found` is what the destination is, if it exists: a directory or not.
fn target(source: &str, is_directory: bool, destination: &str, found: Option<bool>) -> anyhow::Result<PathBuf> {
    let base = Path::new(source).file_name().filter(|_| !with_slashes(source).ends_with("/."));
    match found {
        Some(true) => Ok(base.map_or_else(|| destination.into(), |base| Path::new(destination).join(base))),
        Some(false) if is_directory => bail!("cannot copy the directory {source} to the file {destination}"),
        None if !is_directory && with_slashes(destination).ends_with('/') => bail!("no such directory: {destination}"),
        _ => Ok(destination.into()),
    }
}

async fn upload(container: &Container<'_>, source: &str, destination: &str) -> anyhow::Result<()> {
    let found = container.kind(destination).await?;
    if source == STREAM {
        ensure!(found == Some(true), "no such directory: {destination}");
        return container.tar(&["-xf", "-", "-C", destination], duplicate(io::stdin())?, tokio::io::sink()).await;
    }
    let is_directory = fs::symlink_metadata(source).with_context(|| format!("cannot read {source}"))?.is_dir();
    let target = target(source, is_directory, destination, found)?;
    // An existing directory may be a symbolic link or a mount point, which `tar` would try to replace.
    let (directory, entry) = match target.parent().zip(target.file_name()) {
        Some((parent, base)) if found != Some(true) || target != Path::new(destination) => (parent, base.into()),
        _ => (&*target, PathBuf::from(".")),
    };
    let (reader, writer) = io::pipe()?;
    let local = source.to_owned();
    let packer = tokio::task::spawn_blocking(move || pack(writer, &local, &entry, file_mode));
    let input = duplicate(&reader)?;
    drop(reader);
    let result = container.tar(&["-xf", "-", "-C", &directory.to_string_lossy()], input, tokio::io::sink()).await;
    match packer.await? {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error).context(format!("cannot read {source}")),
        _ => result,
    }
}

fn pack(writer: impl Write, source: &str, entry: &Path, mode: fn(&fs::Metadata) -> u32) -> io::Result<()> {
    let mut archive = tar::Builder::new(io::BufWriter::new(writer));
    let mut pending = vec![(PathBuf::from(source), entry.to_owned())];
    while let Some((path, entry)) = pending.pop() {
        let metadata = fs::symlink_metadata(&path)?;
        let mut header = tar::Header::new_gnu();
        header.set_metadata(&metadata);
        header.set_mode(mode(&metadata));
        if metadata.is_file() {
            archive.append_data(&mut header, &entry, fs::File::open(&path)?.take(metadata.len()))?;
        } else if metadata.is_dir() {
            archive.append_data(&mut header, &entry, io::empty())?;
            for child in fs::read_dir(&path)? {
                let child = child?;
                pending.push((child.path(), entry.join(child.file_name())));
            }
        } else if metadata.is_symlink() {
            archive.append_link(&mut header, &entry, with_slashes(fs::read_link(&path)?))?;
        } else {
            match header.entry_type() {
                tar::EntryType::Fifo => {}
                #[cfg(target_os = "linux")]
                tar::EntryType::Char | tar::EntryType::Block => {
                    let device = std::os::unix::fs::MetadataExt::rdev(&metadata);
                    header.set_device_major(rustix::fs::major(device))?;
                    header.set_device_minor(rustix::fs::minor(device))?;
                }
                _ => return Err(io::Error::other(format!("{} is a socket or a device", path.display()))),
            }
            archive.append_data(&mut header, &entry, io::empty())?;
        }
    }
    archive.into_inner()?.flush()
}

async fn download(container: &Container<'_>, source: &str, destination: &str, keep_owners: bool) -> anyhow::Result<()> {
    let is_link = container.test("-L", source).await?;
    let found = if is_link { Some(false) } else { container.kind(source).await? };
    let is_directory = found.with_context(|| format!("{} has no file {source}", container.pod))?;
    let path = Path::new(source);
    let (directory, entry) = match path.parent().zip(path.file_name()) {
        Some(parts) if !is_directory || (destination == STREAM && !source.ends_with("/.")) => parts,
        _ => (path, ".".as_ref()),
    };
    let words = ["-cf", "-", "-C", &directory.to_string_lossy(), "--", &entry.to_string_lossy()];
    if destination == STREAM {
        return container.tar(&words, tokio::io::empty(), duplicate(io::stdout())?).await;
    }
    let target = target(source, is_directory, destination, fs::metadata(destination).ok().map(|found| found.is_dir()))?;
    let parent = target.parent().filter(|parent| !parent.as_os_str().is_empty());
    ensure!(parent.is_none_or(Path::is_dir), "no such directory: {}", parent.unwrap_or(&target).display());
    let (reader, writer) = io::pipe()?;
    let unpacker = tokio::task::spawn_blocking(move || unpack(reader, &target, is_directory, keep_owners));
    let output = duplicate(&writer)?;
    drop(writer);
    let result = container.tar(&words, tokio::io::empty(), output).await;
    match unpacker.await? {
        // A local failure closes the pipe, and a remote one cuts the archive short.
        Err(error) if result.as_ref().err().is_none_or(|remote| remote.is::<io::Error>()) => {
            Err(error).context(format!("cannot write {destination}"))
        }
        _ => result,
    }
}

/// Writes nothing outside `target`, whatever the archive has.
fn unpack(reader: impl Read, target: &Path, is_directory: bool, keep_owners: bool) -> io::Result<()> {
    let mut archive = tar::Archive::new(io::BufReader::new(reader));
    archive.set_preserve_ownerships(keep_owners);
    if is_directory {
        // On Windows, symbolic links need a privilege or Developer Mode.
        unpack_directory(&mut archive, target, cfg!(windows))?;
    } else {
        let mut entry = archive.entries()?.next().ok_or(io::ErrorKind::UnexpectedEof)??;
        if !matches!(entry.header().entry_type(), tar::EntryType::Regular | tar::EntryType::Symlink) {
            return Err(io::Error::other("the source is neither a file, a directory nor a symbolic link"));
        }
        entry.unpack(target)?;
    }
    // The archive is padded.
    io::copy(&mut archive.into_inner(), &mut io::sink()).map(drop)
}

fn unpack_directory(archive: &mut tar::Archive<impl Read>, target: &Path, may_skip_links: bool) -> io::Result<()> {
    fs::create_dir_all(target)?;
    // On Windows, this form allows long paths.
    let target = fs::canonicalize(target)?;
    let mut directories = Vec::new();
    for entry in archive.entries()? {
        let mut entry = entry?;
        let kind = entry.header().entry_type();
        if kind.is_dir() {
            directories.push(entry);
        } else if let Err(error) = entry.unpack_in(&target) {
            if !(may_skip_links && kind.is_symlink()) {
                return Err(error);
            }
            let cause = anyhow::Error::from(error).root_cause().to_string();
            eprintln!("warning: skipped a symbolic link: {}", cause.replace(char::is_control, "?"));
        }
    }
    // A directory gets its mode after its content, because it may be read-only.
    directories.sort_by(|a, b| b.path_bytes().cmp(&a.path_bytes()));
    directories.iter_mut().try_for_each(|directory| directory.unpack_in(&target).map(drop))
}

struct Container<'a> {
    cluster: &'a Cluster,
    pod: &'a str,
    user: Option<&'static str>,
}

impl<'a> Container<'a> {
    /// Works as root, as Docker does, if the pod allows it.
    async fn open(cluster: &'a Cluster, pod: &'a Object) -> anyhow::Result<Self> {
        let own = Self { cluster, pod: pod.name(), user: None };
        own.test("-d", "/").await.context("`cp` needs `test` and `tar` in the image")?;
        if exec::runs_as(pod, "0") {
            return Ok(own);
        }
        let root = Self { user: Some("0"), ..own };
        match root.test("-d", "/").await {
            Ok(_) => Ok(root),
            Err(error) => {
                eprintln!("warning: copying as the container's user instead of root: {}", error.root_cause());
                Ok(own)
            }
        }
    }

    /// Returns whether a path is a directory, if it exists.
    async fn kind(&self, path: &str) -> anyhow::Result<Option<bool>> {
        Ok(if self.test("-d", path).await? { Some(true) } else { self.test("-e", path).await?.then_some(false) })
    }

    async fn test(&self, condition: &str, path: &str) -> anyhow::Result<bool> {
        Ok(self.run("test", &[condition, path], tokio::io::empty(), tokio::io::sink()).await? == 0)
    }

    async fn tar(
        &self,
        words: &[&str],
        input: impl AsyncRead + Unpin + Send + 'static,
        output: impl AsyncWrite + Unpin,
    ) -> anyhow::Result<()> {
        let code = self.run("tar", words, input, output).await?;
        ensure!(code == 0, "the copy is incomplete: `tar` in {} exited with code {code}", self.pod);
        Ok(())
    }

    async fn run(
        &self,
        program: &str,
        words: &[&str],
        input: impl AsyncRead + Unpin + Send + 'static,
        output: impl AsyncWrite + Unpin,
    ) -> anyhow::Result<u8> {
        let command: Vec<String> = [program].iter().chain(words).map(|word| (*word).to_owned()).collect();
        let process = self.cluster.exec(self.pod, &command, self.user, false).await?;
        stdio::copy(process, input, output, duplicate(io::stderr())?).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uploads_have_the_mode_of_the_platform() -> io::Result<()> {
        let source = tempfile::tempdir()?;
        fs::write(source.path().join("run.sh"), "true")?;
        let mut bytes = Vec::new();
        pack(&mut bytes, &source.path().to_string_lossy(), Path::new("app"), |_| 0o755)?;
        let mut found = Vec::new();
        for entry in tar::Archive::new(&bytes[..]).entries()? {
            let entry = entry?;
            found.push(format!("{} {:o} {}", entry.path()?.display(), entry.header().mode()?, entry.size()));
        }
        assert_eq!(found, ["app 755 0", "app/run.sh 755 4"]);
        Ok(())
    }

    #[test]
    fn a_download_can_continue_after_a_link_that_cannot_be_created() -> io::Result<()> {
        let mut archive = tar::Builder::new(Vec::new());
        let mut header = tar::Header::new_gnu();
        header.set_size(0);
        let mut link = header.clone();
        link.set_entry_type(tar::EntryType::Symlink);
        archive.append_link(&mut link, "link", "file")?;
        archive.append_data(&mut header, "file", io::empty())?;
        let bytes = archive.into_inner()?;
        for (obstacle, may_skip_links, succeeds) in
            [("link", true, true), ("link", false, false), ("file", true, false)]
        {
            let target = tempfile::tempdir()?;
            fs::create_dir(target.path().join(obstacle))?;
            let result = unpack_directory(&mut tar::Archive::new(&bytes[..]), target.path(), may_skip_links);
            assert_eq!([result.is_ok(), target.path().join("file").is_file()], [succeeds; 2]);
        }
        Ok(())
    }
}
