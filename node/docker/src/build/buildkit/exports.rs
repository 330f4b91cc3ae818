//! Exporters: the destinations of a build's result.

use corten_build::{Built, Output, Request, Zstd};
use corten_image::ImageRef;

use crate::build::options::{self, Options};
use crate::build::progress::Reporter;
use crate::build::session::Session;
use crate::build::{Builds, backend};
use crate::error::{Error, Result};

const MAX_ZSTD_LEVEL: i32 = 22;

#[derive(Clone)]
pub(in crate::build) struct Exports {
    pub(in crate::build) output: Output,
    pub(in crate::build) tags: Vec<ImageRef>,
    pub(super) inline_cache: bool,
    zstd: Option<Zstd>,
    /// Exporters that write on the client, with their positions in its list.
    files: Vec<(usize, Files)>,
}

#[derive(Clone, Copy)]
enum Files {
    Directory,
    Tar,
}

impl Default for Exports {
    fn default() -> Self {
        Self { output: Output::None, tags: Vec::new(), inline_cache: false, zstd: None, files: Vec::new() }
    }
}

impl Exports {
    /// Parses exporters, each a type and its attributes.
    pub(in crate::build) fn parse(exporters: impl IntoIterator<Item = (String, Options)>) -> Result<Self> {
        let mut exports = Self::default();
        for (index, (kind, mut attributes)) in exporters.into_iter().enumerate() {
            match kind.as_str() {
                "moby" | "image" => {
                    exports.output = Output::Image;
                    exports.zstd = take_zstd(&mut attributes)?.or(exports.zstd);
                }
                "local" => exports.files.push((index, Files::Directory)),
                "tar" => exports.files.push((index, Files::Tar)),
                "cacheonly" => {}
                _ => return Err(Error::unsupported(format_args!("the exporter {kind}"))),
            }
            for (key, value) in &attributes {
                match (kind.as_str(), key.as_str(), value.as_str()) {
                    ("moby" | "image", "name", _) => {
                        exports.tags.extend(options::tags(value.split(',').filter(|name| !name.is_empty()))?);
                    }
                    // The client pushes the images of the exporter `moby` itself. Images are always loaded and
                    // unpacked.
                    ("moby", "push" | "load", _) | (_, "unpack", _) | (_, "store", "true") => {}
                    (_, "push" | "platform-split" | "rewrite-timestamp", "false") => {}
                    // With SOURCE_DATE_EPOCH the times of files are always rewritten.
                    ("moby" | "image", "rewrite-timestamp", "true") | ("local" | "tar", "dest", _) => {}
                    // These are the defaults.
                    ("moby" | "image", "compression", "gzip")
                    | ("moby" | "image", "oci-mediatypes", "true")
                    | ("moby" | "image", "force-compression", "false") => {}
                    _ => {
                        return Err(Error::unsupported(format_args!(
                            "the option {key}={value} of the exporter {kind}"
                        )));
                    }
                }
            }
        }
        Ok(exports)
    }

    /// Makes the builder store and tag the image, if that is an output.
    pub(in crate::build) fn apply(&self, request: Request) -> Request {
        let tags = if self.output == Output::Image { self.tags.clone() } else { Vec::new() };
        Request { output: self.output, tags, inline_cache: self.inline_cache, zstd: self.zstd, ..request }
    }

    /// Sends the result to the exporters on the client.
    pub(in crate::build) async fn send(
        &self,
        builds: &Builds,
        session: Option<&Session>,
        built: &Built,
        reporter: &Reporter,
    ) -> Result<()> {
        for &(index, files) in &self.files {
            let session = session.ok_or_else(|| Error::bad_request("exporting files requires a session"))?;
            match files {
                Files::Tar => reporter.step("exporting to client tarball", session.send_tar(index, built)).await?,
                Files::Directory => {
                    let sent = session.send_files(index, built, backend(builds).await?.workspaces.temporary()?);
                    reporter.step("exporting to client directory", sent).await?;
                }
            }
        }
        Ok(())
    }

    /// Returns the exporters' response. Clients take both digests for the image ID, as with Docker's classic store.
    pub(super) fn response(&self, built: &Built) -> Options {
        let mut response = Options::new();
        if self.output == Output::Image {
            response.insert("containerimage.digest".to_owned(), built.id.clone());
            response.insert("containerimage.config.digest".to_owned(), built.id.clone());
            let names: Vec<String> = self.tags.iter().map(ImageRef::to_string).collect();
            response.extend((!names.is_empty()).then(|| ("image.name".to_owned(), names.join(","))));
        }
        response
    }
}

/// Removes the attributes of zstd compression, if that is selected.
fn take_zstd(attributes: &mut Options) -> Result<Option<Zstd>> {
    if attributes.get("compression").is_none_or(|name| name != "zstd") {
        return Ok(None);
    }
    attributes.remove("compression");
    let level = attributes.remove("compression-level").map_or(Ok(0), |text| {
        let level = text.parse().ok().filter(|level| (0..=MAX_ZSTD_LEVEL).contains(level));
        level
            .ok_or_else(|| Error::bad_request(format!("invalid compression-level {text:?}: use 0 to {MAX_ZSTD_LEVEL}")))
    })?;
    let force = attributes.get("force-compression").is_some_and(|value| ["", "true"].contains(&value.as_str()));
    if force {
        attributes.remove("force-compression");
    }
    Ok(Some(Zstd { level, force }))
}
