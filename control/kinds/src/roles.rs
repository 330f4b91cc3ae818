//! Role strategy.

use corten_api::api::rbac::v1::Role;
use corten_api::field::FieldErrors;
use corten_api::names::Names;
use corten_base::Timestamp;
use serde_json::Value;

use crate::ColumnHead;
use crate::kind::{Kind, names_of};
use crate::meta::{NameRule, segment_problems};
use crate::rbac::validate_rules;
use crate::table::{CREATED_AT, NAME, format_time};

pub(crate) struct Roles;

impl Kind for Roles {
    type Object = Role;

    const NAMES: Names<'static> = names_of::<Role>("role");
    const COLUMNS: &'static [ColumnHead<'static>] = &[NAME, CREATED_AT];
    const NAME_RULE: NameRule = NameRule::Custom(segment_problems);
    const CREATE_ON_UPDATE: bool = true;

    fn cells(role: &Role, _now: Timestamp) -> Vec<Value> {
        vec![format_time(role.metadata.creation_timestamp.as_ref()).into()]
    }

    fn validate(role: &Role, _old: Option<&Role>, errs: &mut FieldErrors) {
        validate_rules(role.rules.as_deref(), true, errs);
    }
}
