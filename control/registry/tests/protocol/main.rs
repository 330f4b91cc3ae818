//! The distribution protocol, against a registry on a temporary image store.

mod access;
mod blobs;
mod common;
mod digests;
mod garbage;
mod manifests;
