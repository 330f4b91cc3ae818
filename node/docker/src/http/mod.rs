//! Requests and responses.

mod connection;
pub(crate) mod go_json;
mod request;
pub(crate) mod response;

pub(crate) use connection::Connection;
pub(crate) use request::{Request, Version};
pub(crate) use response::Response;
