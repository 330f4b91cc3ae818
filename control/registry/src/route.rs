//! Maps a method and a path to an operation.

use http::header::ALLOW;
use http::{Method, StatusCode};
use percent_encoding::percent_decode_str;

use crate::Verb;
use crate::error::{Code, Error, Result};
use crate::names::{Digest, Name, Reference, Tag};

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Route {
    Version,
    Catalog,
    Repository(Name, Operation),
}

/// An operation on a repository.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    GetBlob(Digest),
    DeleteBlob(Digest),
    StartUpload,
    GetUpload(String),
    PatchUpload(String),
    FinishUpload(String),
    CancelUpload(String),
    GetManifest(Reference),
    PutManifest(Reference),
    DeleteManifest(Reference),
    ListTags,
    ListReferrers(Digest),
    /// An extension: the spec has no way to find a manifest whose tag has moved.
    ListManifests,
    /// Another server's request to keep a copy of a manifest's blobs.
    CopyManifest(Digest),
}

impl Operation {
    pub(crate) fn verb(&self) -> Verb {
        match self {
            Self::GetBlob(_) | Self::GetManifest(_) | Self::ListTags | Self::ListReferrers(_) | Self::ListManifests => {
                Verb::Pull
            }
            Self::StartUpload
            | Self::GetUpload(_)
            | Self::PatchUpload(_)
            | Self::FinishUpload(_)
            | Self::CancelUpload(_)
            | Self::PutManifest(_)
            | Self::CopyManifest(_) => Verb::Push,
            Self::DeleteBlob(_) | Self::DeleteManifest(_) => Verb::Delete,
        }
    }

    /// Returns the ID of the upload that it continues.
    pub(crate) fn upload(&self) -> Option<&str> {
        match self {
            Self::GetUpload(id) | Self::PatchUpload(id) | Self::FinishUpload(id) | Self::CancelUpload(id) => Some(id),
            _ => None,
        }
    }
}

/// Parses a path from `/v2` on. It is matched from its end, because a name may have components such as `blobs`.
pub(crate) fn route(method: &Method, path: &str) -> Result<Route> {
    let decoded = percent_decode_str(path).decode_utf8_lossy();
    let segments: Vec<&str> = decoded.split('/').skip(2).collect();
    let method = if method == Method::HEAD { "GET" } else { method.as_str() };
    let allowed = |methods: &str| {
        if methods.split(", ").any(|allowed| allowed == method) {
            return Ok(());
        }
        Err(Code::Unsupported.error(format!("{method} {path}")).with_headers([(ALLOW, methods.to_owned())]))
    };
    let (name, operation) = match segments.as_slice() {
        [] | [""] => return allowed("GET, HEAD").map(|()| Route::Version),
        ["_catalog"] => return allowed("GET, HEAD").map(|()| Route::Catalog),
        [name @ .., "_corten", "manifests", "list"] => (name, allowed("GET, HEAD").map(|()| Operation::ListManifests)),
        [name @ .., "_corten", "copies", digest] => {
            (name, allowed("POST").and_then(|()| Digest::parse(digest)).map(Operation::CopyManifest))
        }
        [name @ .., "tags", "list"] => (name, allowed("GET, HEAD").map(|()| Operation::ListTags)),
        [name @ .., "blobs", "uploads"] | [name @ .., "blobs", "uploads", ""] => {
            (name, allowed("POST").map(|()| Operation::StartUpload))
        }
        [name @ .., "blobs", "uploads", id] => {
            (name, allowed("DELETE, GET, HEAD, PATCH, PUT").map(|()| upload(method, (*id).to_owned())))
        }
        [name @ .., "blobs", digest] => {
            let operation = if method == "GET" { Operation::GetBlob } else { Operation::DeleteBlob };
            (name, allowed("DELETE, GET, HEAD").and_then(|()| Digest::parse(digest)).map(operation))
        }
        [name @ .., "manifests", reference] => {
            (name, allowed("DELETE, GET, HEAD, PUT").and_then(|()| manifest(method, reference)))
        }
        [name @ .., "referrers", digest] => {
            (name, allowed("GET, HEAD").and_then(|()| Digest::parse(digest)).map(Operation::ListReferrers))
        }
        _ => return Err(no_such_path(path)),
    };
    Ok(Route::Repository(Name::parse(&name.join("/"))?, operation?))
}

