//! ClusterRoleBinding strategy.

use corten_api::api::rbac::v1::ClusterRoleBinding;
use corten_api::field::FieldErrors;
use corten_api::names::Names;
use corten_base::Timestamp;
use serde_json::Value;

use crate::ColumnHead;
use crate::kind::{Kind, names_of};
use crate::meta::{NameRule, segment_problems};
use crate::rbac::{References, default_references};
use crate::table::{AGE, NAME, column, wide};

pub(crate) struct ClusterRoleBindings;

impl Kind for ClusterRoleBindings {
    type Object = ClusterRoleBinding;

    const NAMES: Names<'static> = names_of::<ClusterRoleBinding>("clusterrolebinding");
    const COLUMNS: &'static [ColumnHead<'static>] =
        &[NAME, column("Role"), AGE, wide("Users"), wide("Groups"), wide("ServiceAccounts")];
    const NAME_RULE: NameRule = NameRule::Custom(segment_problems);
    const CREATE_ON_UPDATE: bool = true;

    fn cells(binding: &ClusterRoleBinding, _now: Timestamp) -> Vec<Value> {
        let [role, users, groups, accounts] = references(binding).cells();
        vec![role, users, groups, accounts]
    }

    fn default(binding: &mut ClusterRoleBinding) {
        default_references(&mut binding.role_ref, binding.subjects.as_mut());
    }

    fn validate(binding: &ClusterRoleBinding, old: Option<&ClusterRoleBinding>, errs: &mut FieldErrors) {
        let old = old.map(|old| &old.role_ref);
        references(binding).validate(old, &["ClusterRole"], false, errs);
    }
}

fn references(binding: &ClusterRoleBinding) -> References<'_> {
    References { role: &binding.role_ref, subjects: binding.subjects.as_deref() }
}
