//! Strategy for core/v1 Events, which expire after an hour.

use std::time::Duration;

use corten_api::api::core::v1::Event;
use corten_api::field::FieldErrors;
use corten_api::meta::Time;
use corten_api::names::Names;
use corten_base::Timestamp;
use serde_json::{Value, json};

use crate::kind::{Kind, names_of, selector_value, value_at};
use crate::meta::{NameRule, segment_problems};
use crate::table::{age, column, wide};
use crate::{ColumnHead, text};

pub(crate) struct Events;

impl Kind for Events {
    type Object = Event;

    const NAMES: Names<'static> = Names { short: &["ev"], ..names_of::<Event>("event") };
    // The name begins with that of the involved object, which may be a role such as `system:node`.
    const NAME_RULE: NameRule = NameRule::Custom(segment_problems);
    const QUALIFIED_FINALIZERS: bool = false;
    const CREATE_ON_UPDATE: bool = true;
    const COLUMNS: &'static [ColumnHead<'static>] = &[
        column("Last Seen"),
        column("Type"),
        column("Reason"),
        column("Object"),
        wide("Subobject"),
        wide("Source"),
        column("Message"),
        wide("First Seen"),
        wide("Count"),
        ColumnHead { title: "Name", kind: "string", format: "name", description: "", priority: 1 },
    ];
    const FIELDS: &'static [&'static str] = &[
        "involvedObject.kind",
        "involvedObject.namespace",
        "involvedObject.name",
        "involvedObject.uid",
        "involvedObject.apiVersion",
        "involvedObject.resourceVersion",
        "involvedObject.fieldPath",
        "reason",
        "reportingComponent",
        "source",
        "type",
    ];
    const TIME_TO_LIVE: Option<Duration> = Some(Duration::from_secs(3600));

    fn cells(event: &Event, now: Timestamp) -> Vec<Value> {
        let micro = event.event_time.as_ref().map(|time| Time(time.0));
        let first = event.first_timestamp.clone().or_else(|| micro.clone());
        let series = event.series.as_ref();
        let last = series
            .and_then(|series| series.last_observed_time.as_ref())
            .map(|time| Time(time.0))
            .or_else(|| event.last_timestamp.clone())
            .or_else(|| first.clone());
        let count = series.and_then(|series| series.count).or(event.count).unwrap_or(1);
        let object = &event.involved_object;
        let mut target = object.kind.as_deref().unwrap_or_default().to_lowercase();
        if let Some(name) = object.name.as_deref().filter(|name| !name.is_empty()) {
            target = format!("{target}/{name}");
        }
        let source = event.source.clone().unwrap_or_default();
        let either =
            |old: Option<String>, new: Option<String>| old.filter(|text| !text.is_empty()).or(new).unwrap_or_default();
        let mut from = either(source.component, event.reporting_component.clone());
        let host = either(source.host, event.reporting_instance.clone());
        if !host.is_empty() {
            from = format!("{from}, {host}");
        }
        vec![
            age(last.as_ref(), now).into(),
            json!(event.type_),
            json!(event.reason),
            target.into(),
            json!(object.field_path.as_deref().unwrap_or_default()),
            from.into(),
            json!(event.message.as_deref().unwrap_or_default().trim()),
            age(first.as_ref(), now).into(),
            json!(count),
            json!(event.metadata.name),
        ]
    }

    fn validate(event: &Event, _old: Option<&Event>, errs: &mut FieldErrors) {
        validate_event(event, "reportingComponent", errs);
    }

    fn field(object: &Value, name: &str) -> String {
        match name {
            "source" => {
                let component = selector_value(value_at(object, "source.component"));
                if component.is_empty() { selector_value(value_at(object, "reportingComponent")) } else { component }
            }
            path => selector_value(value_at(object, path)),
        }
    }
}

/// Validates an event from either API group. `reporter` is that group's name for the reporting controller field.
pub(crate) fn validate_event(event: &Event, reporter: &str, errs: &mut FieldErrors) {
    let involved = event.involved_object.namespace.as_deref().unwrap_or_default();
    let namespace = event.metadata.namespace.as_deref().unwrap_or_default();
    // New-style events have an `eventTime` and must set the reporting fields.
    let is_new = event.event_time.is_some();
    let namespace_matches = match involved {
        "" => namespace == "default" || (is_new && namespace == "kube-system"),
        _ => is_new || involved == namespace,
    };
    if !namespace_matches {
        errs.invalid("involvedObject.namespace", involved, "does not match event.namespace");
    }
    if is_new {
        validate_reporting_fields(event, reporter, errs);
    }
}

fn validate_reporting_fields(event: &Event, reporter: &str, errs: &mut FieldErrors) {
    const MAX_FIELD_LENGTH: usize = 128;
    const MAX_NOTE_LENGTH: usize = 1024;
    let controller = event.reporting_component.as_deref().unwrap_or_default();
    text::required(controller, reporter, errs);
    text::qualified_name(controller, reporter, errs);
    for (field, text) in
        [("reportingInstance", &event.reporting_instance), ("action", &event.action), ("reason", &event.reason)]
    {
        match text.as_deref().unwrap_or_default() {
            "" => errs.required(field, ""),
            text if text.len() > MAX_FIELD_LENGTH => {
                errs.invalid(field, "", format!("can have at most {MAX_FIELD_LENGTH} characters"));
            }
            _ => {}
        }
    }
    if event.message.as_ref().is_some_and(|message| message.len() > MAX_NOTE_LENGTH) {
        errs.invalid("message", "", format!("can have at most {MAX_NOTE_LENGTH} characters"));
    }
}
