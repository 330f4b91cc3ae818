//! The routes under `/corten/v1` and their documents.
//!
//! Architecture invariant: released clients and workers read these documents, so fields are only added.

pub mod alerts;
pub mod backups;
pub mod ca_rotation;
pub mod config;
pub mod files;
pub mod images;
pub mod jobs;
pub mod members;
pub mod namespaces;
pub mod problem;
pub mod reboots;
pub mod repositories;
pub mod routes;
pub mod snapshots;
pub mod upgrades;
pub mod users;

pub use routes::Route;
