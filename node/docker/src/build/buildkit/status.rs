//! Errors as gRPC statuses.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bollard_buildkit_proto::google::protobuf::Any;
use bollard_buildkit_proto::google::rpc;
use prost::Message;
use serde_json::json;
use tonic::{Code, Status};

use crate::build::progress::error_text;
use crate::error::Error;

/// The type of the detail from which clients print the lines around an error. Its value is JSON.
const SOURCE_TYPE: &str = "github.com/moby/buildkit/errdefs.Source+json";
/// Details travel in a header, so a larger Dockerfile is left out.
const MAX_SOURCE_BYTES: usize = 256 << 10;

/// Clients print the message of an `Unknown` status without a prefix.
impl From<Error> for Status {
    fn from(error: Error) -> Self {
        Self::unknown(error.message)
    }
}

pub(super) fn from_build_error(error: &corten_build::Error, dockerfile: &[u8]) -> Status {
    let Some(at) = error.location.as_ref().filter(|_| dockerfile.len() <= MAX_SOURCE_BYTES) else {
        return Status::unknown(error.to_string());
    };
    let ranges: Vec<_> =
        (at.line..=at.end_line).map(|line| json!({"start": {"line": line}, "end": {"line": line}})).collect();
    let info = json!({"filename": at.file, "data": BASE64_STANDARD.encode(dockerfile), "language": "Dockerfile"});
    let value = json!({"info": info, "ranges": ranges}).to_string().into_bytes();
    let details = vec![Any { type_url: SOURCE_TYPE.to_owned(), value }];
    from_message(rpc::Status { code: Code::Unknown.into(), message: error_text(error), details })
}

pub(super) fn from_message(status: rpc::Status) -> Status {
    let details = status.encode_to_vec().into();
    Status::with_details(status.code.into(), status.message, details)
}
