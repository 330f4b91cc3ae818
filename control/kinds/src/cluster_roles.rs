//! ClusterRole strategy.

use corten_api::api::rbac::v1::ClusterRole;
use corten_api::field::FieldErrors;
use corten_api::names::Names;
use corten_api::selector::Labels;
use corten_base::Timestamp;
use serde_json::Value;

use crate::kind::{Kind, names_of};
use crate::meta::{NameRule, segment_problems};
use crate::rbac::validate_rules;
use crate::table::{CREATED_AT, NAME, format_time};
use crate::{ColumnHead, text};

pub(crate) struct ClusterRoles;

impl Kind for ClusterRoles {
    type Object = ClusterRole;

    const NAMES: Names<'static> = names_of::<ClusterRole>("clusterrole");
    const COLUMNS: &'static [ColumnHead<'static>] = &[NAME, CREATED_AT];
    const NAME_RULE: NameRule = NameRule::Custom(segment_problems);
    const CREATE_ON_UPDATE: bool = true;

    fn cells(role: &ClusterRole, _now: Timestamp) -> Vec<Value> {
        vec![format_time(role.metadata.creation_timestamp.as_ref()).into()]
    }

    fn validate(role: &ClusterRole, _old: Option<&ClusterRole>, errs: &mut FieldErrors) {
        validate_rules(role.rules.as_deref(), false, errs);
        let Some(aggregation) = &role.aggregation_rule else { return };
        let selectors = aggregation.cluster_role_selectors.as_deref().unwrap_or_default();
        let path = "aggregationRule.clusterRoleSelectors";
        if selectors.is_empty() {
            errs.required(path, "at least one clusterRoleSelector required if aggregationRule is non-nil");
        }
        for (index, selector) in selectors.iter().enumerate() {
            if let Err(error) = Labels::from_selector(selector) {
                text::invalid_value(selector, &error.0, format_args!("{path}[{index}]"), errs);
            }
        }
    }
}
