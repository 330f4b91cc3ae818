//! `/version`.

use serde_json::{Value, json};

/// The Kubernetes version that is served.
pub const KUBERNETES_VERSION: &str = "v1.36.0+corten";
/// The minimum compatibility minor version.
const COMPATIBLE_MINOR: &str = "35";

/// Returns the version and build information.
pub(crate) fn version() -> Value {
    let mut parts = KUBERNETES_VERSION.trim_start_matches('v').split('.');
    let (major, minor) = (parts.next(), parts.next());
    json!({
        "major": major, "minor": minor,
        "emulationMajor": major, "emulationMinor": minor,
        "minCompatibilityMajor": major, "minCompatibilityMinor": COMPATIBLE_MINOR,
        "gitVersion": KUBERNETES_VERSION, "gitCommit": "", "gitTreeState": "clean", "buildDate": "", "goVersion": "",
        "compiler": "rustc", "platform": platform(),
    })
}

/// Returns the platform as `GOOS/GOARCH`, such as `linux/amd64`.
pub(crate) fn platform() -> String {
    let machine = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    format!("{}/{machine}", std::env::consts::OS)
}
