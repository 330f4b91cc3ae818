//! OpenAPI operation parameters.

use serde_json::{Map, Value, json};

use super::definitions::SpecVersion;

/// A path or query parameter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Parameter {
    pub(super) name: &'static str,
    kind: &'static str,
    location: &'static str,
    description: &'static str,
}

const fn query(name: &'static str, kind: &'static str, description: &'static str) -> Parameter {
    Parameter { name, kind, location: "query", description }
}

const fn path(name: &'static str, description: &'static str) -> Parameter {
    Parameter { name, kind: "string", location: "path", description }
}

pub(super) const NAME: Parameter = path("name", "Name of the object.");
pub(super) const NAMESPACE: Parameter = path("namespace", "Namespace of the object.");
/// The path suffix of a proxy request.
pub(super) const PROXY_PATH: Parameter = path("path", "Path on the server behind the proxy.");
pub(super) const PRETTY: Parameter = query("pretty", "string", "Whether to pretty-print the response.");

const DRY_RUN: Parameter =
    query("dryRun", "string", "If All, the request is fully processed but nothing is persisted.");
const FIELD_VALIDATION: Parameter = query(
    "fieldValidation",
    "string",
    "Handling of unknown and duplicate fields: Strict rejects them, Warn (the default) warns, Ignore drops them.",
);
const FIELD_MANAGER: Parameter =
    query("fieldManager", "string", "Name of the field manager to record in managedFields.");
const CONTINUE: Parameter =
    query("continue", "string", "Token for the next page of a list, from the metadata of the previous page.");
const FIELD_SELECTOR: Parameter = query("fieldSelector", "string", "Selects objects by values of their fields.");
const LABEL_SELECTOR: Parameter = query("labelSelector", "string", "Selects objects by their labels.");
const LIMIT: Parameter = query("limit", "integer", "Maximum number of objects per page of a list.");
const VERSION: Parameter =
    query("resourceVersion", "string", "Requested resource version, interpreted according to resourceVersionMatch.");
const VERSION_MATCH: Parameter =
    query("resourceVersionMatch", "string", "How resourceVersion is applied: Exact or NotOlderThan.");
const INITIAL: Parameter = query(
    "sendInitialEvents",
    "boolean",
    "Whether a watch begins with events for all existing objects, followed by a bookmark.",
);
const TIMEOUT: Parameter = query("timeoutSeconds", "integer", "Timeout of the list or watch, in seconds.");

pub(super) const LIST: &[Parameter] = &[
    query("allowWatchBookmarks", "boolean", "Whether a watch may send bookmark events, which report its progress."),
    CONTINUE,
    FIELD_SELECTOR,
    LABEL_SELECTOR,
    LIMIT,
    VERSION,
    VERSION_MATCH,
    INITIAL,
    TIMEOUT,
    query("watch", "boolean", "Whether to stream changes to the objects instead of listing them."),
];

pub(super) const WRITE: &[Parameter] = &[DRY_RUN, FIELD_MANAGER, FIELD_VALIDATION];

pub(super) const PATCH: &[Parameter] = &[
    DRY_RUN,
    FIELD_MANAGER,
    FIELD_VALIDATION,
    query("force", "boolean", "Whether an apply takes over fields that other managers own."),
];

const GRACE: Parameter = query("gracePeriodSeconds", "integer", "Grace period in seconds; 0 deletes immediately.");
const UNREADABLE: Parameter = query(
    "ignoreStoreReadErrorWithClusterBreakingPotential",
    "boolean",
    "Whether to delete an object that cannot be read from the store, skipping the steps that need its content.",
);
const ORPHAN: Parameter =
    query("orphanDependents", "boolean", "Deprecated: use propagationPolicy. Whether to orphan dependents.");
const PROPAGATION: Parameter =
    query("propagationPolicy", "string", "Garbage collection policy for dependents: Orphan, Background or Foreground.");

pub(super) const DELETE: &[Parameter] = &[DRY_RUN, GRACE, UNREADABLE, ORPHAN, PROPAGATION];

pub(super) const DELETE_COLLECTION: &[Parameter] = &[
    CONTINUE,
    DRY_RUN,
    FIELD_SELECTOR,
    GRACE,
    UNREADABLE,
    LABEL_SELECTOR,
    LIMIT,
    ORPHAN,
    PROPAGATION,
    VERSION,
    VERSION_MATCH,
    INITIAL,
    TIMEOUT,
];

