//! Rewrites links in proxied HTML to go through the proxy: `/x` becomes `.../proxy/x`.
//!
//! The list of link attributes follows k8s.io/apimachinery/pkg/util/proxy/transport.go.

use flate2::write::{GzDecoder, ZlibDecoder};
use std::io::Write;

/// Attributes that are links, by element.
const LINKS: &[(&str, &[&str])] = &[
    ("a", &["href"]),
    ("applet", &["codebase"]),
    ("area", &["href"]),
    ("audio", &["src"]),
    ("base", &["href"]),
    ("blockquote", &["cite"]),
    ("body", &["background"]),
    ("button", &["formaction"]),
    ("command", &["icon"]),
    ("del", &["cite"]),
    ("embed", &["src"]),
    ("form", &["action"]),
    ("frame", &["longdesc", "src"]),
    ("head", &["profile"]),
    ("html", &["manifest"]),
    ("iframe", &["longdesc", "src"]),
    ("img", &["longdesc", "src", "usemap"]),
    ("input", &["src", "usemap", "formaction"]),
    ("ins", &["cite"]),
    ("link", &["href"]),
    ("object", &["classid", "codebase", "data", "usemap"]),
    ("q", &["cite"]),
    ("script", &["src"]),
    ("source", &["src"]),
    ("video", &["poster", "src"]),
];
/// Raw text elements, in which only their own end tag is markup.
const RAW: &[&str] = &["script", "style", "textarea", "title", "xmp", "noembed", "noframes", "plaintext"];
/// Maximum tag length; anything longer is treated as text.
const MAX_TAG_LEN: usize = 64 << 10;
/// Maximum compressed bytes decoded at once. They can expand a thousandfold.
const MAX_COMPRESSED_CHUNK: usize = 4 << 10;

/// Maps backend URLs to proxy URLs.
#[derive(Clone)]
pub(super) struct UrlRewriter {
    /// The backend's host and port, and the host that the client requested.
    pub(super) hosts: Vec<String>,
    /// The proxy path up to the backend's root.
    pub(super) prefix: String,
}

impl UrlRewriter {
    /// Returns the rewritten link, or `None` if it needs no change.
    pub(super) fn rewrite(&self, link: &str) -> Option<String> {
        let absolute = ["http://", "https://", "//"].iter().find_map(|start| link.strip_prefix(start));
        let path = match absolute {
            None => link,
            Some(rest) => {
                let (host, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
                self.hosts.iter().any(|known| known.eq_ignore_ascii_case(host)).then_some(path)?
            }
        };
        if !path.starts_with('/') {
            return None;
        }
        if path.starts_with(&self.prefix) {
            return absolute.map(|_| path.to_owned());
        }
        Some(format!("{}{path}", self.prefix))
    }
}

/// Streaming link rewriter for one HTML page.
pub(super) struct HtmlRewriter {
    decoder: Decoder,
    links: Tokenizer,
}

/// Decoder of the page's content encoding.
enum Decoder {
    Plain,
    Gzip(GzDecoder<Vec<u8>>),
    Deflate(ZlibDecoder<Vec<u8>>),
}

impl HtmlRewriter {
    /// Returns `None` if the content encoding is not supported.
    pub(super) fn new(encoding: &str, urls: UrlRewriter) -> Option<Self> {
        let decoder = match encoding {
            "" | "identity" => Decoder::Plain,
            "gzip" => Decoder::Gzip(GzDecoder::new(Vec::new())),
            "deflate" => Decoder::Deflate(ZlibDecoder::new(Vec::new())),
            _ => return None,
        };
        Some(Self { decoder, links: Tokenizer { urls, state: State::Text, pending: Vec::new(), partial_tag: None } })
    }

    /// Returns the maximum input chunk length, which bounds the decompressed output.
    pub(super) fn max_chunk_len(&self) -> usize {
        match self.decoder {
            Decoder::Plain => usize::MAX,
            Decoder::Gzip(_) | Decoder::Deflate(_) => MAX_COMPRESSED_CHUNK,
        }
    }

