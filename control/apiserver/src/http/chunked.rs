//! Bodies that are generated while they are sent, so that a large response is not copied in memory.

use std::convert::Infallible;
use std::io::Write;
use std::iter::Enumerate;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::vec::IntoIter;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use http_body::{Frame, SizeHint};
use http_body_util::BodyExt;

use crate::http::response::Body;

/// Target frame size, balancing per-frame overhead against memory.
const CHUNK_SIZE: usize = 64 << 10;
/// A chunk with its last item, unless that is unusually large.
const MAX_FRAME_SIZE: usize = CHUNK_SIZE + CHUNK_SIZE / 4;

/// The body of a list: a head, the items, and a tail.
pub(crate) struct List<F> {
    head: Vec<u8>,
    items: Enumerate<IntoIter<Bytes>>,
    /// Appends what precedes the item with this index and length.
    prefix: F,
    tail: Vec<u8>,
    remaining: usize,
}

impl<F: Fn(usize, usize, &mut Vec<u8>) + Send + Unpin + 'static> List<F> {
    pub(crate) fn body([head, tail]: [Vec<u8>; 2], items: Vec<Bytes>, prefix: F) -> Body {
        let (mut remaining, mut scratch) = (head.len() + tail.len(), Vec::new());
        for (index, item) in items.iter().enumerate() {
            scratch.clear();
            prefix(index, item.len(), &mut scratch);
            remaining += scratch.len() + item.len();
        }
        Self { head, items: items.into_iter().enumerate(), prefix, tail, remaining }.boxed_unsync()
    }
}

/// Returns a JSON list. `head` ends before the bracket that opens it, and the items lack their opening brace.
pub(crate) fn json_list(mut head: Vec<u8>, items: Vec<Bytes>) -> Body {
    head.push(b'[');
    List::body([head, b"]}".to_vec()], items, |index, _, out| out.extend(if index == 0 { &b"{"[..] } else { b",{" }))
}

impl<F: Fn(usize, usize, &mut Vec<u8>) + Unpin> http_body::Body for List<F> {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let list = self.get_mut();
        if list.remaining == 0 {
            return Poll::Ready(None);
        }
        let mut chunk = Vec::with_capacity(list.remaining.min(MAX_FRAME_SIZE));
        chunk.append(&mut list.head);
        while chunk.len() < CHUNK_SIZE {
            let Some((index, item)) = list.items.next() else {
                chunk.append(&mut list.tail);
                break;
            };
            (list.prefix)(index, item.len(), &mut chunk);
            chunk.extend_from_slice(&item);
        }
        list.remaining -= chunk.len();
        Poll::Ready(Some(Ok(Frame::data(chunk.into()))))
    }

    fn is_end_stream(&self) -> bool {
        self.remaining == 0
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.remaining as u64)
    }
}

/// Returns a body that keeps `guard` until the client has read nearly all of it.
pub(crate) fn holding(body: Body, guard: impl Send + 'static) -> Body {
    Holding { body, rest: Bytes::new(), _guard: Box::new(guard) }.boxed_unsync()
}

struct Holding {
    body: Body,
    /// A connection accepts a frame of any size at once, so large ones are split.
    rest: Bytes,
    _guard: Box<dyn Send>,
}

impl http_body::Body for Holding {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        if self.rest.is_empty() {
            let Some(Ok(frame)) = ready!(Pin::new(&mut self.body).poll_frame(cx)) else { return Poll::Ready(None) };
            let data = frame.into_data().unwrap_or_default();
            if data.len() <= MAX_FRAME_SIZE {
                return Poll::Ready(Some(Ok(Frame::data(data))));
            }
            self.rest = data;
        }
        let length = self.rest.len().min(CHUNK_SIZE);
        // A slice would keep the whole buffer alive.
        Poll::Ready(Some(Ok(Frame::data(Bytes::copy_from_slice(&self.rest.split_to(length))))))
    }

    fn size_hint(&self) -> SizeHint {
        let size = self.body.size_hint().exact();
        size.map(|size| SizeHint::with_exact(size + self.rest.len() as u64)).unwrap_or_default()
    }
}

/// A body that is gzip-compressed as it streams.
pub(crate) struct Gzip {
    body: Body,
    /// `None` once finished.
    encoder: Option<GzEncoder<Vec<u8>>>,
}

impl Gzip {
    pub(crate) fn new(body: Body) -> Self {
        Self { body, encoder: Some(GzEncoder::new(Vec::new(), Compression::fast())) }
    }
}

impl http_body::Body for Gzip {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        loop {
            if self.encoder.is_none() {
                return Poll::Ready(None);
            }
            let next = ready!(Pin::new(&mut self.body).poll_frame(cx));
            let Some(encoder) = self.encoder.as_mut() else { return Poll::Ready(None) };
            let compressed = match next {
                Some(Ok(frame)) => {
                    let Ok(data) = frame.into_data() else { continue };
                    // Writing to a vector does not fail.
                    let _ = encoder.write_all(&data);
                    std::mem::take(encoder.get_mut())
                }
                Some(Err(never)) => match never {},
                None => self.encoder.take().and_then(|encoder| encoder.finish().ok()).unwrap_or_default(),
            };
            if !compressed.is_empty() {
                return Poll::Ready(Some(Ok(Frame::data(compressed.into()))));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use http_body::Body as _;

    use super::*;
    use crate::http::response;

    #[tokio::test]
    async fn size_hint_is_exact() {
        for count in [0, 1, 2, 3000] {
            let items: Vec<Bytes> = (0..count).map(|n| Bytes::from(format!("\"a\":\"{n:0100}\"}}"))).collect();
            let list = json_list(b"{\"items\":".to_vec(), items);
            let promised = list.size_hint().exact();
            let bytes = list.collect().await.expect("bytes").to_bytes();
            assert_eq!(promised, Some(bytes.len() as u64));
            let value: serde_json::Value = serde_json::from_slice(&bytes).expect("JSON");
            assert_eq!(value["items"].as_array().map(Vec::len), Some(count));
        }
    }

    #[tokio::test]
    async fn a_guard_is_held_while_the_body_is_read() {
        let guard = std::sync::Arc::new(());
        let mut body = holding(response::full(vec![0; 2 * CHUNK_SIZE + 5]), guard.clone());
        body.frame().await;
        body.frame().await;
        assert_eq!((body.size_hint().exact(), std::sync::Arc::strong_count(&guard)), (Some(5), 2));
        assert_eq!(body.collect().await.expect("bytes").to_bytes().len(), 5);
        assert_eq!(std::sync::Arc::strong_count(&guard), 1);
    }

    #[tokio::test]
    async fn gzip_round_trips() {
        let items: Vec<Bytes> = (0..3000).map(|n| Bytes::from(format!("\"a\":{n}}}"))).collect();
        let list = || json_list(b"{\"items\":".to_vec(), items.clone());
        let plain = list().collect().await.expect("bytes").to_bytes();
        let zipped = Gzip::new(list()).collect().await.expect("bytes").to_bytes();
        assert!(zipped.len() < plain.len() / 2);
        let mut back = Vec::new();
        flate2::read::GzDecoder::new(&*zipped).read_to_end(&mut back).expect("unzips");
        assert!(back == plain);
        let nothing = Gzip::new(response::full(Bytes::new())).collect().await.expect("bytes").to_bytes();
        flate2::read::GzDecoder::new(&*nothing).read_to_end(&mut back).expect("unzips");
    }
}
