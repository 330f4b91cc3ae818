//! The messages of node agents and container runtimes: Corten, the kubelet, containerd and CRI-O.

use corten_admin_api::images::{LOST, UNAVAILABLE};
use corten_api::quantity::Quantity;
use corten_client::EventCode;

use super::{Code, between};

/// Returns the code that an earlier release would have sent with an event.
pub(crate) fn event_code(reason: &str, message: &str) -> Option<EventCode> {
    Some(match reason {
        "VolumeOverClaim" => {
            let used = between(message, "holds ", ",")?.parse::<Quantity>().ok()?;
            EventCode::VolumeOverClaim { used_bytes: used.units().try_into().ok()? }
        }
        "VolumeResizeFailed" if message.starts_with("on node ") => EventCode::VolumeFailedOnNode,
        _ if let Some(path) = between(message, "the volume's data is missing: path \"", "\"") => {
            EventCode::VolumeDataMissing { path: path.into() }
        }
        _ if message.contains(": on node ") => EventCode::VolumeFailedOnNode,
        _ if message.contains(": the data source ") => EventCode::DataSourceUnavailable,
        _ => return None,
    })
}

codes! {
    /// Why an image cannot be pulled.
    PullFailure {
        Lost: [LOST],
        HoldersDown: [UNAVAILABLE],
        Denied: [
            "401 unauthorized", "403 forbidden", "access denied", "authorization failed", "unauthorized:",
            "no basic auth",
        ],
        NotFound: ["404 not found", ": not found", "manifest unknown", "name unknown"],
        Unreachable: [
            "cannot connect to", "connection to", "cannot verify", "speaks plain http", "timed out", "dial tcp",
            "no such host", "x509:", "http response to https client",
        ],
    }
}

impl PullFailure {
    pub(crate) fn parse(message: &str) -> Option<Self> {
        // With mirrors, the message has a part for each endpoint, and the registry itself is the last.
        let last = message.rsplit("; http").next().unwrap_or_default().to_lowercase();
        [Self::Lost, Self::HoldersDown].into_iter().find(|code| code.is_in(message)).or_else(|| Self::find(&last))
    }
}

/// Returns the message of a failed pull without its beginning, which repeats the image.
pub(crate) fn pull_detail(message: &str) -> &str {
    message.split_once("failed to resolve reference: ").map_or(message, |(_, detail)| detail)
}

codes! {
    /// What the lowercase message of a failed start says.
    StartError {
        NoCommand: ["no command specified"],
        CannotExecute: [
            "executable file not found", "exec…no such file", "exec…permission denied", "exec format",
            "exec…a directory",
        ],
        WrongFormat: ["exec format"],
        PermissionDenied: ["permission denied"],
        NotInPath: ["in $path"],
        NoSuchFile: ["no such file"],
        /// The runtime has failed before it asked the kernel to execute the program.
        LookupFailed: ["stat "],
    }
}

/// Returns the program that the message of a failed start names.
pub(crate) fn program(message: &str) -> Option<&str> {
    between(message, "\"", "\"")
}

pub(crate) fn requires_non_root(message: &str) -> bool {
    message.contains("runAsNonRoot")
}

/// Something that a pod refers to, and that does not exist. The first field is the kind.
pub(crate) enum MissingReference<'a> {
    Object(&'static str, &'a str),
    /// The name of the object, and the key.
    Key(&'static str, &'a str, &'a str),
    /// The name of the pod's volume, and the key.
    KeyOfVolume(&'static str, &'a str, &'a str),
}

impl<'a> MissingReference<'a> {
    pub(crate) fn parse(message: &'a str) -> Option<Self> {
        let kind = |is_secret| if is_secret { "Secret" } else { "ConfigMap" };
        if let Some(key) = between(message, "couldn't find key ", " in ") {
            return Some(Self::Key(kind(message.contains(" in Secret ")), message.rsplit('/').next()?, key));
        }
        if let Some((_, rest)) = message.split_once(" references non-existent ") {
            let (source, key) = rest.split_once(" key: ")?;
            return Some(Self::KeyOfVolume(kind(source == "secret"), volume(message)?, key));
        }
        ["ConfigMap", "Secret"].into_iter().find_map(|kind| {
            let name = between(message, &format!("{} \"", kind.to_lowercase()), "\"")?;
            message.contains(&format!("\"{name}\" not found")).then_some(Self::Object(kind, name))
        })
    }
}

/// Returns the volume that the message of a failed mount names.
pub(crate) fn volume(message: &str) -> Option<&str> {
    between(message, "for volume \"", "\"")
}

codes! {
    /// The probe that an `Unhealthy` event is about.
    ProbeKind {
        Readiness: ["Readiness"],
        Liveness: ["Liveness"],
        Startup: ["Startup"],
    }
}

impl ProbeKind {
    pub(crate) fn parse(message: &str) -> Option<Self> {
        Self::find(message.split(' ').next()?)
    }
}

/// Returns the error of a probe that could not be executed.
pub(crate) fn probe_error(message: &str) -> Option<&str> {
    Some(message.split_once(" probe errored")?.1)
}

codes! {
    /// What the lowercase message of a failed probe says.
    ProbeFailure {
        Refused: ["refused"],
        NoProgram: ["executable file not found", "\": stat ", "command not found"],
        NoNamedPort: [": port …not found$"],
        NoTls: ["corrupt message", "http response to https"],
        NotFound: ["statuscode: 404"],
        Unauthorized: ["statuscode: 401", "statuscode: 403"],
        BadRequest: ["statuscode: 400"],
        TimedOut: ["timed out", "timeout", "deadline"],
    }
}

codes! {
    /// Why a node has evicted a pod.
    Eviction {
        Memory: ["emory"],
        StorageLimit: ["limit"],
    }
}

/// Whether the message of the problem `PeerUnreachable` lists a node.
pub(crate) fn lists_peer(message: &str, node: &str) -> bool {
    message.contains(&format!(" {node} ("))
}
