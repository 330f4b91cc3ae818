//! A mock registry that records requests and injects faults.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;
use std::time::Instant;

use anyhow::{Context, Result};
use corten_testkit::Sandbox;
use parking_lot::Mutex;

use super::content::Content;

pub(crate) struct Server {
    /// `address:port`.
    pub(crate) host: String,
    log: Arc<Mutex<Vec<Request>>>,
}

#[derive(Clone, Debug)]
pub(crate) struct Request {
    /// Method and target.
    pub(crate) line: String,
    pub(crate) body: String,
    pub(crate) time: Instant,
    /// Number of earlier requests with the same line.
    pub(crate) repeats: usize,
    headers: BTreeMap<String, String>,
}

#[derive(Default)]
pub(crate) struct Response {
    pub(crate) status: u16,
    pub(crate) headers: BTreeMap<&'static str, String>,
    pub(crate) body: Vec<u8>,
    /// Sends only this many bytes of the body.
    pub(crate) cut: Option<usize>,
    /// Keeps the connection open until the client closes it.
    pub(crate) stall: bool,
}

impl Server {
    /// Listens on the sandbox's loopback address.
    pub(crate) fn start(
        sandbox: &Sandbox,
        handler: impl Fn(&Request) -> Response + Send + Sync + 'static,
    ) -> Result<Self> {
        Self::start_at(sandbox, "127.0.0.1", handler)
    }

    /// Listens on one of the sandbox's addresses.
    pub(crate) fn start_at(
        sandbox: &Sandbox,
        address: &str,
        handler: impl Fn(&Request) -> Response + Send + Sync + 'static,
    ) -> Result<Self> {
        let listener = sandbox.enter(|| Ok(TcpListener::bind((address, 0))?))?;
        let server = Self { host: listener.local_addr()?.to_string(), log: Arc::default() };
        let (log, handler) = (Arc::clone(&server.log), Arc::new(handler));
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let (log, handler) = (Arc::clone(&log), Arc::clone(&handler));
                thread::spawn(move || serve(&stream, &log, &*handler));
            }
        });
        Ok(server)
    }

    pub(crate) fn with_content(sandbox: &Sandbox, content: &Content) -> Result<Self> {
        let content = content.clone();
        Self::start(sandbox, move |request| content.respond(request))
    }

    pub(crate) fn image(&self, tag: &str) -> String {
        format!("{}/app:{tag}", self.host)
    }

    /// Returns the requests so far and forgets them.
    pub(crate) fn take(&self) -> Vec<Request> {
        std::mem::take(&mut self.log.lock())
    }

    pub(crate) fn take_lines(&self) -> Vec<String> {
        self.take().into_iter().map(|request| request.line).collect()
    }
}

fn serve(mut stream: &TcpStream, log: &Mutex<Vec<Request>>, handler: &dyn Fn(&Request) -> Response) -> Result<()> {
    let mut reader = BufReader::new(stream);
    let mut lines = (&mut reader).lines().map_while(Result::ok);
    let line = lines.next().context("no request")?.trim_end_matches(" HTTP/1.1").to_owned();
    let header = |line: String| line.split_once(": ").map(|(name, value)| (name.to_lowercase(), value.to_owned()));
    let headers = lines.map_while(header).collect();
    let mut request = Request { line, headers, body: String::new(), time: Instant::now(), repeats: 0 };
    reader.take(request.header("content-length").parse().unwrap_or(0)).read_to_string(&mut request.body)?;
    {
        let mut log = log.lock();
        request.repeats = log.iter().filter(|earlier| earlier.line == request.line).count();
        log.push(request.clone());
    }
    let Response { status, headers, mut body, cut, stall } = handler(&request);
    let headers: String = headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
    let head = format!("HTTP/1.1 {status} X\r\n{headers}content-length: {}\r\nconnection: close\r\n\r\n", body.len());
    body.truncate(if request.has("HEAD ") { 0 } else { cut.unwrap_or(usize::MAX) });
    stream.write_all(&[head.into_bytes(), body].concat())?;
    if stall {
        stream.read_to_end(&mut Vec::new())?;
    }
    Ok(())
}

impl Request {
    pub(crate) fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", String::as_str)
    }

    pub(crate) fn has(&self, text: &str) -> bool {
        self.line.contains(text)
    }

    pub(crate) fn without_headers(&self) -> Self {
        Self { headers: BTreeMap::new(), ..self.clone() }
    }
}

impl Response {
    pub(crate) fn status(status: u16) -> Self {
        Self { status, ..Self::default() }
    }

    pub(crate) fn ok(body: impl Into<Vec<u8>>) -> Self {
        Self { body: body.into(), ..Self::status(200) }
    }

    pub(crate) fn header(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.headers.insert(name, value.into());
        self
    }
}

impl Content {
    /// The response of a healthy registry, for any repository.
    pub(crate) fn respond(&self, request: &Request) -> Response {
        let name = request.line.split('?').next().and_then(|path| path.rsplit('/').next()).unwrap_or_default();
        let digest = self.tags.get(name).map_or(name, String::as_str);
        let Some((media_type, bytes)) = self.blobs.get(digest) else { return Response::status(404) };
        let start = request.header("range").trim_start_matches("bytes=").trim_end_matches('-').parse().unwrap_or(0);
        let response =
            Response::ok(&bytes[start..]).header("content-type", *media_type).header("docker-content-digest", digest);
        let range = format!("bytes {start}-{}/{}", bytes.len().saturating_sub(1), bytes.len());
        if start == 0 { response } else { Response { status: 206, ..response.header("content-range", range) } }
    }
}
