//! Integration tests on an in-process cluster.

mod agent;
mod control_plane;
