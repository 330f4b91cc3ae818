//! The fixture of all tests.

pub(crate) use corten_e2e::docker::Host;
