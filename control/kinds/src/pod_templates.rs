//! PodTemplate strategy.

use corten_api::api::core::v1::PodTemplate;
use corten_api::field::FieldErrors;
use corten_api::names::Names;
use corten_api::status::Status;
use corten_base::Timestamp;
use serde_json::Value;

use crate::kind::{Kind, names_of};
use crate::pods::template;
use crate::table::{NAME, column, containers, labels};
use crate::{ColumnHead, WriteContext};

pub(crate) struct PodTemplates;

impl Kind for PodTemplates {
    type Object = PodTemplate;

    const NAMES: Names<'static> = names_of::<PodTemplate>("podtemplate");
    const COLUMNS: &'static [ColumnHead<'static>] =
        &[NAME, column("Containers"), column("Images"), column("Pod Labels")];
    const RETURN_DELETED_OBJECT: bool = true;

    fn cells(object: &PodTemplate, _now: Timestamp) -> Vec<Value> {
        let (names, images) = containers(object.template.as_ref().and_then(|template| template.spec.as_ref()));
        let pod_labels = object.template.as_ref().map(template::labels);
        vec![names.into(), images.into(), labels(pod_labels.as_ref()).into()]
    }

    fn default(object: &mut PodTemplate) {
        template::default(object.template.get_or_insert_default());
    }

    // There is no spec, so the generation tracks the template.
    fn prepare(new: &mut PodTemplate, old: Option<&PodTemplate>, _cx: &WriteContext<'_>) -> Result<(), Status> {
        new.metadata.generation =
            Some(old.map_or(1, |old| old.metadata.generation.unwrap_or(1) + i64::from(old.template != new.template)));
        Ok(())
    }

    fn validate(new: &PodTemplate, _old: Option<&PodTemplate>, errs: &mut FieldErrors) {
        template::validate(&new.template.clone().unwrap_or_default(), &new.metadata, "template", errs);
    }

    fn warnings(new: &PodTemplate, old: Option<&PodTemplate>) -> Vec<String> {
        template::warnings(new.template.as_ref(), old.and_then(|old| old.template.as_ref()), "template")
    }
}
