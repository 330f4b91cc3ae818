//! ControllerRevision strategy.

use corten_api::api::apps::v1::ControllerRevision;
use corten_api::field::FieldErrors;
use corten_api::names::Names;
use corten_base::Timestamp;
use serde_json::{Value, json};

use crate::kind::{Kind, names_of};
use crate::table::{AGE, NAME, column};
use crate::{ColumnHead, counts, text};

pub(crate) struct ControllerRevisions;

impl Kind for ControllerRevisions {
    type Object = ControllerRevision;

    const NAMES: Names<'static> = names_of::<ControllerRevision>("controllerrevision");
    const COLUMNS: &'static [ColumnHead<'static>] = &[NAME, column("Controller"), column("Revision"), AGE];

    fn cells(revision: &ControllerRevision, _now: Timestamp) -> Vec<Value> {
        let owners = revision.metadata.owner_references.iter().flatten();
        let controller = owners.into_iter().find(|owner| owner.controller == Some(true)).map(|owner| {
            let kind = match owner.api_version.split_once('/') {
                Some((group, _)) => format!("{}.{group}", owner.kind),
                None => owner.kind.clone(),
            };
            format!("{}/{}", kind.to_lowercase(), owner.name)
        });
        vec![controller.unwrap_or_else(|| "<none>".to_owned()).into(), json!(revision.revision)]
    }

    fn validate(new: &ControllerRevision, old: Option<&ControllerRevision>, errs: &mut FieldErrors) {
        if new.data.as_ref().is_none_or(|data| data.0.is_null()) {
            errs.required("data", "data is mandatory");
        }
        counts::not_negative(Some(new.revision), "revision", errs);
        if let Some(old) = old {
            text::unchanged(&new.data, &old.data, "data", errs);
        }
    }
}
