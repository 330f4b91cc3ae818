//! HTTP building blocks: the parsed request, its route, content negotiation and response bodies.

pub(crate) mod browser;
pub(crate) mod chunked;
pub(crate) mod negotiate;
pub(crate) mod request;
pub(crate) mod response;
pub(crate) mod route;
pub(crate) mod timeout;
pub(crate) mod warnings;
