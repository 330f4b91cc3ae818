//! The log search endpoint, which the API server calls once it has authorized its client.

use std::sync::Arc;

use corten_log_query::{CONTENT_TYPE, Query};
use corten_log_search::Refusal;
use futures::stream;
use http::{Response, StatusCode};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};

use super::with_type;
use crate::serve::{HttpResponse, Node, text};

/// Streams the result of a search.
pub(super) async fn handle(node: &Node, query: &str) -> HttpResponse {
    let started = match Query::parse_on_node(query) {
        Ok(query) => node.log_searcher.start(Arc::clone(&node.log_catalog), query).await,
        Err(why) => Err(Refusal::Invalid(why)),
    };
    let mut chunks = match started {
        Ok(chunks) => chunks,
        Err(Refusal::Invalid(why)) => return text(StatusCode::BAD_REQUEST, why),
        Err(Refusal::Busy(why)) => return text(StatusCode::TOO_MANY_REQUESTS, why),
    };
    let frames = stream::poll_fn(move |cx| chunks.poll_recv(cx).map(|chunk| chunk.map(Frame::data).map(Ok)));
    with_type(Response::new(BodyExt::boxed(StreamBody::new(frames))), CONTENT_TYPE)
}
