//! PriorityClass strategy.

use corten_api::api::scheduling::v1::PriorityClass;
use corten_api::field::FieldErrors;
use corten_api::names::Names;
use corten_api::status::Status;
use corten_base::Timestamp;
use serde_json::Value;

use crate::kind::{Kind, names_of};
use crate::table::{AGE, NAME, boolean, column, number};
use crate::{ColumnHead, WriteContext, text};

/// The highest user-definable priority.
const MAX_USER_PRIORITY: i32 = 1_000_000_000;
/// Built-in priority classes: name, value and description.
pub const SYSTEM_CLASSES: [(&str, i32, &str); 2] = [
    ("system-cluster-critical", 2_000_000_000, "Pods that keep the cluster working; they may run on another node."),
    ("system-node-critical", 2_000_001_000, "Pods that keep a node working; they cannot run elsewhere."),
];

pub(crate) struct PriorityClasses;

impl Kind for PriorityClasses {
    type Object = PriorityClass;

    const NAMES: Names<'static> = Names { short: &["pc"], ..names_of::<PriorityClass>("priorityclass") };
    const COLUMNS: &'static [ColumnHead<'static>] =
        &[NAME, number("Value"), boolean("Global-Default"), AGE, column("PreemptionPolicy")];

    fn cells(class: &PriorityClass, _now: Timestamp) -> Vec<Value> {
        vec![
            class.value.unwrap_or(0).into(),
            class.global_default.unwrap_or(false).into(),
            class.preemption_policy.clone().unwrap_or_default().into(),
        ]
    }

    fn default(class: &mut PriorityClass) {
        class.preemption_policy.get_or_insert_with(|| "PreemptLowerPriority".to_owned());
    }

    fn prepare(new: &mut PriorityClass, old: Option<&PriorityClass>, _cx: &WriteContext<'_>) -> Result<(), Status> {
        new.value.get_or_insert(0);
        new.metadata.generation = old.map_or(Some(1), |old| old.metadata.generation);
        Ok(())
    }

    fn validate(class: &PriorityClass, old: Option<&PriorityClass>, errs: &mut FieldErrors) {
        let (name, value) = (class.metadata.name.as_deref().unwrap_or_default(), class.value.unwrap_or(0));
        if name.starts_with("system-") {
            if let Err(why) = check_system_class(name, value, class.global_default == Some(true)) {
                let reserved = "priority class names with 'system-' prefix are reserved for system use only. error: ";
                errs.forbidden("metadata.name", format!("{reserved}{why}"));
            }
        } else if value > MAX_USER_PRIORITY {
            errs.forbidden("value", format!("maximum allowed value of a user defined priority is {MAX_USER_PRIORITY}"));
        }
        let policies = ["Never", "PreemptLowerPriority"];
        text::one_of(class.preemption_policy.as_deref(), &policies, "preemptionPolicy", errs);
        let Some(old) = old else { return };
        if class.value.unwrap_or(0) != old.value.unwrap_or(0) {
            errs.forbidden("value", "may not be changed in an update.");
        }
        text::unchanged(&class.preemption_policy, &old.preemption_policy, "preemptionPolicy", errs);
    }
}

/// Checks that the class matches one of the built-in system classes.
fn check_system_class(name: &str, value: i32, default: bool) -> Result<(), String> {
    let Some((_, expected, _)) = SYSTEM_CLASSES.iter().find(|(expected, ..)| *expected == name) else {
        return Err(format!("{name} is not a known system priority class"));
    };
    if *expected != value {
        return Err(format!("value of {name} PriorityClass must be {expected}"));
    }
    if default {
        return Err(format!("globalDefault of {name} PriorityClass must be false"));
    }
    Ok(())
}
