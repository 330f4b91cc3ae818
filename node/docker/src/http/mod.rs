//! Requests and responses.

mod body;
pub(crate) mod go_json;
mod request;
pub(crate) mod response;

pub(crate) use request::{Request, Version};
pub(crate) use response::Response;
