//! Minimal SPDY/3.1 implementation; no maintained crate provides one. The server handles exec, attach and port-forward
//! for clients that predate WebSocket support, and port-forward tunnelled through WebSocket. The client runs commands
//! in containers of external CRI runtimes.

pub(crate) mod client;
mod frame;
mod headers;

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinHandle;

use crate::serve::Upgraded;
use crate::serve::budget::{STREAM_BYTES, Share};
use crate::serve::streams::{Channel, Remote, StreamOptions};
use frame::{Decoder, Frame};
use headers::{Compressor, Headers};

/// Time allowed for a client to open the streams it requested.
const OPEN_TIMEOUT: Duration = Duration::from_secs(30);
/// Time to wait for the client to disconnect after the session ends.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of open streams per connection.
const STREAM_LIMIT: usize = 1024;

/// A stream that the client opened, already accepted.
pub(crate) struct Stream {
    pub(crate) headers: Headers,
    /// Data from the client; ends when the client half-closes the stream.
    pub(crate) input: mpsc::Receiver<Bytes>,
    pub(crate) output: Output,
}

/// Sending half of a stream. The stream counts against the limits for as long as this exists.
pub(crate) struct Output {
    stream: u32,
    frames: mpsc::Sender<Frame>,
    _slot: OwnedSemaphorePermit,
    _share: Share,
}

impl Output {
    pub(crate) async fn send(&self, bytes: Bytes) -> io::Result<()> {
        self.send_frame(Frame::Data { stream: self.stream, bytes, fin: false }).await
    }

    /// Half-closes the stream.
    pub(crate) async fn finish(&self) {
        let _ = self.send_frame(Frame::Data { stream: self.stream, bytes: Bytes::new(), fin: true }).await;
    }

    /// Aborts the stream in both directions.
    pub(crate) async fn reset(&self) {
        let _ = self.send_frame(Frame::Reset { stream: self.stream }).await;
    }

    /// Completes when the connection has ended.
    pub(crate) async fn closed(&self) {
        self.frames.closed().await;
    }

