//! Reboots: cordon, drain, reboot and uncordon one node at a time.

mod driver;
mod node;
mod plan;
mod routes;

pub(super) use driver::drive;
pub(super) use plan::Series;
pub(super) use routes::serve;
