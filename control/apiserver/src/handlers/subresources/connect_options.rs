//! The options object of a connection, such as PodExecOptions, which admission sees in place of the request URL.

use corten_api::status::Status;
use corten_kinds::Subresource;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use super::exec_user;
use crate::handlers::proxy;
use crate::http::request::{Query, Request, decode_path};
use crate::http::route::Target;

/// The stream options, each with its name at the kubelet. Both names reach the kubelet, so admission must see both.
const STREAMS: [(&str, &str); 4] = [("stdin", "input"), ("stdout", "output"), ("stderr", "error"), ("tty", "tty")];
/// An extension of attach: lists the streams that the client wants from the start of the container.
const FROM_START: &str = "fromStart";
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Returns the options of a request. Fields with their zero value are omitted.
pub(super) fn from_request(request: &Request, target: &Target) -> Value {
    let query = &request.query;
    let (name, mut fields) = match target.subresource {
        Some(Subresource::Exec) => {
            let command = query.all(exec_user::command_parameter(query));
            ("Exec", vec![("command", json!(command)), ("user", query.get("user").unwrap_or_default().into())])
        }
        Some(Subresource::Attach) => ("Attach", Vec::new()),
        Some(Subresource::PortForward) => {
            let ports = query.all("ports").iter().chain(query.all("port")).flat_map(|ports| ports.split(','));
            ("PortForward", vec![("ports", ports.filter_map(|port| port.trim().parse::<i32>().ok()).collect())])
        }
        _ => ("Proxy", vec![("path", decode_path(proxy::split_path(request, target).1).into())]),
    };
    if matches!(name, "Exec" | "Attach") {
        let is_listed = |stream: &str| query.all(FROM_START).iter().any(|listed| listed == stream);
        let is_set = |stream, alias| query.flag(stream) || query.flag(alias) || is_listed(stream);
        fields.extend(STREAMS.map(|(stream, alias)| (stream, is_set(stream, alias).into())));
        fields.push(("container", query.get("container").unwrap_or_default().into()));
    }
    let mut options = json!({"kind": format!("{}{name}Options", target.kind.names().kind), "apiVersion": "v1"});
    for (field, value) in fields {
        if ![json!(false), json!(""), json!([])].contains(&value) {
            options[field] = value;
        }
    }
    options
}

/// Rewrites the URL of a request to carry options that admission changed.
pub(super) fn apply(options: &Value, request: &mut Request, target: &Target) -> Result<(), Status> {
    let escape = |value: &Value| match value {
        Value::String(text) => utf8_percent_encode(text, ESCAPED).to_string(),
        other => utf8_percent_encode(&other.to_string(), ESCAPED).to_string(),
    };
    let url = if target.subresource == Some(Subresource::Proxy) {
        let path = options.get("path").map(escape).unwrap_or_default();
        let query = request.uri.query().map(|query| format!("?{query}")).unwrap_or_default();
        format!("{}/{}{query}", proxy::split_path(request, target).0, path.trim_start_matches('/'))
    } else {
        let mut pairs = Vec::new();
        for field in STREAMS.map(|(stream, _)| stream).into_iter().chain(["container", "command", "ports", "user"]) {
            let values = match &options[field] {
                Value::Null | Value::Bool(false) => &[],
                Value::Array(values) => values.as_slice(),
                value => std::slice::from_ref(value),
            };
            pairs.extend(values.iter().map(|value| match field {
                "command" if options["user"].is_string() => format!("{}={}", exec_user::COMMAND, escape(value)),
                "stdin" | "stdout" | "stderr" if request.query.has(FROM_START) => format!("{FROM_START}={field}"),
                _ => format!("{field}={}", escape(value)),
            }));
        }
        format!("{}?{}", request.uri.path(), pairs.join("&"))
    };
    request.uri =
        url.parse().map_err(|error| Status::internal(format!("admission produced an invalid URL: {error}")))?;
    request.query = Query::parse(request.uri.query());
    Ok(())
}