    /// Rewrites the next chunk; `None` marks the end. A decompression error truncates the page, as it would at the
    /// client.
    pub(super) fn rewrite_chunk(&mut self, chunk: Option<&[u8]>) -> Vec<u8> {
        let plain = self.decoder.decode(chunk.unwrap_or_default());
        let mut out = Vec::with_capacity(plain.len() + 256);
        self.links.push(&plain, &mut out);
        if chunk.is_none() {
            out.append(&mut self.links.pending);
        }
        out
    }
}

impl Decoder {
    fn decode(&mut self, bytes: &[u8]) -> Vec<u8> {
        let write = |decoder: &mut dyn Write| decoder.write_all(bytes).and_then(|()| decoder.flush());
        match self {
            Self::Plain => bytes.to_vec(),
            Self::Gzip(decoder) => {
                let _ = write(decoder);
                std::mem::take(decoder.get_mut())
            }
            Self::Deflate(decoder) => {
                let _ = write(decoder);
                std::mem::take(decoder.get_mut())
            }
        }
    }
}

/// Tokenizer state.
enum State {
    Text,
    Comment,
    /// Inside a raw text element.
    Raw(&'static str),
}

struct Tokenizer {
    urls: UrlRewriter,
    state: State,
    /// Unprocessed input, usually the start of a tag.
    pending: Vec<u8>,
    /// The partially parsed tag at the start of `pending`.
    partial_tag: Option<Tag>,
}

/// A tag: its name, the values of its attributes, and where it ends.
#[derive(Default)]
struct Tag {
    name: String,
    /// Name and byte range of the value.
    attributes: Vec<(String, std::ops::Range<usize>)>,
    /// For an incomplete tag, the end of its last complete attribute.
    end: usize,
    /// The byte that must arrive before an incomplete tag is worth parsing again.
    awaited: u8,
}

impl Tokenizer {
    fn push(&mut self, plain: &[u8], out: &mut Vec<u8>) {
        self.pending.extend_from_slice(plain);
        // Avoids quadratic parsing of a long tag that arrives byte by byte.
        let can_advance = self.partial_tag.as_ref().is_none_or(|tag| plain.contains(&tag.awaited));
        if can_advance || self.pending.len() >= MAX_TAG_LEN {
            self.advance(out);
        }
    }

    /// Emits all input that can be processed.
    fn advance(&mut self, out: &mut Vec<u8>) {
        let mut pending = std::mem::take(&mut self.pending);
        let mut rest = pending.as_slice();
        while let Some(left) = self.step(rest, out).filter(|left| left.len() < rest.len()) {
            rest = left;
        }
        let decided = pending.len() - rest.len();
        pending.drain(..decided);
        // Release the capacity that a large chunk needed.
        pending.shrink_to(4 * MAX_TAG_LEN);
        self.pending = pending;
    }

    /// Emits one run of text or one tag. Returns the remaining input, or `None` if more is needed.
    fn step<'a>(&mut self, rest: &'a [u8], out: &mut Vec<u8>) -> Option<&'a [u8]> {
        let emit = |out: &mut Vec<u8>, count: usize| {
            out.extend_from_slice(&rest[..count]);
            Some(&rest[count..])
        };
        match self.state {
            State::Comment => match find(rest, b"-->") {
                Some(at) => {
                    self.state = State::Text;
                    emit(out, at + 3)
                }
                None => emit(out, rest.len().saturating_sub(2)),
            },
            State::Raw(name) => match find_end_tag(rest, name) {
                Some(at) => {
                    self.state = State::Text;
                    emit(out, at)
                }
                // The end tag may be split across chunks.
                None => emit(out, rest.len().saturating_sub(name.len() + 2)),
            },
            State::Text => match rest.iter().position(|byte| *byte == b'<') {
                None => emit(out, rest.len()),
                Some(at @ 1..) => emit(out, at),
                Some(0) => self.tag(rest, out),
            },
        }
    }

