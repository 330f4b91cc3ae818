//! RuntimeClass strategy.

use corten_api::api::node::v1::RuntimeClass;
use corten_api::field::{FieldErrors, Problem};
use corten_api::names::Names;
use corten_base::Timestamp;
use serde_json::Value;

use crate::kind::{Kind, names_of};
use crate::table::{AGE, NAME, column};
use crate::{ColumnHead, common_warnings, quantities, text};

pub(crate) struct RuntimeClasses;

impl Kind for RuntimeClasses {
    type Object = RuntimeClass;

    const NAMES: Names<'static> = names_of::<RuntimeClass>("runtimeclass");
    const CREATE_ON_UPDATE: bool = true;
    const UNCONDITIONAL_UPDATE: bool = false;
    const QUALIFIED_FINALIZERS: bool = false;
    const COLUMNS: &'static [ColumnHead<'static>] = &[NAME, column("Handler"), AGE];

    fn cells(class: &RuntimeClass, _now: Timestamp) -> Vec<Value> {
        vec![class.handler.clone().into()]
    }

    fn warnings(class: &RuntimeClass, _old: Option<&RuntimeClass>) -> Vec<String> {
        let selector = class.scheduling.iter().flat_map(|scheduling| scheduling.node_selector.iter().flatten());
        let deprecated = selector.filter_map(|(key, _)| common_warnings::node_label(key));
        deprecated.map(|message| format!("scheduling.nodeSelector: {message}")).collect()
    }

    fn validate(class: &RuntimeClass, old: Option<&RuntimeClass>, errs: &mut FieldErrors) {
        text::dns_label(&class.handler, "handler", errs);
        for (name, amount) in class.overhead.iter().flat_map(|overhead| overhead.pod_fixed.iter().flatten()) {
            let path = format!("overhead.podFixed[{name}]");
            quantities::validate_container_resource_name(name, &path, errs);
            quantities::validate_quantity(name, amount, &path, errs);
        }
        if let Some(scheduling) = &class.scheduling {
            crate::meta::validate_labels(scheduling.node_selector.iter().flatten(), "scheduling.nodeSelector", errs);
            let tolerations = scheduling.tolerations.as_deref().unwrap_or_default();
            for (index, toleration) in tolerations.iter().enumerate() {
                let path = format!("scheduling.tolerations[{index}]");
                crate::pods::validate_toleration(toleration, &path, errs);
                if tolerations[..index].contains(toleration) {
                    errs.push(path, Problem::Duplicate(serde_json::to_string(toleration).unwrap_or_default()));
                }
            }
        }
        if let Some(old) = old {
            text::unchanged(&class.handler, &old.handler, "handler", errs);
        }
    }
}
