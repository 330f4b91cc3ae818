//! The API server: the Kubernetes HTTP API on the store.
//!
//! A request passes through `server` (TLS, HTTP) → `authn` → `flow_control` → `authz` → `handlers`. Handlers decode and
//! encode with `encoding`, read from `storage`, and write through the pipeline in `write`, which calls `admission`.
//!
//! The modules below are listed in dependency order.
//!
//! Architecture invariant: only `handlers::subresources`, `handlers::virtual_kinds`, `admission`, `authz` and
//! `bootstrap` have rules for particular kinds. All other kind-specific behaviour is in corten-kinds.

// Shared types.
mod identity;
mod meta;
mod offload;
mod version;

// HTTP building blocks and kubelet connections.
mod http;
mod kubelet;

mod audit;
mod outbound;

mod storage;

// On top of storage.
mod aggregator;
mod authn;
mod authz;
mod encoding;
mod metrics;

// On top of authentication and authorization.
mod flow_control;
mod sessions;

mod admission;
mod discovery;

mod write;

mod bootstrap;
mod definitions;

mod handlers;

mod server;

pub use admission::{ImagePolicy, ImageUse, OptionalPlugin, SystemWrite};
pub use audit::{AuditConfig, AuditFile, AuditPolicy, AuditPolicyError};
pub use authn::revocation::stored as stored_revocation;
pub use authn::user_token::expiring_users;
pub use authn::{CertificateUse, ClaimMapping, OidcConfig, OidcConfigError, PrefixedClaim};
pub use bootstrap::endpoints::PREFIX as SERVERS_PREFIX;
pub use corten_journal::Config as JournalConfig;
pub use handlers::documents::RouteRequest;
pub use identity::Identity;
pub use kubelet::{NodeDialer, NodeStream};
pub use server::{Caller, Config, Extension, Server, Service, StartError, decode_static_pod};
pub use server::{FeedSource, HistoryConfig, KeyUser, PeerTransport, formats};
pub use storage::encode as encode_stored;
pub use version::KUBERNETES_VERSION;

pub use crate::http::negotiate::accepts_gzip;
pub use crate::http::request::Incoming;
pub use crate::http::response::{Body, Response};
