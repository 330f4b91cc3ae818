//! Remote builds: the client's side of the connection to a server.

mod select;
mod upload;

use std::io::ErrorKind;
use std::pin::pin;

use anyhow::{Context, Result, anyhow, ensure};
use corten_admin_api::routes::BUILDS;
use corten_build_api::link::{self, MAX_FRAME_BYTES, Receiver};
use corten_build_api::{CHUNK_BYTES, Image, Input, Message, PROTOCOL};
use corten_client::Connection;
use futures::{Stream, StreamExt};
use http::Method;
use hyper_util::rt::TokioIo;
use tokio::task::JoinSet;

use super::{Options, Reporter, Source, directory, read_file, request};
use crate::format_size;

/// The variables that set the limits of the build's pod, by resource.
const LIMITS: [(&str, &str); 2] = [("cpu", "CORTEN_BUILD_CPUS"), ("memory", "CORTEN_BUILD_MEMORY")];

/// Builds an image in a pod of `namespace`, and pushes it to the cluster's registry. Dropping the future cancels it.
pub async fn build(connection: &Connection, namespace: &str, options: &Options) -> Result<Image> {
    run(connection, namespace, options, None).await
}

/// Like [`build`], but pushes nothing, and `FROM` means the image that a pod would run. The result has no names.
pub async fn inspect(connection: &Connection, namespace: &str, options: &Options) -> Result<Image> {
    run(connection, namespace, options, Some("true")).await
}

async fn run(connection: &Connection, namespace: &str, options: &Options, inspect: Option<&str>) -> Result<Image> {
    let context = directory(&options.context)?;
    let mut source = Source::read(options)?;
    if source.ignore.is_none() {
        // The builder would ask for it, which takes a round trip.
        let path = options.context.join(".dockerignore");
        source.ignore = Some(if path.exists() { read_file(&path)? } else { Vec::new() });
    }
    if cfg!(windows) {
        source.ignore = source.ignore.as_deref().map(from_windows_patterns);
    }
    let mut start = request(options, &context, &source)?;
    let directories = std::mem::take(&mut start.directories);
    let start = serde_json::to_vec(&start)?;
    ensure!(start.len() < MAX_FRAME_BYTES - 2 * CHUNK_BYTES, "the Dockerfile and the secrets exceed 5 MiB together");

    let (server, receiver) = link::open(TokioIo::new(open(connection, namespace, options, inspect).await?));
    server.send(Input::Start, &start).await?;
    let mut messages = pin!(messages(receiver));
    let mut reporter = Reporter::new(options.progress);
    let mut uploads = JoinSet::new();
    loop {
        let (message, data) = tokio::select! {
            Some(frame) = messages.next() => frame?,
            Some(result) = uploads.join_next() => {
                report_upload(&mut reporter, result?)?;
                continue;
            }
            () = reporter.redraw() => continue,
        };
        if matches!(message, Message::Pushed(_)) {
            while let Some(result) = uploads.join_next().await {
                report_upload(&mut reporter, result?)?;
            }
        }
        reporter.show(&message, &source)?;
        match message {
            Message::Pushed(image) => return Ok(image),
            Message::Login { registry, .. } => {
                server.send(Input::Login, reporter.login(registry).await?.to_string().as_bytes()).await?;
            }
            Message::Context(files) => {
                let root = directories.get(&files.name).with_context(|| format!("no context named {}", files.name))?;
                let root = root.clone();
                let server = server.clone();
                uploads.spawn_blocking(move || upload::send(&root, &select::entries(&root, &files)?, &data, &server));
            }
            _ => {}
        }
    }
}

/// Returns the image that was last built under a name in a namespace. `None` also if the user may not read it, or the
/// server's release has no remote builds.
pub async fn find(connection: &Connection, namespace: &str, name: &str) -> Result<Option<Image>> {
    let query = [("namespace", Some(namespace)), ("tag", Some(name))];
    match connection.json(Method::GET, BUILDS.path(), &query).await {
        Err(error) if matches!(error.code(), Some(403 | 404)) => Ok(None),
        image => Ok(image?),
    }
}

/// Converts an ignore file for the builder. For Docker on Windows, a backslash is a separator, and escapes nothing.
fn from_windows_patterns(content: &[u8]) -> Vec<u8> {
    encoding_rs::UTF_8.decode(content).0.replace('\\', "/").into_bytes()
}

async fn open(
    connection: &Connection,
    namespace: &str,
    options: &Options,
    inspect: Option<&str>,
) -> Result<hyper::upgrade::Upgraded> {
    ensure!(connection.server.is_some(), "this node has no builder: use --kubeconfig to build on another");
    let limits = LIMITS.map(|(resource, variable)| (resource, std::env::var_os(variable).unwrap_or_default()));
    let mut query =
        vec![("namespace", Some(namespace)), ("platform", options.platform.as_deref()), ("inspect", inspect)];
    query.extend(limits.iter().map(|(resource, value)| (*resource, value.to_str().filter(|text| !text.is_empty()))));
    query.extend(options.tags.iter().map(|tag| ("tag", Some(tag.as_str()))));
    Ok(connection.upgrade(BUILDS.path(), &query, PROTOCOL).await?)
}

/// Returns the server's messages as a stream, which keeps its position when a wait for it is cancelled.
fn messages(receiver: Receiver<Message>) -> impl Stream<Item = Result<(Message, Vec<u8>)>> {
    futures::stream::unfold(receiver, async |mut receiver| {
        let hint = "hint: run the command again; it continues with the uploaded files and the finished steps";
        let frame = receiver.next(MAX_FRAME_BYTES).await;
        Some((frame.map_err(|error| anyhow!("lost the connection to the cluster: {error}\n{hint}")), receiver))
    })
}

fn report_upload(reporter: &mut Reporter, result: Result<upload::Summary>) -> Result<()> {
    match result {
        Ok(upload::Summary { files, changed, bytes }) => {
            reporter.note(format!("[internal] uploaded {changed} of {files} files, {}", format_size(bytes)));
            Ok(())
        }
        // The server's last message has the cause.
        Err(error) if error.downcast_ref().map(std::io::Error::kind) == Some(ErrorKind::BrokenPipe) => Ok(()),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use corten_build_api::Patterns;

    #[test]
    fn backslashes_in_windows_patterns_are_separators() {
        // In UTF-16, one byte of the last character is that of a backslash.
        let text = "\u{feff}.\\config\\*.env\r\n**\\obj\\\r\n!config\\小\r\n";
        for content in [text.into(), text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>()] {
            let converted = String::from_utf8(super::from_windows_patterns(&content)).unwrap();
            assert_eq!(Patterns::parse(&converted).unwrap().lines(), ["config/*.env", "**/obj", "!config/小"]);
        }
    }
}
