//! TaintNodesByCondition: adds the `not-ready` taint to new nodes.

use corten_api::names::Names;
use corten_api::status::Status;
use corten_api::well_known::NOT_READY_TAINT;
use serde_json::{Value, json};

use super::{Attempt, Plugin, append, is, list};

pub(super) struct TaintNodesByCondition;

impl Plugin for TaintNodesByCondition {
    fn mutates(&self, names: &Names) -> bool {
        is(names, "", "Node")
    }

    fn admit(&self, write: &Attempt<'_>, node: &mut Value) -> Result<(), Status> {
        let has = |taint: &Value| taint["key"] == NOT_READY_TAINT && taint["effect"] == "NoSchedule";
        if write.old.is_none() && !list(&node["spec"], "taints").iter().any(has) {
            append(&mut node["spec"], "taints", json!({"key": NOT_READY_TAINT, "effect": "NoSchedule"}));
        }
        Ok(())
    }
}
