//! Frames on an upgraded connection: two lengths of 4 bytes, a message as JSON, and its data.
//!
//! An idle sender sends empty frames, so that each side notices a lost peer.

use std::io::{self, ErrorKind};
use std::marker::PhantomData;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, BufWriter};
use tokio::sync::mpsc;
use tokio::time::timeout;

/// Limit for a message and its data.
pub const MAX_FRAME_BYTES: usize = 8 << 20;
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// For a peer that sends but does not read.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);
const QUEUE_LENGTH: usize = 4;
const BUFFER_BYTES: usize = 32 << 10;

/// Splits a connection. A task writes the frames, and closes the connection once all senders are dropped.
pub fn open<Out, In>(stream: impl AsyncRead + AsyncWrite + Send + 'static) -> (Sender<Out>, Receiver<In>) {
    let (input, output) = tokio::io::split(stream);
    let (frames, queue) = mpsc::channel(QUEUE_LENGTH);
    let (alive, mut ended) = mpsc::channel::<()>(1);
    tokio::spawn(async move {
        // A peer that does not read must not keep the connection open.
        let abandoned = async {
            ended.recv().await;
            tokio::time::sleep(CLOSE_TIMEOUT).await;
        };
        tokio::select! {
            _ = write(queue, Box::new(output)) => {}
            () = abandoned => {}
        }
    });
    let input = BufReader::with_capacity(BUFFER_BYTES, Box::new(input) as _);
    (Sender { frames, kind: PhantomData }, Receiver { input, _alive: alive, kind: PhantomData })
}

async fn write(mut queue: mpsc::Receiver<Vec<u8>>, output: Box<dyn AsyncWrite + Send + Unpin>) -> io::Result<()> {
    let mut output = BufWriter::with_capacity(BUFFER_BYTES, output);
    while let Some(frame) = timeout(HEARTBEAT_INTERVAL, queue.recv()).await.unwrap_or_else(|_| Some(vec![0; 8])) {
        for part in frame.chunks(BUFFER_BYTES) {
            timeout(STALL_TIMEOUT, output.write_all(part)).await??;
        }
        if queue.is_empty() {
            timeout(STALL_TIMEOUT, output.flush()).await??;
        }
    }
    output.shutdown().await
}

/// Sends messages. It waits while the peer does not read.
pub struct Sender<M> {
    frames: mpsc::Sender<Vec<u8>>,
    kind: PhantomData<fn(M)>,
}

impl<M> Clone for Sender<M> {
    fn clone(&self) -> Self {
        Self { frames: self.frames.clone(), kind: PhantomData }
    }
}

impl<M: Serialize> Sender<M> {
    /// Queues a message. The error of a closed connection is [`ErrorKind::BrokenPipe`].
    pub async fn send(&self, message: M, data: &[u8]) -> io::Result<()> {
        self.frames.send(encode(message, data)?).await.map_err(|_| closed())
    }

    /// [`Self::send`] for a blocking thread.
    pub fn blocking_send(&self, message: M, data: &[u8]) -> io::Result<()> {
        self.frames.blocking_send(encode(message, data)?).map_err(|_| closed())
    }
}

fn encode(message: impl Serialize, data: &[u8]) -> io::Result<Vec<u8>> {
    let json = serde_json::to_vec(&message)?;
    check_size(json.len() + data.len(), MAX_FRAME_BYTES)?;
    Ok([&(json.len() as u32).to_be_bytes()[..], &(data.len() as u32).to_be_bytes(), &json, data].concat())
}

fn check_size(bytes: usize, limit: usize) -> io::Result<()> {
    if bytes <= limit { Ok(()) } else { Err(io::Error::other(format!("a message exceeds {} KiB", limit >> 10))) }
}

fn closed() -> io::Error {
    io::Error::new(ErrorKind::BrokenPipe, "the connection was closed")
}

/// Receives messages.
pub struct Receiver<M> {
    input: BufReader<Box<dyn AsyncRead + Send + Unpin>>,
    _alive: mpsc::Sender<()>,
    kind: PhantomData<fn() -> M>,
}

impl<M: DeserializeOwned> Receiver<M> {
    /// Returns the next message and its data, of at most `max_bytes` together. Dropping the future loses the position.
    pub async fn next(&mut self, max_bytes: usize) -> io::Result<(M, Vec<u8>)> {
        loop {
            let head = self.read(8).await?;
            let length = |index: usize| u32::from_be_bytes(head.as_chunks().0[index]) as usize;
            check_size(length(0).saturating_add(length(1)), max_bytes)?;
            let json = self.read(length(0)).await?;
            let data = self.read(length(1)).await?;
            if !json.is_empty() {
                return Ok((serde_json::from_slice(&json)?, data));
            }
        }
    }

    /// Discards input until the peer closes the connection. Closing with unread input could lose the last message.
    pub async fn drain(mut self) {
        let _ = timeout(CLOSE_TIMEOUT, tokio::io::copy_buf(&mut self.input, &mut tokio::io::sink())).await;
    }

    async fn read(&mut self, length: usize) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::with_capacity(length.min(BUFFER_BYTES));
        let mut input = (&mut self.input).take(length as u64);
        while bytes.len() < length {
            let silent = |_| io::Error::new(ErrorKind::TimedOut, format!("no data for {} s", IDLE_TIMEOUT.as_secs()));
            match timeout(IDLE_TIMEOUT, input.read_buf(&mut bytes)).await.map_err(silent)? {
                Ok(0) => return Err(closed()),
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Err(closed()),
                result => result?,
            };
        }
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_idle_peer_stays_connected_and_a_silent_one_does_not() {
        let (near, far) = tokio::io::duplex(64);
        let (sender, _receiver) = open::<u8, u8>(near);
        let (_sender, mut receiver) = open::<u8, u8>(far);
        tokio::spawn(async move {
            tokio::time::sleep(10 * IDLE_TIMEOUT).await;
            sender.send(1, b"data").await.unwrap();
            sender.send(2, &[0; 1024]).await.unwrap();
        });
        assert_eq!(receiver.next(1024).await.unwrap(), (1, b"data".to_vec()));
        assert_eq!(receiver.next(1024).await.unwrap_err().to_string(), "a message exceeds 1 KiB");

        let (near, _silent) = tokio::io::duplex(64);
        assert_eq!(open::<u8, u8>(near).1.next(1024).await.unwrap_err().kind(), ErrorKind::TimedOut);
    }
}
