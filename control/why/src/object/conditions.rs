//! Status conditions. Those of a custom resource may have any shape, so a field of the wrong type is empty.

use jiff::Timestamp;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Condition {
    #[serde(rename = "type", deserialize_with = "lenient")]
    pub(crate) type_: String,
    #[serde(deserialize_with = "lenient")]
    pub(crate) status: String,
    #[serde(deserialize_with = "lenient")]
    pub(crate) reason: String,
    #[serde(deserialize_with = "lenient")]
    pub(crate) message: String,
    #[serde(deserialize_with = "lenient")]
    pub(crate) last_transition_time: Option<Timestamp>,
    #[serde(deserialize_with = "lenient")]
    pub(crate) observed_generation: Option<i64>,
}

/// Returns the conditions in the JSON of a status.
pub(super) fn decode(status: &str) -> Vec<Condition> {
    #[derive(Deserialize)]
    struct Status<'a> {
        #[serde(borrow)]
        conditions: Vec<&'a RawValue>,
    }

    let all = serde_json::from_str(status).map_or_else(|_| Vec::new(), |status: Status<'_>| status.conditions);
    all.iter().map(|condition| serde_json::from_str(condition.get()).unwrap_or_default()).collect()
}

fn lenient<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(deserializer: D) -> Result<T, D::Error> {
    Ok(serde_json::from_str(<&RawValue>::deserialize(deserializer)?.get()).unwrap_or_default())
}

/// Whether a condition of this type is bad when it is true.
pub(crate) fn is_negative(condition: &str) -> bool {
    let is_negated =
        condition.strip_prefix("No").is_some_and(|rest| rest.trim_start_matches('t').starts_with(char::is_uppercase));
    let endings = ["Failed", "Failure", "Degraded", "Stalled", "Error", "Problem", "PodResizePending"];
    !is_negated && endings.iter().any(|ending| condition.ends_with(ending))
}
