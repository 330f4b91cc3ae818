//! The `create` verb.

use corten_api::status::Status;
use http::StatusCode;
use http::header::ACCEPT;

use crate::encoding::{decode, encode};
use crate::http::negotiate;
use crate::http::request::Request;
use crate::http::response::Response;
use crate::http::route::Target;
use crate::write::managed_fields::{FieldManager, Tracking};
use crate::write::{Pipeline, Write};

pub(crate) async fn create(pipeline: &Pipeline, request: &Request, target: &Target) -> Result<Response, Status> {
    let format = negotiate::accept(request.header(ACCEPT))?;
    let object = decode::stored_object(request, &*target.kind)?;
    let manager = FieldManager::from_request(request, target);
    let written = pipeline.create(&Write::from_request(request, target, Tracking::Update(&manager)), object).await?;
    let clock = pipeline.storage().clock();
    encode::object(clock, request, format, &*target.kind, &written.object, StatusCode::CREATED)
}
