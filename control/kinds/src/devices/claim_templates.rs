//! ResourceClaimTemplate strategy.

use corten_api::api::resource::v1::ResourceClaimTemplate;
use corten_api::field::FieldErrors;
use corten_api::names::Names;

use super::requests;
use crate::kind::{Kind, names_of};
use crate::table::{AGE, NAME};
use crate::{ColumnHead, meta, text};

pub(crate) struct ResourceClaimTemplates;

impl Kind for ResourceClaimTemplates {
    type Object = ResourceClaimTemplate;

    const NAMES: Names<'static> = names_of::<ResourceClaimTemplate>("resourceclaimtemplate");
    const RETURN_DELETED_OBJECT: bool = true;
    const COLUMNS: &'static [ColumnHead<'static>] = &[NAME, AGE];

    fn default(template: &mut ResourceClaimTemplate) {
        template.spec.spec.devices.iter_mut().for_each(requests::default);
    }

    fn validate(template: &ResourceClaimTemplate, old: Option<&ResourceClaimTemplate>, errs: &mut FieldErrors) {
        if let Some(old) = old {
            text::unchanged(&template.spec, &old.spec, "spec", errs);
        }
        if let Some(metadata) = &template.spec.metadata {
            meta::validate_labels(metadata.labels.iter().flatten(), "spec.metadata.labels", errs);
            meta::validate_annotations(metadata.annotations.iter().flatten(), "spec.metadata.annotations", errs);
        }
        if let Some(devices) = &template.spec.spec.devices {
            requests::validate(devices, "spec.spec.devices", errs);
        }
    }
}
