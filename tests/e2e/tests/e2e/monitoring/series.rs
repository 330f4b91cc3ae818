//! Reads the metrics history.

use std::time::Duration;

use anyhow::{Result, ensure};
use corten_testkit::{Sandbox, eventually};
use serde_json::Value;

/// A pod's first rate needs two samples, which are 15 s apart.
pub(super) const SAMPLE_TIMEOUT: Duration = Duration::from_secs(60);
pub(super) const PODS: &str = "/corten/v1/metrics/namespaces/demo/pods";

/// Waits until a series of a pod in the namespace `demo` has a point above `min`.
pub(crate) fn wait_for_point(server: &Sandbox, pod: &str, series: &str, min: f64) -> Result<()> {
    eventually(&format!("{series} of {pod} exceeds {min}"), SAMPLE_TIMEOUT, || {
        let history = history(server, &format!("{PODS}/{pod}?since=600"))?;
        ensure!(points(&history, series).iter().any(|(_, value)| *value > min), "{history}");
        Ok(())
    })
}

pub(super) fn history(server: &Sandbox, path: &str) -> Result<Value> {
    Ok(serde_json::from_str(&server.kubectl(["get", "--raw", path]).run()?)?)
}

/// Returns the times and values of a series, without its gaps.
pub(super) fn points(history: &Value, series: &str) -> Vec<(u64, f64)> {
    let number = |name: &str| history[name].as_u64().unwrap_or(0);
    let values = (0..).zip(history["series"][series].as_array().into_iter().flatten());
    values.filter_map(|(index, value)| Some((number("start") + index * number("step"), value.as_f64()?))).collect()
}
