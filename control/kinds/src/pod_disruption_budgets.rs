//! PodDisruptionBudget strategy. Budgets are enforced by the eviction subresource in control/apiserver.

use corten_api::api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetStatus};
use corten_api::field::FieldErrors;
use corten_api::names::Names;
use corten_api::status::Status;
use corten_base::Timestamp;
use serde_json::{Value, json};

use crate::kind::{Kind, names_of};
use crate::meta::{NameRule, segment_problems};
use crate::table::{AGE, NAME, column, number};
use crate::{ColumnHead, Subresource, WriteContext, conditions, counts, selectors, text};

pub(crate) struct PodDisruptionBudgets;

impl Kind for PodDisruptionBudgets {
    type Object = PodDisruptionBudget;

    const NAMES: Names<'static> = Names { short: &["pdb"], ..names_of::<PodDisruptionBudget>("poddisruptionbudget") };
    const NAME_RULE: NameRule = NameRule::Custom(segment_problems);
    const UNCONDITIONAL_UPDATE: bool = false;
    const QUALIFIED_FINALIZERS: bool = false;
    const SUBRESOURCES: &'static [Subresource] = &[Subresource::Status];
    const COLUMNS: &'static [ColumnHead<'static>] =
        &[NAME, column("Min Available"), column("Max Unavailable"), number("Allowed Disruptions"), AGE];
    const GENERATION: bool = true;

    fn cells(budget: &PodDisruptionBudget, _now: Timestamp) -> Vec<Value> {
        let spec = budget.spec.clone().unwrap_or_default();
        let allowed = budget.status.as_ref().and_then(|status| status.disruptions_allowed).unwrap_or(0);
        let cell = |value: Option<_>| value.as_ref().map_or_else(|| "N/A".to_owned(), counts::format_int_or_string);
        vec![cell(spec.min_available).into(), cell(spec.max_unavailable).into(), json!(allowed)]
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
            text::invalid_value(spec, "minAvailable and maxUnavailable cannot be both set", "spec", errs);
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
        text::one_of(spec.unhealthy_pod_eviction_policy.as_deref(), &policies, "spec.unhealthyPodEvictionPolicy", errs);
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
