//! PodDisruptionBudget strategy. Budgets are enforced by the eviction subresource in control/apiserver.

use corten_api::api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetStatus};
use corten_api::field::FieldErrors;
use corten_api::names::Names;
use corten_api::status::Status;
use corten_base::Timestamp;
use serde_json::{Value, json};

use crate::kind::Kind;
use crate::table::{NAME, age, column, number};
use crate::{ColumnHead, Subresource, WriteContext, conditions, counts, selectors};

pub(crate) struct PodDisruptionBudgets;

impl Kind for PodDisruptionBudgets {
    type Object = PodDisruptionBudget;

    const NAMES: Names<'static> = Names {
        group: "policy",
        version: "v1",
        kind: "PodDisruptionBudget",
        plural: "poddisruptionbudgets",
        singular: "poddisruptionbudget",
        short: &["pdb"],
        categories: &[],
    };
    const UNCONDITIONAL_UPDATE: bool = false;
    const SUBRESOURCES: &'static [Subresource] = &[Subresource::Status];
    const COLUMNS: &'static [ColumnHead<'static>] =
        &[NAME, column("Min Available"), column("Max Unavailable"), number("Allowed Disruptions"), column("Age")];
    const GENERATION: bool = true;

    fn cells(budget: &PodDisruptionBudget, now: Timestamp) -> Vec<Value> {
        let spec = budget.spec.clone().unwrap_or_default();
        let allowed = budget.status.as_ref().and_then(|status| status.disruptions_allowed).unwrap_or(0);
        let cell = |value: Option<_>| value.as_ref().map_or_else(|| "N/A".to_owned(), counts::format_int_or_string);
        vec![
            json!(budget.metadata.name),
            cell(spec.min_available).into(),
            cell(spec.max_unavailable).into(),
            json!(allowed),
            age(budget.metadata.creation_timestamp.as_ref(), now).into(),
        ]
    }

    fn default(budget: &mut PodDisruptionBudget) {
        budget.spec.get_or_insert_default();
    }

    fn prepare(
        new: &mut PodDisruptionBudget,
        old: Option<&PodDisruptionBudget>,
        _cx: &WriteContext<'_>,
    ) -> Result<(), Status> {
        if old.is_none() {
            new.status = Some(PodDisruptionBudgetStatus {
                current_healthy: Some(0),
                desired_healthy: Some(0),
                disruptions_allowed: Some(0),
                expected_pods: Some(0),
                ..PodDisruptionBudgetStatus::default()
            });
        }
        Ok(())
    }

    fn validate(new: &PodDisruptionBudget, _old: Option<&PodDisruptionBudget>, errs: &mut FieldErrors) {
        let Some(spec) = &new.spec else { return };
        if spec.min_available.is_some() && spec.max_unavailable.is_some() {
            counts::invalid("spec", spec, "minAvailable and maxUnavailable cannot be both set", errs);
        }
        for (field, value) in [("minAvailable", &spec.min_available), ("maxUnavailable", &spec.max_unavailable)] {
            if let Some(value) = value {
                counts::validate_int_or_percent(value, &format!("spec.{field}"), errs);
                counts::at_most_100_percent(value, &format!("spec.{field}"), errs);
            }
        }
        if let Some(selector) = &spec.selector {
            selectors::validate_label_selector(selector, "spec.selector", errs);
        }
        let policies = ["AlwaysAllow", "IfHealthyBudget"];
        if let Some(policy) = &spec.unhealthy_pod_eviction_policy
            && !policies.contains(&policy.as_str())
        {
            errs.not_supported("spec.unhealthyPodEvictionPolicy", policy, &policies);
        }
    }

    fn validate_status(new: &PodDisruptionBudget, _old: &PodDisruptionBudget, errs: &mut FieldErrors) {
        let status = new.status.clone().unwrap_or_default();
        conditions::validate(status.conditions.as_deref().unwrap_or_default(), "status.conditions", errs);
        let widen = |count: Option<i32>| count.map(i64::from);
        let numbers = [
            ("disruptionsAllowed", widen(status.disruptions_allowed)),
            ("currentHealthy", widen(status.current_healthy)),
            ("desiredHealthy", widen(status.desired_healthy)),
            ("expectedPods", widen(status.expected_pods)),
        ];
        counts::none_negative("status", &numbers, errs);
    }
}
