//! Content negotiation.

use corten_api::names::Names;
use corten_api::protobuf;
use corten_api::status::Status;
use http::header::ACCEPT_ENCODING;
use http::{HeaderMap, header};

use crate::http::request::{Query, Request};

/// The representation of objects in a response (the `as` parameter).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Representation {
    /// Whole objects.
    Object,
    /// A `Table`.
    Table,
    /// `PartialObjectMetadata`.
    Metadata,
    /// The network view of pods and nodes.
    Network,
    /// Aggregated discovery of this version.
    Discovery(&'static str),
}

/// The encoding of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Encoding {
    Json,
    Yaml,
    Protobuf,
}

/// The negotiated encoding and representation of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ResponseFormat {
    pub(crate) representation: Representation,
    pub(crate) encoding: Encoding,
    /// `v1` or `v1beta1` of meta.k8s.io.
    pub(crate) version: &'static str,
}

impl ResponseFormat {
    pub(crate) const JSON: Self =
        Self { representation: Representation::Object, encoding: Encoding::Json, version: "v1" };
}

/// The supported media types, for error messages.
pub(crate) const MEDIA_TYPES: &str = "application/json, application/yaml, application/vnd.kubernetes.protobuf";

/// The encoding and pretty-printing that a request asks for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OutputFormat {
    pub(crate) encoding: Encoding,
    /// Whether to indent JSON.
    pub(crate) pretty: bool,
}

impl OutputFormat {
    /// Reads the format from headers and query. Falls back to JSON if none is acceptable; the handler returns the 406.
    pub(crate) fn from_request(headers: &HeaderMap, query: &Query) -> Self {
        let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
        let encoding = accept(text(header::ACCEPT)).map_or(Encoding::Json, |format| format.encoding);
        let pretty = match query.get("pretty") {
            Some(value) => ["1", "t", "T", "true", "TRUE", "True"].contains(&value),
            None => text(header::USER_AGENT)
                .is_some_and(|agent| ["curl", "Wget", "Mozilla/5.0"].iter().any(|one| agent.starts_with(one))),
        };
        Self { encoding, pretty: pretty && encoding == Encoding::Json }
    }
}

/// Whether the client accepts gzip.
#[must_use]
pub fn accepts_gzip(headers: &HeaderMap) -> bool {
    let weight = |wanted: &str| {
        let values = headers.get_all(ACCEPT_ENCODING).iter().filter_map(|value| value.to_str().ok());
        let mut codings = values.flat_map(|value| value.split(','));
        codings.find_map(|coding| {
            let (name, parameters) = coding.split_once(';').unwrap_or((coding, ""));
            let weight = parameters.trim().strip_prefix("q=").map_or(Some(1.0), |q| q.trim().parse::<f32>().ok());
            name.trim().eq_ignore_ascii_case(wanted).then(|| weight.unwrap_or(0.0))
        })
    };
    weight("gzip").or_else(|| weight("*")).is_some_and(|weight| weight > 0.0)
}

/// Returns the best supported format in an Accept header.
pub(crate) fn accept(header: Option<&str>) -> Result<ResponseFormat, Status> {
    best(header, parse_media_range)
}

/// Removes from the Accept header the media ranges that ask for a whole object in protobuf, which custom resources do
/// not have.
pub(crate) fn exclude_protobuf_objects(headers: &mut HeaderMap) {
    let accept = headers.get(header::ACCEPT).and_then(|value| value.to_str().ok());
    let Some(accept) = accept.filter(|accept| accept.contains(protobuf::MEDIA_TYPE)) else { return };
    let is_excluded = |range: &str| {
        parse_media_range(range).is_some_and(|format| {
            (format.encoding, format.representation) == (Encoding::Protobuf, Representation::Object)
        })
    };
    // An unsupported range takes its place, because an empty header accepts everything.
    let ranges: Vec<&str> =
        accept.split(',').map(|range| if is_excluded(range) { "none/none" } else { range }).collect();
    if let Ok(value) = ranges.join(",").parse() {
        headers.insert(header::ACCEPT, value);
    }
}

/// Whether a list or watch of this resource is for its network view. Authorization and encoding must agree on this.
pub(crate) fn is_network_view(group: &str, resource: &str, query: &Query) -> bool {
    group.is_empty() && ["pods", "nodes"].contains(&resource) && query.get("view") == Some("network")
}

/// Returns the format of a list or watch.
pub(crate) fn collection_format(request: &Request, names: &Names) -> Result<ResponseFormat, Status> {
    if is_network_view(names.group, names.plural, &request.query) {
        return Ok(ResponseFormat { representation: Representation::Network, ..ResponseFormat::JSON });
    }
    accept(request.header(header::ACCEPT))
}

/// Like [`accept`], for kinds that have no `Table` representation, such as reviews.
pub(crate) fn accept_no_table(header: Option<&str>) -> Result<ResponseFormat, Status> {
    best(header, |range| parse_media_range(range).filter(|format| format.representation != Representation::Table))
}

fn best(header: Option<&str>, parse: impl Fn(&str) -> Option<ResponseFormat>) -> Result<ResponseFormat, Status> {
    let Some(header) = header.filter(|header| !header.trim().is_empty()) else { return Ok(ResponseFormat::JSON) };
    // Fast path: most clients list types in order of preference, without weights.
    if !header.contains(";q=") && !header.contains("; q=") && !header.contains('*') {
        return header.split(',').find_map(parse).ok_or_else(not_acceptable);
    }
    let mut ranges: Vec<(&str, f32, bool)> =
        header.split(',').map(|range| (range, weight(range), range.contains('*'))).filter(|one| one.1 > 0.0).collect();
    ranges.sort_by(|left, right| right.1.total_cmp(&left.1).then(left.2.cmp(&right.2)));
    ranges.into_iter().find_map(|(range, ..)| parse(range)).ok_or_else(not_acceptable)
}

