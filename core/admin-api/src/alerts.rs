//! The documents of [`crate::routes::ALERTS`]. An [`Alert`] is also what a webhook receives.

use corten_base::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The subpath to which a POST sends a test message. The response is a list of [`TargetStatus`].
pub const TEST: &str = "test";
/// The subpath that takes a [`SilenceRequest`].
pub const SILENCES: &str = "silences";

/// The response to GET, and to a [`SilenceRequest`].
#[derive(Debug, Serialize, Deserialize)]
pub struct Overview {
    /// The alerts that are pending or firing, and the resolved ones that a target has yet to receive.
    pub alerts: Vec<Alert>,
    /// The number of findings beyond the limits.
    pub omitted: usize,
    /// The silences in effect.
    pub silences: Vec<Silence>,
    /// The targets, and the heartbeat.
    pub targets: Vec<TargetStatus>,
}

/// One root cause.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Alert {
    /// Equal whenever the same object has the same kind of problem.
    pub id: String,
    /// Its state.
    pub state: State,
    /// The code of the finding.
    pub cause: String,
    /// `error` or `warning`.
    pub severity: String,
    /// The object as `kind/name`.
    pub object: String,
    /// The object's namespace; empty if it has none.
    pub namespace: String,
    /// The cause in one sentence.
    pub summary: String,
    /// The facts behind it.
    pub evidence: Vec<String>,
    /// The next step. Commands are in backticks.
    pub next_step: String,
    /// The first of the other objects that suffer from it.
    pub affected: Vec<String>,
    /// When the problem began.
    pub since: Timestamp,
    /// When it ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub until: Option<Timestamp>,
}

/// The state of an [`Alert`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum State {
    /// It has not lasted long enough.
    #[default]
    Pending,
    /// It is a consequence of a machine's failure, whose alert stands for it.
    Grouped,
    /// It is sent, unless it is silenced.
    Firing,
    /// It has ended.
    Resolved,
}

/// Selects alerts. An empty field selects all.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Matcher {
    /// An ID, a cause or an object.
    pub subject: String,
    /// A namespace.
    pub namespace: String,
}

impl Matcher {
    /// Whether it selects an alert.
    #[must_use]
    pub fn matches(&self, alert: &Alert) -> bool {
        ["", &alert.id, &alert.cause, &alert.object].contains(&self.subject.as_str())
            && ["", &alert.namespace].contains(&self.namespace.as_str())
    }
}

/// Replaces the silence with this matcher.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SilenceRequest {
    /// The alerts.
    pub matcher: Matcher,
    /// Its duration; 0 ends it.
    pub seconds: u64,
}

/// Holds alerts back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Silence {
    /// The alerts.
    pub matcher: Matcher,
    /// When it ends.
    pub until: Timestamp,
    /// Its creator.
    pub user: String,
}

/// A target, without its credentials.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TargetStatus {
    /// Its kind and host.
    pub name: String,
    /// Why the last delivery failed, if it did.
    pub error: Option<String>,
}

/// A client certificate that is in use and expires soon.
#[derive(Clone, Debug)]
pub struct ClientCertificate {
    /// The name of its user.
    pub user: String,
    /// Whether it is from a server's kubeconfig.
    pub is_admin: bool,
    /// The end of its validity.
    pub expiry: Timestamp,
    /// The time of a recent connection.
    pub last_use: Timestamp,
    /// The source of that connection.
    pub address: std::net::IpAddr,
}
