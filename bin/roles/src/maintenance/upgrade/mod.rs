//! Upgrades: the checks of a release, its distribution, and the restarts.

pub(super) mod files;
pub(super) mod node;
mod plan;
mod proposal;
mod routes;

pub(super) use plan::Upgrade;
pub(super) use proposal::Proposal;
pub(super) use routes::serve;