fn upload(method: &str, id: String) -> Operation {
    match method {
        "GET" => Operation::GetUpload(id),
        "PATCH" => Operation::PatchUpload(id),
        "PUT" => Operation::FinishUpload(id),
        _ => Operation::CancelUpload(id),
    }
}

fn manifest(method: &str, reference: &str) -> Result<Operation> {
    match (method, Reference::parse(reference)?) {
        ("GET", Some(reference)) => Ok(Operation::GetManifest(reference)),
        ("PUT", Some(reference)) => Ok(Operation::PutManifest(reference)),
        (_, Some(reference)) => Ok(Operation::DeleteManifest(reference)),
        ("PUT", None) => Err(Tag::invalid(reference)),
        (_, None) => Err(Code::ManifestUnknown.error(format!("{reference:?} is not a tag"))),
    }
}

fn no_such_path(path: &str) -> Error {
    Code::Unsupported.error(format!("no endpoint has the path {path}")).with_status(StatusCode::NOT_FOUND)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_matched_from_their_end() {
        let digest = Digest::of(b"");
        let show = |request: &str| {
            let (method, path) = request.split_once(' ').unwrap();
            let shown = match route(&method.parse().unwrap(), &path.replace("HEX", &digest.as_str()[7..])) {
                Ok(Route::Repository(name, operation)) => format!("{name} {operation:?}"),
                Ok(other) => format!("{other:?}"),
                Err(error) => format!("{:?}", error.code),
            };
            format!("{request} => {}\n", shown.replace(digest.as_str(), "D"))
        };
        let requests = [
            "GET /v2",
            "HEAD /v2/",
            "POST /v2/",
            "GET /v2/_catalog",
            "GET /v2/a/tags/list/tags/list",
            "GET /v2/a/manifests/manifests/list",
            "GET /v2/a/b/_corten/manifests/list",
            "POST /v2/a/blobs/blobs/uploads/",
            "POST /v2/a/blobs/uploads",
            "PATCH /v2/a/blobs/uploads/1",
            "HEAD /v2/a/blobs/sha256%3AHEX",
            "PUT /v2/a/blobs/sha256:HEX",
            "GET /v2/a/referrers/latest",
            "GET /v2/a/manifests/.hidden",
            "PUT /v2/a/manifests/.hidden",
            "GET /v2/a/%2E%2E/b/manifests/1",
            "GET /v2/manifests/1",
            "GET /v2/a",
        ];
        expect_test::expect![[r#"
            GET /v2 => Version
            HEAD /v2/ => Version
            POST /v2/ => Unsupported
            GET /v2/_catalog => Catalog
            GET /v2/a/tags/list/tags/list => a/tags/list ListTags
            GET /v2/a/manifests/manifests/list => a/manifests GetManifest(Tag(Tag("list")))
            GET /v2/a/b/_corten/manifests/list => a/b ListManifests
            POST /v2/a/blobs/blobs/uploads/ => a/blobs StartUpload
            POST /v2/a/blobs/uploads => a StartUpload
            PATCH /v2/a/blobs/uploads/1 => a PatchUpload("1")
            HEAD /v2/a/blobs/sha256%3AHEX => a GetBlob(Digest("D"))
            PUT /v2/a/blobs/sha256:HEX => Unsupported
            GET /v2/a/referrers/latest => DigestInvalid
            GET /v2/a/manifests/.hidden => ManifestUnknown
            PUT /v2/a/manifests/.hidden => ManifestInvalid
            GET /v2/a/%2E%2E/b/manifests/1 => NameInvalid
            GET /v2/manifests/1 => NameInvalid
            GET /v2/a => Unsupported
        "#]]
        .assert_eq(&requests.map(show).concat());
    }
}