    /// Processes input that starts with `<`.
    fn tag<'a>(&mut self, rest: &'a [u8], out: &mut Vec<u8>) -> Option<&'a [u8]> {
        const COMMENT: &[u8] = b"<!--";
        if rest.len() < COMMENT.len() && COMMENT.starts_with(rest) {
            return None;
        }
        if rest.starts_with(COMMENT) {
            self.state = State::Comment;
            out.extend_from_slice(COMMENT);
            return Some(&rest[COMMENT.len()..]);
        }
        if rest.get(1).is_some_and(u8::is_ascii_alphabetic) {
            let (head, after) = rest.split_at(rest.len().min(MAX_TAG_LEN));
            let mut tag = self.partial_tag.take().unwrap_or_default();
            if tag.resume(head).is_some() {
                self.rewrite(head, &tag, out);
                if let Some(raw) = RAW.iter().find(|raw| **raw == tag.name) {
                    self.state = State::Raw(raw);
                }
                return Some(&rest[tag.end..]);
            }
            if head.len() < MAX_TAG_LEN {
                self.partial_tag = Some(tag);
                return None;
            }
            // Skip all of it: rescanning from each `<` inside would be quadratic.
            out.extend_from_slice(head);
            return Some(after);
        }
        out.push(b'<');
        Some(&rest[1..])
    }

    fn rewrite(&self, text: &[u8], tag: &Tag, out: &mut Vec<u8>) {
        let links = LINKS.iter().find(|(name, _)| *name == tag.name).map_or(&[][..], |(_, links)| links);
        let mut written = 0;
        for (_, range) in tag.attributes.iter().filter(|(name, _)| links.contains(&name.as_str())) {
            let value = std::str::from_utf8(&text[range.clone()]).unwrap_or_default();
            if let Some(link) = self.urls.rewrite(value) {
                out.extend_from_slice(&text[written..range.start]);
                out.extend_from_slice(link.as_bytes());
                written = range.end;
            }
        }
        out.extend_from_slice(&text[written..tag.end]);
    }
}

impl Tag {
    /// Resumes parsing the opening tag at the start of `text` after its last complete attribute; returns `None` if the
    /// tag is incomplete. `text` must extend the text of the previous call.
    fn resume(&mut self, text: &[u8]) -> Option<()> {
        let until = |from: usize, ends: &dyn Fn(u8) -> bool| {
            text[from..].iter().position(|byte| ends(*byte)).map(|count| from + count)
        };
        let lower = |range: std::ops::Range<usize>| String::from_utf8_lossy(&text[range]).to_ascii_lowercase();
        let is_space = |byte: u8| byte.is_ascii_whitespace();
        self.awaited = b'>';
        if self.end == 0 {
            self.end = until(1, &|byte| is_space(byte) || byte == b'/' || byte == b'>')?;
            self.name = lower(1..self.end);
        }
        loop {
            let mut at = until(self.end, &|byte| !is_space(byte) && byte != b'/')?;
            if text[at] == b'>' {
                self.end = at + 1;
                return Some(());
            }
            // A leading `=` is part of the attribute name.
            let name_end = until(at + 1, &|byte| is_space(byte) || b"/>=".contains(&byte))?;
            let name = lower(at..name_end);
            at = until(name_end, &|byte| !is_space(byte))?;
            if text[at] != b'=' {
                self.end = at;
                continue;
            }
            at = until(at + 1, &|byte| !is_space(byte))?;
            let value = match text[at] {
                quote @ (b'"' | b'\'') => {
                    self.awaited = quote;
                    at + 1..until(at + 1, &|byte| byte == quote)?
                }
                _ => at..until(at, &|byte| is_space(byte) || byte == b'>')?,
            };
            self.awaited = b'>';
            self.end = value.end + usize::from(b"\"'".contains(&text[at]));
            self.attributes.push((name, value));
        }
    }
}

