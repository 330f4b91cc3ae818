//! DefaultTolerationSeconds: adds time-limited tolerations for the `not-ready` and `unreachable` taints.

use corten_api::names::Names;
use corten_api::status::Status;
use corten_api::well_known::{NOT_READY_TAINT, UNREACHABLE_TAINT};
use serde_json::{Value, json};

use super::{Attempt, Plugin, append, is_pod, list};

/// The default `tolerationSeconds`.
const SECONDS: i64 = 300;

pub(super) struct DefaultTolerationSeconds;

impl Plugin for DefaultTolerationSeconds {
    fn mutates(&self, names: &Names) -> bool {
        is_pod(names)
    }

    /// Also runs on updates, so that replacing the toleration list does not remove the defaults.
    fn admit(&self, _write: &Attempt<'_>, pod: &mut Value) -> Result<(), Status> {
        let spec = &mut pod["spec"];
        for key in [NOT_READY_TAINT, UNREACHABLE_TAINT] {
            let tolerated = list(spec, "tolerations").iter().any(|toleration| {
                let toleration_key = toleration["key"].as_str().unwrap_or_default();
                let effect = toleration["effect"].as_str().unwrap_or_default();
                (toleration_key == key || toleration_key.is_empty()) && (effect == "NoExecute" || effect.is_empty())
            });
            if !tolerated {
                let toleration =
                    json!({"key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": SECONDS});
                append(spec, "tolerations", toleration);
            }
        }
        Ok(())
    }
}
