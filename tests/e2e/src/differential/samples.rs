//! The topic that creates the public CRDs, and then each sample object as a dry run.

use http::Method;
use serde_json::Value;

use super::case::{Case, JSON};
use crate::reference::Reference;

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

pub(super) fn cases(reference: &Reference) -> Vec<Case> {
    let name = |definition: &Value| definition["metadata"]["name"].as_str().unwrap_or_default().to_owned();
    let creates = reference
        .definitions
        .iter()
        .map(|definition| post(name(definition), &format!("{DEFINITIONS}?fieldManager=test"), definition, 201));
    let waits = reference.definitions.iter().map(|definition| Case {
        location: name(definition),
        code: 200,
        path: format!("{DEFINITIONS}/{}", name(definition)),
        eventually: Some("InitialNamesAccepted".to_owned()),
        only: vec!["/body/spec".to_owned(), "/body/status".to_owned()],
        ..Case::default()
    });
    let samples =
        reference.samples.iter().map(|sample| post(sample.file.clone(), &sample.path, &sample.request, sample.code));
    creates.chain(waits).chain(samples).collect()
}

fn post(location: String, path: &str, object: &Value, code: u16) -> Case {
    Case {
        location,
        code,
        method: Method::POST,
        path: path.to_owned(),
        headers: vec![("Content-Type".to_owned(), JSON.to_owned())],
        body: object.to_string(),
        ..Case::default()
    }
}