fn find(text: &[u8], needle: &[u8]) -> Option<usize> {
    text.windows(needle.len()).position(|window| window == needle)
}

/// Returns the offset of an element's end tag.
fn find_end_tag(text: &[u8], name: &str) -> Option<usize> {
    let ends = |window: &[u8]| window.starts_with(b"</") && window[2..].eq_ignore_ascii_case(name.as_bytes());
    text.windows(name.len() + 2).position(ends)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn url_rewriter() -> UrlRewriter {
        UrlRewriter { hosts: vec!["10.42.0.5:8080".to_owned(), "cluster".to_owned()], prefix: "/p/proxy".to_owned() }
    }

    /// Rewrites a page in chunks of `size` bytes.
    fn page(text: &[u8], size: usize) -> Vec<u8> {
        let mut page = HtmlRewriter::new("", url_rewriter()).expect("plain");
        let mut out: Vec<u8> = text.chunks(size).flat_map(|chunk| page.rewrite_chunk(Some(chunk))).collect();
        out.extend(page.rewrite_chunk(None));
        out
    }

    #[test]
    fn backend_links_are_rewritten_to_the_proxy() {
        for (link, expected) in [
            ("/", Some("/p/proxy/")),
            ("/x?y=/z#a", Some("/p/proxy/x?y=/z#a")),
            ("http://10.42.0.5:8080/x", Some("/p/proxy/x")),
            ("//CLUSTER/x", Some("/p/proxy/x")),
            ("https://cluster/p/proxy/x", Some("/p/proxy/x")),
            ("/p/proxy/x", None),
            ("x", None),
            ("", None),
            ("#top", None),
            ("//example.com/x", None),
            ("http://10.42.0.5/x", None),
            ("http://10.42.0.5:8080", None),
            ("mailto:a@b", None),
        ] {
            assert_eq!(url_rewriter().rewrite(link).as_deref(), expected, "{link}");
        }
    }

    #[test]
    fn pages_are_rewritten_for_any_chunk_size() {
        let cases = [
            (r#"<a href="/rewriteme">test</a>"#, r#"<a href="/p/proxy/rewriteme">test</a>"#),
            (r#"<A  HREF = '/x' class=/y>"#, r#"<A  HREF = '/p/proxy/x' class=/y>"#),
            ("<img src=/a.png usemap=/m><p src=/x>", "<img src=/p/proxy/a.png usemap=/p/proxy/m><p src=/x>"),
            ("<a href=/x/>", "<a href=/p/proxy/x/>"),
            (r#"<a title="<a href='/x'>" href="/y">"#, r#"<a title="<a href='/x'>" href="/p/proxy/y">"#),
            (r#"<!-- <a href="/x"> --><a href="/x">"#, r#"<!-- <a href="/x"> --><a href="/p/proxy/x">"#),
            (
                r#"<script src="/s">if (a<b) "<a href='/x'>"</SCRIPT><a href="/x">"#,
                r#"<script src="/p/proxy/s">if (a<b) "<a href='/x'>"</SCRIPT><a href="/p/proxy/x">"#,
            ),
            ("1 < 2 && <b>", "1 < 2 && <b>"),
            ("<a =/x href=/y>", "<a =/x href=/p/proxy/y>"),
            (r#"<a href="/never ends"#, r#"<a href="/never ends"#),
            ("<!-", "<!-"),
            ("<a href>", "<a href>"),
            ("<a href=>", "<a href=>"),
            ("", ""),
        ];
        for (text, expected) in cases {
            for size in 1..=text.len().max(1) {
                assert_eq!(String::from_utf8_lossy(&page(text.as_bytes(), size)), expected, "in chunks of {size}");
            }
        }
    }

    #[test]
    fn unterminated_tag_is_not_buffered() {
        let text = [b"<a href=\"".as_slice(), &vec![b'x'; 1 << 20]].concat();
        let mut page = HtmlRewriter::new("", url_rewriter()).expect("plain");
        for chunk in text.chunks(1000) {
            page.rewrite_chunk(Some(chunk));
            assert!(page.links.pending.len() <= MAX_TAG_LEN + 1000);
        }
    }

    #[test]
    fn large_chunk_is_fully_rewritten() {
        let text = |link: &str| [link, link, link].join("x".repeat(100 << 10).as_str());
        let (before, after) = (text(r#"<a href="/x">"#), text(r#"<a href="/p/proxy/x">"#));
        assert!(page(before.as_bytes(), before.len()) == after.as_bytes(), "three links");
    }

    #[test]
    fn oversized_tag_passes_through_for_any_chunk_size() {
        let link = |path: &str| format!("<a href=\"{path}\">");
        let never_ends = format!("<a title='{}", "<b ".repeat(MAX_TAG_LEN / 2));
        let (before, after) = (never_ends.clone() + ">" + &link("/x"), never_ends + ">" + &link("/p/proxy/x"));
        for size in [before.len(), 1000, 7] {
            assert!(page(before.as_bytes(), size) == after.as_bytes(), "in chunks of {size}");
        }
    }

    #[test]
    fn long_tag_can_arrive_byte_by_byte() {
        let many = [format!(" title=\"{}\"", ">".repeat(60_000)), " b='>'".repeat(10_000), " b".repeat(30_000)];
        for attributes in many {
            let tag = |link: &str| format!("<a{attributes} href=\"{link}\">");
            assert!(page(tag("/x").as_bytes(), 1) == tag("/p/proxy/x").as_bytes(), "{}", &attributes[..10]);
        }
    }

    #[test]
    fn decompressed_chunk_size_is_bounded() {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
        encoder.write_all(&vec![b' '; 8 << 20]).expect("compressed");
        let gzip = encoder.finish().expect("compressed");
        let mut page = HtmlRewriter::new("gzip", url_rewriter()).expect("known");
        let lengths: Vec<usize> =
            gzip.chunks(page.max_chunk_len()).map(|chunk| page.rewrite_chunk(Some(chunk)).len()).collect();
        assert_eq!(lengths.iter().sum::<usize>(), 8 << 20);
        assert!(lengths.iter().all(|length| *length <= 1100 * MAX_COMPRESSED_CHUNK), "{lengths:?}");
        assert!(page.links.pending.capacity() <= 4 * MAX_TAG_LEN, "the buffer is released");
    }

    #[test]
    fn compressed_pages_are_read() {
        let text = br#"<a href="/x">"#;
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(text).expect("compressed");
        let gzip = encoder.finish().expect("compressed");
        let mut page = HtmlRewriter::new("gzip", url_rewriter()).expect("known");
        let mut out: Vec<u8> = gzip.chunks(3).flat_map(|chunk| page.rewrite_chunk(Some(chunk))).collect();
        out.extend(page.rewrite_chunk(None));
        assert_eq!(String::from_utf8_lossy(&out), r#"<a href="/p/proxy/x">"#);
        assert!(HtmlRewriter::new("br", url_rewriter()).is_none());
    }

    proptest! {
        #[test]
        fn output_is_independent_of_chunk_size(
            parts in prop::collection::vec(prop::sample::select(vec![
                "<", ">", "a", " href", "=", "\"", "'", "/x", "<!--", "-->", "<a ", "<script>", "</script", "é", "\n",
            ]), 0..20),
            size in 1_usize..8,
        ) {
            let text = parts.concat();
            prop_assert_eq!(page(text.as_bytes(), size), page(text.as_bytes(), text.len().max(1)));
        }

        #[test]
        fn text_without_backend_links_is_unchanged(text in prop::collection::vec(any::<u8>(), 0..200)) {
            let text: Vec<u8> = text.into_iter().filter(|byte| *byte != b'/').collect();
            prop_assert_eq!(page(&text, 7), text);
        }
    }
}
