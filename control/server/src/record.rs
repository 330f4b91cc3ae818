//! The record of each server in the store.

use std::collections::BTreeMap;
use std::net::IpAddr;

use corten_pki::KeyPhase;
use corten_store::Record;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub(crate) const PREFIX: &str = "/registry/corten/servers/";
/// The records by the names of their servers.
pub static SERVERS: Record<ServerRecord> = Record::new("the servers", PREFIX, 1);

/// A server's record. Later releases only add fields.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ServerRecord {
    /// The highest cluster version that it supports.
    pub version: u32,
    /// Its node IP.
    pub address: IpAddr,
    /// The port of its API server.
    pub api_port: u16,
    /// The last revision of the cluster options that it has applied, or failed to apply.
    pub revision: u64,
    /// Why it has failed to apply them.
    pub error: Option<String>,
    /// Its value for each unsettled option.
    pub unsettled: BTreeMap<String, Option<Fingerprint>>,
    /// The number and the phase of the CA rotation with whose keys it runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keys: Option<(usize, KeyPhase)>,
}

/// A value, without the content of its file.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Fingerprint {
    /// The value as it may be shown.
    pub text: String,
    /// Equal for equal values; `None` if the file cannot be read.
    pub digest: Option<String>,
}
