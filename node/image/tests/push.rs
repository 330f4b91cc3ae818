//! Pushes and pipelined pulls, against a registry that issues tokens and injects faults.

use std::collections::HashMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use corten_image::{Blob, ImageRef, ImageStore, Progress, PullOptions, PushOptions, Refusal, Registries};
use serde_json::json;

/// A larger response pauses in the middle if the registry has a gate.
const LARGE_BYTES: usize = 1 << 20;

#[derive(Default)]
struct Registry {
    /// Blobs and manifests by digest or tag.
    content: Mutex<HashMap<String, Vec<u8>>>,
    /// Responses to the next uploads; 0 closes the connection.
    faults: Mutex<Vec<u16>>,
    gate: Mutex<Option<mpsc::Receiver<()>>>,
}

impl Registry {
    fn start(faults: Vec<u16>) -> (Arc<Self>, String) {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let host = listener.local_addr().expect("an address").to_string();
        let registry = Arc::new(Self { faults: Mutex::new(faults), ..Self::default() });
        let server = Arc::clone(&registry);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let server = Arc::clone(&server);
                std::thread::spawn(move || server.serve(&stream));
            }
        });
        (registry, host)
    }

    fn serve(&self, mut stream: &TcpStream) -> io::Result<()> {
        let mut reader = BufReader::new(stream);
        let head: Vec<_> = reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
        let header = |name: &str| head.iter().find_map(|line| line.strip_prefix(name)).unwrap_or_default();
        let mut body = vec![0; header("content-length: ").parse().unwrap_or(0)];
        reader.read_exact(&mut body)?;
        let line = head.first().map(|line| line.replace("%3A", ":").replace("%2C", ",")).unwrap_or_default();
        let (status, body) = self.respond(line.trim_end_matches(" HTTP/1.1"), header("authorization: Bearer "), body);
        if status == 0 {
            return Ok(());
        }
        let headers = "www-authenticate: Bearer realm=\"/token\"\r\nlocation: /upload?state=1\r\nconnection: close";
        write!(stream, "HTTP/1.1 {status} X\r\n{headers}\r\ncontent-length: {}\r\n\r\n", body.len())?;
        if line.starts_with("HEAD") {
            return Ok(());
        }
        let (first, second) = body.split_at(body.len() / 2);
        stream.write_all(first)?;
        if body.len() > LARGE_BYTES
            && let Some(gate) = self.gate.lock().expect("a lock").as_ref()
        {
            gate.recv_timeout(Duration::from_secs(120)).map_err(io::Error::other)?;
        }
        stream.write_all(second)
    }

    /// A token is the scope that was requested. The repository `readonly` gets none that allows a push.
    fn respond(&self, line: &str, token: &str, body: Vec<u8>) -> (u16, Vec<u8>) {
        let (method, key) = (line.split(' ').next(), line.rsplit(['/', '=']).next().unwrap_or_default());
        let mut content = self.content.lock().expect("a lock");
        let status = match method {
            _ if line.contains("/token") => {
                return (200, json!({"token": key.replace("readonly:pull,push", "")}).to_string().into_bytes());
            }
            Some("GET" | "HEAD") => return content.get(key).map_or((404, Vec::new()), |found| (200, found.clone())),
            _ if !token.ends_with(":pull,push") => 401,
            Some("POST") => 202,
            _ => self.faults.lock().expect("a lock").pop().unwrap_or(201),
        };
        if status == 201 {
            content.insert(key.to_owned(), body);
        }
        (status, Vec::new())
    }
}

/// Pushes an image with one uncompressed layer of incompressible data from a new store.
async fn push(name: &ImageRef, size: usize) -> corten_image::Result<Blob> {
    let dir = tempfile::tempdir().expect("a directory");
    let store = ImageStore::open(dir.path())?;
    let noise =
        std::iter::successors(Some(1_u64), |state| Some(state.wrapping_mul(6_364_136_223_846_793_005) ^ 1 << 7));
    let data: Vec<u8> = noise.take(size).map(|state| state.to_be_bytes()[0]).collect();
    let (mut tar, mut header) = (tar::Builder::new(Vec::new()), tar::Header::new_gnu());
    header.set_size(data.len() as u64);
    header.set_mode(0o644);
    header.set_uid(rustix::process::getuid().as_raw().into());
    header.set_gid(rustix::process::getgid().as_raw().into());
    tar.append_data(&mut header, "data", data.as_slice()).expect("appended");
    let lease = store.leases().temporary()?;
    let layer = lease.write_layer(&[], &mut tar.into_inner().expect("a tar").as_slice())?;
    let config = json!({"rootfs": {"type": "layers", "diff_ids": [layer.diff_id]}});
    store.tagger().create_image(config.to_string().as_bytes(), &[layer], std::slice::from_ref(name))?;
    store.push(name, PushOptions { registries: Registries::default(), progress: &|_, _| {} }).await
}

#[tokio::test]
async fn a_push_gets_a_token_survives_faults_and_is_deterministic() {
    let mut manifests = Vec::new();
    for faults in [vec![], vec![0, 503, 404]] {
        let (registry, host) = Registry::start(faults);
        manifests.push(push(&format!("{host}/app:1").parse().unwrap(), 1000).await.unwrap());
        assert!(registry.faults.lock().unwrap().is_empty());
        assert_eq!(registry.content.lock().unwrap().len(), 3, "the layer, the config and the manifest");
        let denied = push(&format!("{host}/readonly:1").parse().unwrap(), 1000).await.unwrap_err();
        assert_eq!(denied.refusal(), Some(Refusal::Unauthorized), "{denied}");
    }
    assert_eq!(manifests[0], manifests[1]);
}

#[tokio::test]
async fn a_layer_is_unpacked_during_its_download_but_named_only_if_intact() {
    let (registry, host) = Registry::start(Vec::new());
    let name: ImageRef = format!("{host}/app:1").parse().unwrap();
    push(&name, 2 * LARGE_BYTES).await.unwrap();
    for is_intact in [true, false] {
        if !is_intact {
            let mut content = registry.content.lock().unwrap();
            content.values_mut().find(|blob| blob.len() > LARGE_BYTES).unwrap()[LARGE_BYTES] ^= 1;
        }
        // The second half of the layer is sent only after the unpacker has read from the first.
        let (open, gate) = mpsc::channel();
        *registry.gate.lock().unwrap() = Some(gate);
        let progress = |progress: Progress<'_>| {
            if matches!(progress, Progress::Extracting { .. }) {
                open.send(()).unwrap();
            }
        };
        let dir = tempfile::tempdir().unwrap();
        let store = ImageStore::open(dir.path()).unwrap();
        let pulled = store.pull(&name, PullOptions { progress: &progress, ..PullOptions::default() }).await;
        assert_eq!(pulled.is_ok(), is_intact, "{pulled:?}");
        assert!(is_intact || pulled.unwrap_err().to_string().contains("digest mismatch"));
        assert_eq!(std::fs::read_dir(dir.path().join("layers")).unwrap().count(), usize::from(is_intact));
    }
}
