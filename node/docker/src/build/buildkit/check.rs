//! `docker build --check`: the frontend's request `frontend.lint`, whose result is only metadata.

use std::collections::HashMap;
use std::sync::Arc;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use corten_build::{Finding, Request};
use serde_json::{Value, json};

use crate::build::backend;
use crate::build::job::Job;
use crate::build::progress::error_text;
use crate::error::Result;

/// Runs the build checks. An invalid Dockerfile is a result too.
pub(super) async fn run(job: Job, request: Request) -> Result<HashMap<String, Vec<u8>>> {
    let data = BASE64_STANDARD.encode(&request.dockerfile);
    let mut result =
        json!({"sources": [{"filename": request.dockerfile_name, "language": "Dockerfile", "data": data}]});
    let builds = Arc::clone(&job.builds);
    let checked = backend(&builds).await?.builder.check(request, Arc::new(job)).await;
    match &checked {
        Ok(findings) => {
            let warning = |Finding { rule, detail, lines }: &Finding| json!({"ruleName": rule, "detail": detail, "location": location(*lines)});
            result["warnings"] = findings.iter().map(warning).collect();
        }
        Err(error) => {
            let location = error.location.as_ref().map_or_else(|| json!({}), |at| location((at.line, at.end_line)));
            result["buildError"] = json!({"message": error_text(error), "location": location});
        }
    }
    let status = if checked.is_ok_and(|findings| findings.is_empty()) { "0" } else { "1" };
    let metadata = [("result.json", result.to_string()), ("result.statuscode", status.to_owned())];
    Ok(metadata.into_iter().map(|(key, value)| (key.to_owned(), value.into_bytes())).collect())
}

fn location((first, last): (usize, usize)) -> Value {
    json!({"ranges": [{"start": {"line": first}, "end": {"line": last}}]})
}
