//! The log driver of a container, and its options.

use std::path::{Path, PathBuf};

use corten_runtime::LogLimits;
use regex::Regex;

use super::config::{Config, HostConfig, LogConfig, items};
use crate::error::{Error, Result};
use crate::filters::Labels;

/// The first is the default.
pub(crate) const DRIVERS: [&str; 3] = ["json-file", "local", "none"];
/// The other drivers that Docker has without plugins.
const UNSUPPORTED_DRIVERS: [&str; 7] = ["awslogs", "fluentd", "gcplogs", "gelf", "journald", "splunk", "syslog"];
/// Options that are common in compose files and do not change what `docker logs` prints. They cause a warning.
const WITHOUT_EFFECT: [&str; 4] = ["compress", "max-buffer-size", "mode", "tag"];

/// Fills in the default driver, checks the options, and returns warnings.
pub(super) fn check(log: &mut LogConfig) -> Result<Vec<String>> {
    if log.driver.is_empty() {
        DRIVERS[0].clone_into(&mut log.driver);
    }
    let driver = log.driver.as_str();
    if UNSUPPORTED_DRIVERS.contains(&driver) {
        return Err(Error::unsupported(format_args!("the log driver {driver} (valid: {})", DRIVERS.join(", "))));
    }
    if !DRIVERS.contains(&driver) {
        return Err(Error::bad_request(format!(
            "error looking up logging plugin {driver}: plugin {driver:?} not found"
        )));
    }
    limits(log, LogLimits::default())?;
    let unused = log.config.keys().filter(|key| WITHOUT_EFFECT.contains(&key.as_str()));
    Ok(unused.map(|key| format!("The log option {key} has no effect in Corten.")).collect())
}

/// Returns the log file; `None` if output is discarded.
pub(super) fn path(host: &HostConfig, dir: &Path) -> Option<PathBuf> {
    (host.log_config.driver != "none").then(|| dir.join("container.log"))
}

/// Applies the options to the node's rotation limits.
pub(super) fn limits(log: &LogConfig, mut limits: LogLimits) -> Result<LogLimits> {
    if log.driver == "none" {
        // The null device must never be rotated.
        return Ok(LogLimits { size: u64::MAX, ..limits });
    }
    for (key, value) in &log.config {
        let invalid = || Error::bad_request(format!("invalid value {value:?} for the log option {key}"));
        match key.as_str() {
            "max-size" => {
                limits.size = corten_base::size::parse_decimal(value).filter(|size| *size > 0).ok_or_else(invalid)?;
            }
            // Rotation needs a second file.
            "max-file" => {
                limits.files = value.parse::<u64>().ok().filter(|files| *files > 0).ok_or_else(invalid)?.max(2);
            }
            "labels-regex" | "env-regex" => drop(Regex::new(value).map_err(|_| invalid())?),
            "labels" | "env" => {}
            key if WITHOUT_EFFECT.contains(&key) => {}
            _ => return Err(Error::bad_request(format!("unknown log opt '{key}' for {} log driver", log.driver))),
        }
    }
    Ok(limits)
}

/// Returns the labels and variables that the options select, as `docker logs --details` prints them.
pub(super) fn details(log: &LogConfig, config: &Config) -> String {
    let env = items(&config.env).iter().filter_map(|entry| entry.split_once('='));
    let env: Labels = env.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    let mut selected = Labels::new();
    for (option, available) in [("labels", config.labels.clone()), ("env", env)] {
        let names = log.config.get(option).map_or("", String::as_str);
        let pattern = log.config.get(&format!("{option}-regex")).and_then(|pattern| Regex::new(pattern).ok());
        selected.extend(available.into_iter().filter(|(key, _)| {
            names.split(',').any(|name| name == key) || pattern.as_ref().is_some_and(|pattern| pattern.is_match(key))
        }));
    }
    url::form_urlencoded::Serializer::new(String::new()).extend_pairs(selected).finish().replace('&', ",")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::http::go_json::from_value;

    #[test]
    fn log_sizes_have_decimal_units() {
        let log = from_value(json!({"Config": {"max-size": "1.5MB"}})).unwrap();
        assert_eq!(limits(&log, LogLimits::default()).unwrap().size, 1_500_000);
    }

    #[test]
    fn options_are_applied_reported_or_refused() {
        for (log, expected) in [
            (json!({"Config": {"max-size": "1m", "labels": "a"}}), ""),
            (json!({"Config": {"tag": "x"}}), "The log option tag has no effect in Corten."),
            (json!({"Config": {"color": "x"}}), "unknown log opt 'color' for json-file log driver"),
            (json!({"Config": {"env-regex": "("}}), "invalid value \"(\" for the log option env-regex"),
            (
                json!({"Type": "syslog"}),
                "the log driver syslog (valid: json-file, local, none) is not supported by Corten",
            ),
        ] {
            let result = check(&mut from_value(log).unwrap());
            assert_eq!(result.map_or_else(|error| error.message, |warnings| warnings.concat()), expected);
        }
    }

    #[test]
    fn details_are_selected_by_name_or_pattern_and_escaped() {
        let log = from_value(json!({"Config": {"labels": "b,missing", "env-regex": "^A"}})).unwrap();
        let config = from_value(json!({"Labels": {"b": "1,2&3", "c": ""}, "Env": ["AB=x y", "BA=z"]})).unwrap();
        assert_eq!(details(&log, &config), "AB=x+y,b=1%2C2%263");
    }
}