fn not_acceptable() -> Status {
    only_accepted(MEDIA_TYPES)
}

/// Returns the error for a media type that cannot be streamed.
pub(crate) fn not_streamable() -> Status {
    only_accepted("application/json;stream=watch, application/vnd.kubernetes.protobuf;stream=watch")
}

fn only_accepted(types: &str) -> Status {
    Status::failure(406, "NotAcceptable", format!("only the following media types are accepted: {types}"))
}

fn weight(range: &str) -> f32 {
    let weight = range.split(';').skip(1).find_map(|part| part.trim().strip_prefix("q=")?.trim().parse().ok());
    weight.filter(|weight: &f32| weight.is_finite()).unwrap_or(1.0)
}

fn parse_media_range(range: &str) -> Option<ResponseFormat> {
    let mut parts = range.split(';').map(str::trim);
    let encoding = match parts.next()? {
        "application/json" | "application/*" | "*/*" => Encoding::Json,
        "application/yaml" => Encoding::Yaml,
        protobuf::MEDIA_TYPE => Encoding::Protobuf,
        _ => return None,
    };
    let (mut shape, mut version, mut group) = ("", "", "");
    for (name, value) in parts.filter_map(|part| part.split_once('=')) {
        match name {
            "as" => shape = value,
            "v" => version = value,
            "g" => group = value,
            _ => {}
        }
    }
    let version = match version {
        "" | "v1" => "v1",
        "v1beta1" => "v1beta1",
        "v2" => "v2",
        "v2beta1" => "v2beta1",
        _ => return None,
    };
    let representation = match (shape, group) {
        ("", _) => Representation::Object,
        ("Table", "meta.k8s.io") if !version.starts_with("v2") => Representation::Table,
        ("PartialObjectMetadata" | "PartialObjectMetadataList", "meta.k8s.io") => Representation::Metadata,
        ("APIGroupDiscoveryList", "apidiscovery.k8s.io") if version.starts_with("v2") => {
            Representation::Discovery(version)
        }
        _ => return None,
    };
    // Table cells are untyped, so they have no protobuf encoding.
    if encoding == Encoding::Protobuf && matches!(representation, Representation::Table | Representation::Discovery(_))
    {
        return None;
    }
    Some(ResponseFormat { representation, encoding, version })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gzip_follows_accept_encoding() {
        let takes = |value: &'static str| {
            let mut headers = HeaderMap::new();
            headers.insert(ACCEPT_ENCODING, http::HeaderValue::from_static(value));
            accepts_gzip(&headers)
        };
        for value in ["gzip", "deflate, GZIP;q=0.5", "*", "*;q=0, gzip", "gzip; q=1"] {
            assert!(takes(value), "{value}");
        }
        for value in ["", "deflate", "gzip;q=0", "gzip; q=0.000, *", "gzip;q=x", "*;q=0", "x-gzip"] {
            assert!(!takes(value), "{value}");
        }
        assert!(!accepts_gzip(&HeaderMap::new()));
    }

    fn negotiated(header: &str) -> ResponseFormat {
        accept(Some(header)).expect("a form")
    }

    #[test]
    fn first_supported_format_wins() {
        let table = "application/json;as=Table;v=v1;g=meta.k8s.io,application/json;as=Table;v=v1beta1;g=meta.k8s.io,application/json";
        assert_eq!(negotiated(table).representation, Representation::Table);
        assert_eq!(negotiated("application/vnd.kubernetes.protobuf,application/json").encoding, Encoding::Protobuf);
        assert_eq!(negotiated("application/cbor,application/json"), ResponseFormat::JSON);
        assert_eq!(accept(None).expect("fine"), ResponseFormat::JSON);
        assert_eq!(negotiated(""), ResponseFormat::JSON);
        assert_eq!(negotiated("*/*"), ResponseFormat::JSON);
        assert_eq!(negotiated("application/yaml").encoding, Encoding::Yaml);
        assert_eq!(accept(Some("text/html")).expect_err("none").code, 406);
        let discovery = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,application/json";
        assert_eq!(negotiated(discovery).representation, Representation::Discovery("v2"));
    }

    #[test]
    fn weights_count_and_wildcards_come_last() {
        assert_eq!(negotiated("application/json;q=0.5, application/yaml").encoding, Encoding::Yaml);
        assert_eq!(negotiated("*/*,application/vnd.kubernetes.protobuf").encoding, Encoding::Protobuf);
        assert_eq!(accept(Some("application/json;q=0")).expect_err("none").code, 406);
        assert_eq!(negotiated("application/yaml;q=nan,application/json;q=0.1").encoding, Encoding::Yaml);
    }

    #[test]
    fn accept_no_table_skips_tables() {
        let table = "application/json;as=Table;v=v1;g=meta.k8s.io";
        assert_eq!(accept_no_table(Some(table)).expect_err("none").code, 406);
        assert_eq!(accept_no_table(Some(&format!("{table},application/json"))).expect("fine"), ResponseFormat::JSON);
    }

    #[test]
    fn tables_are_not_served_as_protobuf() {
        let format = negotiated(
            "application/vnd.kubernetes.protobuf;as=Table;v=v1;g=meta.k8s.io,application/json;as=Table;v=v1;g=meta.k8s.io",
        );
        assert_eq!((format.encoding, format.representation), (Encoding::Json, Representation::Table));
        let partial = negotiated("application/vnd.kubernetes.protobuf;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io");
        assert_eq!((partial.encoding, partial.representation), (Encoding::Protobuf, Representation::Metadata));
    }
}
