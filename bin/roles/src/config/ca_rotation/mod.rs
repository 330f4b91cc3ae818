//! Rotation of the CA and the service account key (ADR 30).
//!
//! The store holds the stage, which only a request advances. Each node saves what the stage requires, restarts, and
//! reports that it runs with it.

mod clients;
mod dependents;
mod progress;
mod record;
mod routes;
mod server;
mod worker;

pub(super) use clients::record_uses;
pub(super) use record::KEY;
pub(crate) use record::unfinished;
pub(super) use routes::serve;
pub(crate) use server::{check_keys, is_repaired};
pub(super) use server::{repair_record, save_keys};
pub(super) use worker::NodeTrust;