const CONTAINER: Parameter = query("container", "string", "Container name; optional if the pod has only one.");
const STDERR: Parameter = query("stderr", "boolean", "Whether to redirect the standard error stream.");
const STDIN: Parameter = query("stdin", "boolean", "Whether to redirect the standard input stream.");
const STDOUT: Parameter = query("stdout", "boolean", "Whether to redirect the standard output stream.");
const TTY: Parameter = query("tty", "boolean", "Whether to allocate a TTY.");

pub(super) const ATTACH: &[Parameter] = &[CONTAINER, STDERR, STDIN, STDOUT, TTY];
pub(super) const EXEC: &[Parameter] =
    &[query("command", "string", "The command, one parameter per argument."), CONTAINER, STDERR, STDIN, STDOUT, TTY];
pub(super) const PORT_FORWARD: &[Parameter] = &[query("ports", "integer", "Ports of the pod to forward.")];
pub(super) const PROXY: &[Parameter] = &[query("path", "string", "Path on the server behind the proxy.")];
pub(super) const LOG: &[Parameter] = &[
    CONTAINER,
    query("follow", "boolean", "Whether to stream new log output."),
    query("insecureSkipTLSVerifyBackend", "boolean", "Whether to skip verification of the node's certificate."),
    query("limitBytes", "integer", "Maximum number of bytes to return."),
    query("previous", "boolean", "Whether to return the logs of the previous container instance."),
    query("sinceSeconds", "integer", "Return only logs newer than this many seconds."),
    query("stream", "string", "Which stream: All, Stdout or Stderr."),
    query("tailLines", "integer", "Number of lines to return from the end of the log."),
    query("timestamps", "boolean", "Whether to prefix each line with its timestamp."),
];

impl Parameter {
    /// Whether a v2 document declares the parameter once and references it. kubectl up to 1.26 needs `dryRun` and
    /// `fieldValidation` inline.
    fn is_shared(self) -> bool {
        self != NAME && self != DRY_RUN && self != FIELD_VALIDATION
    }

    fn describe(self, form: SpecVersion) -> Value {
        let mut parameter = json!({"name": self.name, "in": self.location, "description": self.description});
        if let Some(map) = parameter.as_object_mut() {
            if self.location == "path" {
                map.insert("required".to_owned(), true.into());
            }
            match form {
                SpecVersion::V2 => {
                    map.insert("type".to_owned(), self.kind.into());
                    map.insert("uniqueItems".to_owned(), true.into());
                }
                SpecVersion::V3 => {
                    drop(map.insert("schema".to_owned(), json!({"type": self.kind, "uniqueItems": true})));
                }
            }
        }
        parameter
    }

    /// Name of a shared parameter in a v2 document.
    fn key(self) -> String {
        let suffix = if self.location == "path" { "-path" } else { "" };
        format!("{}{suffix}", self.name)
    }
}

/// The parameters of an operation or a path.
pub(super) fn list(parameters: &[Parameter], form: SpecVersion) -> Vec<Value> {
    let describe = |parameter: &Parameter| match form {
        SpecVersion::V2 if parameter.is_shared() => json!({"$ref": format!("#/parameters/{}", parameter.key())}),
        _ => parameter.describe(form),
    };
    parameters.iter().map(describe).collect()
}

/// All shared parameters of a v2 document.
pub(super) fn shared() -> Map<String, Value> {
    let lists = [LIST, WRITE, PATCH, DELETE, DELETE_COLLECTION, ATTACH, EXEC, PORT_FORWARD, PROXY, LOG];
    let singles = [NAMESPACE, PROXY_PATH, PRETTY];
    let all = lists.into_iter().flatten().chain(&singles).filter(|parameter| parameter.is_shared());
    let mut shared: Vec<(String, Value)> =
        all.map(|parameter| (parameter.key(), parameter.describe(SpecVersion::V2))).collect();
    shared.sort_by(|(a, _), (b, _)| a.cmp(b));
    shared.dedup_by(|(a, _), (b, _)| a == b);
    shared.into_iter().collect()
}
