//! The `create` verb.

use corten_api::status::Status;
use http::StatusCode;
use http::header::ACCEPT;
use serde_json::Value;

use crate::encoding::{decode, encode};
use crate::http::negotiate;
use crate::http::request::Request;
use crate::http::response::Response;
use crate::http::route::Target;
use crate::storage::placeholder;
use crate::write::managed_fields::{FieldManager, Tracking};
use crate::write::{Pipeline, Write};

pub(crate) async fn create(pipeline: &Pipeline, request: &Request, target: &Target) -> Result<Response, Status> {
    let format = negotiate::accept(request.header(ACCEPT))?;
    let object = decode::stored_object(request, &*target.kind)?;
    let manager = FieldManager::from_request(request, target);
    let tracking = Tracking::Update(&manager);
    let replacement = placeholder::has_its_name(&object).then(|| object.clone());
    let written = match (pipeline.create(&Write::from_request(request, target, tracking), object).await, replacement) {
        (Err(exists), Some(object)) if exists.reason == "AlreadyExists" => {
            let target = Target::object(&target.kind, None, object["metadata"]["name"].as_str().unwrap_or_default());
            let replace = |old: &Value| {
                if placeholder::is_placeholder(old) { Ok((object.clone(), Vec::new())) } else { Err(exists.clone()) }
            };
            pipeline.update(&Write::from_request(request, &target, tracking), &replace).await?
        }
        (result, _) => result?,
    };
    let clock = pipeline.storage().clock();
    encode::object(clock, request, format, &*target.kind, &written.object, StatusCode::CREATED)
}
