//! The settings that all nodes share. The server publishes them, and workers follow.

use corten_join::ServerUrl;
use corten_network::Overlay;
use serde::{Deserialize, Serialize};

use crate::ranges::Ranges;

/// The document `/corten/v1/cluster-config`. Workers of the previous minor version read it, so fields may only be added.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ClusterConfig {
    #[serde(flatten)]
    pub(crate) ranges: Ranges,
    pub(crate) node_cidr_mask_size: u8,
    pub(crate) overlay: Overlay,
    pub(crate) overlay_port: u16,
}

impl ClusterConfig {
    /// Returns each setting as an option of `corten up`.
    pub(crate) fn options(&self) -> [(&'static str, String); 5] {
        [
            ("cluster-cidr", self.ranges.cluster_cidr.to_string()),
            ("service-cidr", self.ranges.service_cidr.to_string()),
            ("node-cidr-mask-size", self.node_cidr_mask_size.to_string()),
            ("overlay", overlay_name(self.overlay).to_owned()),
            ("overlay-port", self.overlay_port.to_string()),
        ]
    }
}

/// The cluster that a worker belongs to.
#[derive(Clone, Debug)]
pub(crate) struct Membership {
    pub(crate) server: ServerUrl,
    pub(crate) config: ClusterConfig,
}

fn overlay_name(overlay: Overlay) -> &'static str {
    match overlay {
        Overlay::Vxlan => "vxlan",
        Overlay::HostGw => "host-gw",
    }
}

pub(crate) fn parse_overlay(text: &str) -> Result<Overlay, &'static str> {
    [Overlay::Vxlan, Overlay::HostGw]
        .into_iter()
        .find(|overlay| overlay_name(*overlay) == text)
        .ok_or("expected vxlan or host-gw")
}