    async fn send_frame(&self, frame: Frame) -> io::Result<()> {
        self.frames.send(frame).await.map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

/// Serves a connection and yields streams as the client opens them. The task ends when the client disconnects, or
/// shortly after `GoAway` is sent.
pub(crate) fn accept<S: Upgraded>(connection: S, share: Share) -> (mpsc::Receiver<Stream>, JoinHandle<()>) {
    let (reader, writer) = tokio::io::split(connection);
    let (opened, streams) = mpsc::channel(16);
    let (frames, queue) = mpsc::channel(8);
    let task = tokio::spawn(async move {
        let reading = read(reader, opened, frames, &share);
        tokio::pin!(reading);
        tokio::select! {
            _ = write(writer, queue) => {
                let _ = tokio::time::timeout(CLOSE_TIMEOUT, reading).await;
            }
            _ = &mut reading => {}
        }
    });
    (streams, task)
}

/// Dispatches frames to their streams until the client disconnects.
async fn read<S: Upgraded>(
    mut from: ReadHalf<S>,
    opened: mpsc::Sender<Stream>,
    frames: mpsc::Sender<Frame>,
    session: &Share,
) -> io::Result<()> {
    let mut decoder = Decoder::new();
    let mut inputs: HashMap<u32, mpsc::Sender<Bytes>> = HashMap::new();
    let slots = Arc::new(Semaphore::new(STREAM_LIMIT));
    let broken_pipe = |_| io::Error::from(io::ErrorKind::BrokenPipe);
    while let Some(frame) = frame::read(&mut from, &mut decoder).await? {
        match frame {
            Frame::SynStream { stream, headers, fin } => {
                inputs.retain(|_, input| !input.is_closed());
                let (Ok(slot), Ok(share)) = (Arc::clone(&slots).try_acquire_owned(), session.another(STREAM_BYTES))
                else {
                    frames.send(Frame::Reset { stream }).await.map_err(broken_pipe)?;
                    continue;
                };
                let (input, receiver) = mpsc::channel(2);
                if !fin {
                    inputs.insert(stream, input);
                }
                frames.send(Frame::SynReply { stream }).await.map_err(broken_pipe)?;
                let output = Output { stream, frames: frames.clone(), _slot: slot, _share: share };
                if opened.send(Stream { headers, input: receiver, output }).await.is_err() {
                    frames.send(Frame::Reset { stream }).await.map_err(broken_pipe)?;
                }
            }
            Frame::Data { stream, bytes, fin } => {
                if let Some(input) = inputs.get(&stream)
                    && !bytes.is_empty()
                    && input.send(bytes).await.is_err()
                {
                    inputs.remove(&stream);
                }
                if fin {
                    inputs.remove(&stream);
                }
            }
            Frame::Reset { stream } => {
                inputs.remove(&stream);
            }
            Frame::Ping { id } if id % 2 == 1 => frames.send(Frame::Ping { id }).await.map_err(broken_pipe)?,
            Frame::GoAway => return Ok(()),
            Frame::Ping { .. } | Frame::SynReply { .. } | Frame::Other => {}
        }
    }
    Ok(())
}

/// Writes frames until `GoAway` is sent or all senders are dropped.
async fn write<S: Upgraded>(mut to: WriteHalf<S>, mut queue: mpsc::Receiver<Frame>) -> io::Result<()> {
    let mut deflate = Compressor::new()?;
    while let Some(frame) = queue.recv().await {
        to.write_all(&frame::encode(&frame, &mut deflate)?).await?;
        if queue.is_empty() {
            to.flush().await?;
        }
        if frame == Frame::GoAway {
            break;
        }
    }
    to.shutdown().await
}

/// Serves the streams of a remote command. Returns `None` if the client does not open the streams it requested.
pub(crate) async fn remote<S: Upgraded>(
    connection: S,
    options: StreamOptions,
    share: Share,
) -> Option<(Remote, JoinHandle<()>)> {
    let (mut opened, connection) = accept(connection, share);
    let mut missing = Vec::from_iter(options.channels());
    let mut streams: HashMap<Channel, Stream> = HashMap::new();
    let collect = async {
        while !missing.is_empty() {
            let stream = opened.recv().await?;
            let channel = channel(stream.headers.get("streamtype")?)?;
            missing.retain(|&pending| pending != channel);
            streams.insert(channel, stream);
        }
        Some(())
    };
    tokio::time::timeout(OPEN_TIMEOUT, collect).await.ok().flatten()?;
    let mut outputs = HashMap::new();
    let mut input = |channel| match streams.remove(&channel) {
        Some(stream) => {
            outputs.insert(channel, stream.output);
            stream.input
        }
        None => mpsc::channel(1).1,
    };
    let (stdin, resize) = (input(Channel::Stdin), input(Channel::Resize));
    for channel in [Channel::Stdout, Channel::Stderr, Channel::Error] {
        // The client sends nothing on these.
        drop(input(channel));
    }
    let (output, mut queue) = mpsc::channel::<(Channel, Bytes)>(2);
    let task = tokio::spawn(async move {
        let forward = async {
            while let Some((channel, bytes)) = queue.recv().await {
                if let Some(output) = outputs.get(&channel)
                    && output.send(bytes).await.is_err()
                {
                    return;
                }
            }
            for output in outputs.values() {
                output.finish().await;
            }
            if let Some(output) = outputs.values().next() {
                let _ = output.send_frame(Frame::GoAway).await;
            }
        };
        forward.await;
        drop(opened);
        let _ = connection.await;
    });
    Some((Remote { stdin, resize, output }, task))
}

/// Values of the `streamtype` header.
const CHANNELS: [(&str, Channel); 5] = [
    ("stdin", Channel::Stdin),
    ("stdout", Channel::Stdout),
    ("stderr", Channel::Stderr),
    ("error", Channel::Error),
    ("resize", Channel::Resize),
];

fn channel(stream_type: &str) -> Option<Channel> {
    CHANNELS.into_iter().find(|(name, _)| *name == stream_type).map(|(_, channel)| channel)
}

fn channel_name(channel: Channel) -> &'static str {
    CHANNELS.into_iter().find(|(_, candidate)| *candidate == channel).map_or("", |(name, _)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Test client that reads and writes raw frames.
    struct Client {
        connection: tokio::io::DuplexStream,
        deflate: Compressor,
        decoder: Decoder,
    }

    impl Client {
        fn new(connection: tokio::io::DuplexStream) -> Self {
            Self { connection, deflate: Compressor::new().expect("zlib"), decoder: Decoder::new() }
        }

        async fn send(&mut self, frame: Frame) {
            let bytes = frame::encode(&frame, &mut self.deflate).expect("encoded");
            self.connection.write_all(&bytes).await.expect("written");
        }

        async fn open(&mut self, stream: u32, stream_type: &str) {
            let headers = Headers::from([("streamtype".to_owned(), stream_type.to_owned())]);
            self.send(Frame::SynStream { stream, headers, fin: false }).await;
            assert_eq!(self.next().await, Some(Frame::SynReply { stream }));
        }

        async fn next(&mut self) -> Option<Frame> {
            frame::read(&mut self.connection, &mut self.decoder).await.expect("readable")
        }
    }

    #[tokio::test]
    async fn a_command_gets_its_input_and_the_client_its_output() {
        let (near, far) = tokio::io::duplex(4096);
        let mut client = Client::new(near);
        let options = StreamOptions { stdin: true, stdout: true, stderr: false, tty: false };
        let serving = tokio::spawn(remote(far, options, crate::serve::budget::session_with_spare(1 << 20)));
        client.open(1, "error").await;
        client.open(3, "stdin").await;
        client.open(5, "stdout").await;
        let (mut remote, task) = serving.await.expect("joined").expect("opened");
        client.send(Frame::Data { stream: 3, bytes: Bytes::from_static(b"in"), fin: true }).await;
        assert_eq!(remote.stdin.recv().await, Some(Bytes::from_static(b"in")));
        assert_eq!(remote.stdin.recv().await, None);
        remote.output.send((Channel::Stdout, Bytes::from_static(b"out"))).await.expect("sent");
        assert_eq!(client.next().await, Some(Frame::Data { stream: 5, bytes: Bytes::from_static(b"out"), fin: false }));
        client.send(Frame::Ping { id: 1 }).await;
        assert_eq!(client.next().await, Some(Frame::Ping { id: 1 }));
        drop(remote);
        let mut finished = Vec::new();
        while let Some(frame) = client.next().await {
            if let Frame::Data { stream, fin: true, .. } = frame {
                finished.push(stream);
            }
        }
        finished.sort_unstable();
        assert_eq!(finished, [1, 3, 5]);
        drop(client);
        task.await.expect("ended");
    }

    #[tokio::test(start_paused = true)]
    async fn client_that_opens_no_streams_times_out() {
        let (_near, far) = tokio::io::duplex(4096);
        let options = StreamOptions { stdin: false, stdout: true, stderr: false, tty: false };
        assert!(remote(far, options, crate::serve::budget::session_with_spare(1 << 20)).await.is_none());
    }

    #[tokio::test]
    async fn half_closed_streams_count_against_the_stream_limit_and_the_budget() {
        for (affordable, accepted) in [(2 * STREAM_LIMIT, STREAM_LIMIT), (3, 3)] {
            let (near, far) = tokio::io::duplex(4096);
            let mut client = Client::new(near);
            let (mut streams, _task) = accept(far, crate::serve::budget::session_with_spare(affordable * STREAM_BYTES));
            let mut outputs = Vec::new();
            for stream in (1..).step_by(2).take(accepted) {
                client.open(stream, "error").await;
                outputs.push(streams.recv().await.expect("a stream").output);
            }
            client.send(Frame::SynStream { stream: 9001, headers: Headers::new(), fin: true }).await;
            assert_eq!(client.next().await, Some(Frame::Reset { stream: 9001 }));
            outputs.pop();
            client.open(9003, "error").await;
        }
    }
}
