//! Pod traffic between nodes.

use std::io;
use std::sync::Arc;

use corten_client::Informers;
use serde::{Deserialize, Serialize};

use crate::problems::Source;
use crate::reconcile::State;

/// The IANA port of VXLAN.
pub const VXLAN_PORT: u16 = 4789;

/// How pod traffic travels between nodes. All nodes of a cluster must agree.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Overlay {
    /// Encapsulated in UDP, across any routed network.
    #[default]
    Vxlan,
    /// Routed directly, which requires all nodes to be on one link.
    HostGw,
}

pub(crate) async fn run(state: &Arc<State>, _informers: &Informers) -> io::Result<()> {
    state.problems.report(Source::Overlay, None);
    std::future::pending().await
}
