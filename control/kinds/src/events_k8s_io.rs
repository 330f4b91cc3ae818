//! The events.k8s.io/v1 view of core/v1 Events: the same objects with different field names.

use corten_api::api::{core, events};
use corten_api::field::FieldErrors;
use corten_api::names::Names;
use corten_api::status::Status;

use crate::conditions::ZERO_TIME;
use crate::events::{Events, validate_event};
use crate::kind::{Erased, names_of};
use crate::text;
use crate::view::View;

pub(crate) struct EventsV1;

impl View for EventsV1 {
    type Object = events::v1::Event;
    type Hub = Events;

    const HUB: &'static Erased<Events> = &Erased(Events);
    const NAMES: Names<'static> = Names { short: &["ev"], ..names_of::<events::v1::Event>("event") };
    const FIELDS: Option<&'static [&'static str]> = Some(&[
        "regarding.kind",
        "regarding.namespace",
        "regarding.name",
        "regarding.uid",
        "regarding.apiVersion",
        "regarding.resourceVersion",
        "regarding.fieldPath",
        "reason",
        "reportingController",
        "type",
    ]);

    fn hub_field(name: &'static str) -> &'static str {
        match name {
            "regarding.kind" => "involvedObject.kind",
            "regarding.namespace" => "involvedObject.namespace",
            "regarding.name" => "involvedObject.name",
            "regarding.uid" => "involvedObject.uid",
            "regarding.apiVersion" => "involvedObject.apiVersion",
            "regarding.resourceVersion" => "involvedObject.resourceVersion",
            "regarding.fieldPath" => "involvedObject.fieldPath",
            "reportingController" => "reportingComponent",
            same => same,
        }
    }

    /// Follows ValidateEventCreate and ValidateEventUpdate in pkg/apis/core/validation, which also use the hub's field
    /// paths.
    fn validate(event: &core::v1::Event, old: Option<&core::v1::Event>, errs: &mut FieldErrors) {
        validate_event(event, "reportingController", errs);
        if let Some(series) = event.series.as_ref().filter(|_| old.is_none_or(|old| old.series != event.series)) {
            if series.count.unwrap_or(0) < 2 {
                errs.invalid("series.count", "", "should be at least 2");
            }
            if series.last_observed_time.as_ref().is_none_or(|time| time.0.as_second() == ZERO_TIME) {
                errs.required("series.lastObservedTime", "");
            }
        }
        if let Some(old) = old {
            return validate_update(event, old, errs);
        }
        // The hub reports a missing name, and accepts any path segment.
        if let Some(name) = event.metadata.name.as_deref().filter(|name| !name.is_empty()) {
            text::subdomain(name, "metadata.name", errs);
        }
        if event.event_time.is_none() {
            errs.required("eventTime", "");
        }
        let kind = event.type_.as_deref().unwrap_or_default();
        if !["Normal", "Warning"].contains(&kind) {
            errs.invalid("type", "", format!("has invalid value: {kind}"));
        }
        let source = event.source.as_ref().map(|source| [&source.component, &source.host]);
        let deprecated = [
            ("firstTimestamp", event.first_timestamp.is_some()),
            ("lastTimestamp", event.last_timestamp.is_some()),
            ("count", event.count.is_some_and(|count| count != 0)),
            ("source", source.into_iter().flatten().flatten().any(|part| !part.is_empty())),
        ];
        for (field, _) in deprecated.into_iter().filter(|(_, is_set)| *is_set) {
            errs.invalid(field, "", "needs to be unset");
        }
    }

    fn to_hub(event: events::v1::Event) -> Result<core::v1::Event, Status> {
        Ok(core::v1::Event {
            action: event.action,
            count: event.deprecated_count,
            event_time: event.event_time,
            first_timestamp: event.deprecated_first_timestamp,
            involved_object: event.regarding.unwrap_or_default(),
            last_timestamp: event.deprecated_last_timestamp,
            message: event.note,
            metadata: event.metadata,
            reason: event.reason,
            related: event.related,
            reporting_component: event.reporting_controller,
            reporting_instance: event.reporting_instance,
            series: event.series.map(|series| core::v1::EventSeries {
                count: Some(series.count),
                last_observed_time: Some(series.last_observed_time),
            }),
            source: event.deprecated_source,
            type_: event.type_,
        })
    }

    fn from_hub(event: core::v1::Event) -> Result<events::v1::Event, Status> {
        // The core group allows a series without `lastObservedTime`; this group does not.
        let series = event.series.and_then(|series| {
            Some(events::v1::EventSeries {
                count: series.count.unwrap_or(0),
                last_observed_time: series.last_observed_time?,
            })
        });
        // Unlike the core group, this group omits empty reporting fields.
        let non_empty = |text: Option<String>| text.filter(|text| !text.is_empty());
        Ok(events::v1::Event {
            action: event.action,
            deprecated_count: event.count,
            deprecated_first_timestamp: event.first_timestamp,
            deprecated_last_timestamp: event.last_timestamp,
            deprecated_source: event.source,
            event_time: event.event_time,
            metadata: event.metadata,
            note: event.message,
            reason: event.reason,
            regarding: Some(event.involved_object),
            related: event.related,
            reporting_controller: non_empty(event.reporting_component),
            reporting_instance: non_empty(event.reporting_instance),
            series,
            type_: event.type_,
        })
    }
}

/// Validates that an update changes only the metadata and the series.
fn validate_update(new: &core::v1::Event, old: &core::v1::Event, errs: &mut FieldErrors) {
    text::unchanged(&new.involved_object, &old.involved_object, "involvedObject", errs);
    text::unchanged(&new.related, &old.related, "related", errs);
    let [source, old_source] = [new, old].map(|event| event.source.clone().unwrap_or_default());
    text::unchanged(&source, &old_source, "source", errs);
    text::unchanged(&new.first_timestamp, &old.first_timestamp, "firstTimestamp", errs);
    text::unchanged(&new.last_timestamp, &old.last_timestamp, "lastTimestamp", errs);
    text::unchanged(&new.event_time, &old.event_time, "eventTime", errs);
    text::unchanged(&new.count.unwrap_or(0), &old.count.unwrap_or(0), "count", errs);
    for (field, after, before) in [
        ("reason", &new.reason, &old.reason),
        ("message", &new.message, &old.message),
        ("type", &new.type_, &old.type_),
        ("action", &new.action, &old.action),
        ("reportingController", &new.reporting_component, &old.reporting_component),
        ("reportingInstance", &new.reporting_instance, &old.reporting_instance),
    ] {
        text::unchanged(&after.as_deref().unwrap_or_default(), &before.as_deref().unwrap_or_default(), field, errs);
    }
}
