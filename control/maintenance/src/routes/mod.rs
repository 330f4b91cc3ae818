//! The routes of the commands and of the nodes.

pub(crate) mod node;
pub(crate) mod reboots;
pub(crate) mod upgrade;
