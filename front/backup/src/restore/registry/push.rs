//! Pushes saved images. The registry verifies the digests, and replicates the content.

use std::time::Duration;

use anyhow::{Context, bail};
use bytes::Bytes;
use http::header::{CONTENT_TYPE, LOCATION};
use http::{Request, Response, StatusCode, request};
use rustic_core::repofile::Node;
use serde_json::Value;

use super::saved::SavedManifest;
use crate::cluster::Cluster;
use crate::progress::Progress;
use crate::repository::Reader;
use crate::views::{Failure, Tags};

/// A manifest is acknowledged only when other servers have copied its layers.
const TIMEOUT: Duration = Duration::from_mins(30);

/// A repository of the cluster's registry.
pub(super) struct Destination<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) repository: &'a str,
}

impl Destination<'_> {
    /// Whether a running server has the image with this tag or digest.
    pub(super) fn has_manifest(&self, version: &str) -> anyhow::Result<bool> {
        Ok(self.get(&format!("manifests/{version}"))?.is_some())
    }

    /// Pushes manifests in order, and tags the last one unless the tag exists. Returns the size of their blobs.
    pub(super) fn push(&self, reader: &Reader, manifests: &[SavedManifest], tag: Option<&str>) -> anyhow::Result<u64> {
        let bytes = manifests.iter().flat_map(|manifest| &manifest.blobs).map(|(_, file)| file.meta.size).sum();
        let progress = Progress::start(self.repository, bytes);
        for manifest in manifests {
            manifest.blobs.iter().try_for_each(|(digest, file)| self.upload(reader, digest, file, &progress))?;
            self.put_manifest(manifest, &manifest.digest)?;
        }
        if let Some((tag, manifest)) = tag.zip(manifests.last())
            && !self.has_tag(tag)?
        {
            self.put_manifest(manifest, tag)?;
        }
        Ok(bytes)
    }

    /// Also finds a tag whose image is on servers that are down.
    fn has_tag(&self, tag: &str) -> anyhow::Result<bool> {
        let mut query = String::new();
        loop {
            let page = self.get(&format!("tags/list{query}"))?.unwrap_or_default();
            match &Tags(&page).tags()[..] {
                [] => return Ok(false),
                tags if tags.contains(&tag) => return Ok(true),
                [.., last] => query = format!("?last={last}"),
            }
        }
    }

    fn put_manifest(&self, manifest: &SavedManifest, version: &str) -> anyhow::Result<()> {
        let request = Request::put(self.path(&format!("manifests/{version}")));
        self.send(request.header(CONTENT_TYPE, &manifest.media_type), manifest.content.clone().into()).map(drop)
    }

    fn upload(&self, reader: &Reader, digest: &str, file: &Node, progress: &Progress) -> anyhow::Result<()> {
        let mount = self.path(&format!("blobs/uploads/?mount={digest}&from={}", self.repository));
        let started = self.send(Request::post(mount), Bytes::new())?;
        if started.status() == StatusCode::CREATED {
            progress.add(file.meta.size);
            return Ok(());
        }
        let location = started.headers().get(LOCATION).context("the upload has no location")?.to_str()?;
        for chunk in reader.chunks(file) {
            self.send(Request::patch(location), chunk.inspect(|chunk| progress.add(chunk.len() as u64))?)?;
        }
        self.send(Request::put(format!("{location}?digest={digest}")), Bytes::new()).map(drop)
    }

    fn get(&self, rest: &str) -> anyhow::Result<Option<Value>> {
        match self.cluster.send_to_registry(Request::get(self.path(rest)).body(Bytes::new())?, TIMEOUT)? {
            response if response.status() == StatusCode::NOT_FOUND => Ok(None),
            response => Ok(Some(serde_json::from_slice(successful(response)?.body())?)),
        }
    }

    fn send(&self, request: request::Builder, body: Bytes) -> anyhow::Result<Response<Bytes>> {
        successful(self.cluster.send_to_registry(request.body(body)?, TIMEOUT)?)
    }

    fn path(&self, rest: &str) -> String {
        format!("/v2/{}/{rest}", self.repository)
    }
}

fn successful(response: Response<Bytes>) -> anyhow::Result<Response<Bytes>> {
    if response.status().is_success() {
        return Ok(response);
    }
    let failure: Value = serde_json::from_slice(response.body()).unwrap_or_default();
    let first = Failure(&failure).errors().first().and_then(|error| error.message());
    let message = first.or(Failure(&failure).message()).unwrap_or_default();
    bail!("the registry responds with {}: {message}", response.status())
}
