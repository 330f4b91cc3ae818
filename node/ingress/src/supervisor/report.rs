//! The proxy's state, which is published in annotations of its Node.

use corten_api::well_known::{INGRESS_ERROR_ANNOTATION, INGRESS_PORTS_ANNOTATION};
use corten_client::NodeAnnotations;

pub(super) struct Report {
    pub(super) ports: Vec<u16>,
    pub(super) error: Option<String>,
}

impl Report {
    pub(super) fn into_annotations(self) -> NodeAnnotations {
        let ports = self.ports.iter().map(u16::to_string).reduce(|list, port| format!("{list},{port}"));
        vec![(INGRESS_PORTS_ANNOTATION, ports), (INGRESS_ERROR_ANNOTATION, self.error)]
    }
}
