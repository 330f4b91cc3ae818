//! Table column definitions and cell formatting.

use std::collections::BTreeMap;
use std::fmt::Write;

use corten_api::api::core::v1::PodSpec;
use corten_api::meta::{LabelSelector, Time};
use corten_base::Timestamp;

use crate::ColumnHead;

/// A string column.
pub(crate) const fn column(title: &'static str) -> ColumnHead<'static> {
    ColumnHead { title, kind: "string", format: "", description: "", priority: 0 }
}

/// An integer column.
pub(crate) const fn number(title: &'static str) -> ColumnHead<'static> {
    ColumnHead { title, kind: "integer", format: "", description: "", priority: 0 }
}

/// A boolean column.
pub(crate) const fn boolean(title: &'static str) -> ColumnHead<'static> {
    ColumnHead { title, kind: "boolean", format: "", description: "", priority: 0 }
}

/// The second column of upstream's default table; holds the creation timestamp.
pub(crate) const CREATED_AT: ColumnHead =
    ColumnHead { title: "Created At", kind: "date", format: "", description: "", priority: 0 };

/// The first column.
pub(crate) const NAME: ColumnHead =
    ColumnHead { title: "Name", kind: "string", format: "name", description: "", priority: 0 };

/// The time since the object was created.
pub(crate) const AGE: ColumnHead = column("Age");

/// A column that is shown with `-o wide`.
pub(crate) const fn wide(title: &'static str) -> ColumnHead<'static> {
    ColumnHead { title, kind: "string", format: "", description: "", priority: 1 }
}

/// Formats the time since a timestamp as `kubectl` does: `5m20s`, `3d4h`; `<unknown>` if there is none.
pub(crate) fn age(since: Option<&Time>, now: Timestamp) -> String {
    since.map_or_else(|| "<unknown>".to_owned(), |since| human_duration((now.as_second()) - since.0.as_second()))
}

/// Formats a timestamp as RFC 3339.
pub(crate) fn format_time(at: Option<&Time>) -> String {
    at.map_or_else(|| "<unknown>".to_owned(), |at| at.0.to_string())
}

/// Formats seconds with at most two units, like `HumanDuration` in k8s.io/apimachinery/pkg/util/duration.
pub(crate) fn human_duration(seconds: i64) -> String {
    let pair = |large: i64, large_unit: &str, small: i64, small_unit: &str| match small {
        0 => format!("{large}{large_unit}"),
        small => format!("{large}{large_unit}{small}{small_unit}"),
    };
    let (minutes, hours) = (seconds / 60, seconds / 3600);
    let (days, years) = (hours / 24, hours / 24 / 365);
    match seconds {
        ..-1 => "<invalid>".to_owned(),
        -1 => "0s".to_owned(),
        _ if minutes < 2 => format!("{seconds}s"),
        _ if minutes < 10 => pair(minutes, "m", seconds % 60, "s"),
        _ if minutes < 180 => format!("{minutes}m"),
        _ if hours < 8 => pair(hours, "h", minutes % 60, "m"),
        _ if hours < 48 => format!("{hours}h"),
        _ if hours < 192 => pair(days, "d", hours % 24, "h"),
        _ if years < 2 => format!("{days}d"),
        _ if years < 8 => pair(years, "y", days % 365, "d"),
        _ => format!("{years}y"),
    }
}

/// Replaces an empty string with `<none>`.
pub(crate) fn or_none(text: String) -> String {
    if text.is_empty() { "<none>".to_owned() } else { text }
}

/// Formats labels as `a=b,c=d`.
pub(crate) fn labels(map: Option<&BTreeMap<String, String>>) -> String {
    let pairs = map.into_iter().flatten().map(|(key, value)| format!("{key}={value}"));
    or_none(pairs.collect::<Vec<_>>().join(","))
}

/// A label selector as `kubectl` shows it.
pub(crate) fn selector(selector: &LabelSelector) -> String {
    or_none(
        corten_api::selector::Labels::from_selector(selector)
            .map_or_else(|_| "<error>".to_owned(), |labels| labels.to_string()),
    )
}

/// Names and images of containers.
pub(crate) fn containers(spec: Option<&PodSpec>) -> (String, String) {
    let containers = spec.map_or(&[][..], |spec| &spec.containers);
    let join = |texts: Vec<&str>| texts.join(",");
    (
        join(containers.iter().map(|container| container.name.as_str()).collect()),
        join(containers.iter().map(|container| container.image.as_deref().unwrap_or_default()).collect()),
    )
}

/// Joins the first `max` items and counts the rest: `a,b,c + 2 more...`.
pub(crate) fn join_truncated(items: &[String], max: usize) -> String {
    let mut text = items.iter().take(max).cloned().collect::<Vec<_>>().join(",");
    if items.len() > max {
        let _ = write!(text, " + {} more...", items.len() - max);
    }
    or_none(text)
}

#[cfg(test)]
mod tests {
    #[test]
    fn durations_are_formatted_like_kubectl() {
        let cases = [
            (-5, "<invalid>"),
            (-1, "0s"),
            (0, "0s"),
            (119, "119s"),
            (120, "2m"),
            (125, "2m5s"),
            (600, "10m"),
            (10_799, "179m"),
            (10_800, "3h"),
            (12_000, "3h20m"),
            (28_800, "8h"),
            (172_799, "47h"),
            (172_800, "2d"),
            (180_000, "2d2h"),
            (691_200, "8d"),
            (63_072_000, "2y"),
            (63_158_400, "2y1d"),
            (252_288_000, "8y"),
        ];
        for (seconds, text) in cases {
            assert_eq!(super::human_duration(seconds), text);
        }
    }
}
