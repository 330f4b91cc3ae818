//! Requests and responses.

pub(crate) mod connection;
pub(crate) mod go_json;
mod request;
pub(crate) mod response;

pub(crate) use request::{Request, Version};
pub(crate) use response::Response;
