//! Pull tests against a minimal local implementation of the distribution API.

use std::collections::HashMap;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use corten_image::{Error, ImageRef, ImageStore, PullOptions};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tokio::sync::Notify;

fn digest(bytes: &[u8]) -> String {
    format!("sha256:{}", hex::encode(Sha256::digest(bytes)))
}

/// Content type and body, by request path.
type Content = HashMap<String, (&'static str, Vec<u8>)>;

/// In place of a content type: the path has the status 412.
const REFUSED: &str = "refused";

/// Serves GET and HEAD for these paths until the test ends. Returns the port.
fn serve(content: Content) -> u16 {
    serve_after(content, |_| {})
}

/// Like `serve`, but first calls `before` with the path of each request.
fn serve_after(content: Content, before: impl Fn(&str) + Send + Sync + 'static) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = listener.local_addr().expect("an address").port();
    let content = Arc::new((content, before));
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let content = Arc::clone(&content);
            std::thread::spawn(move || {
                let mut reader = BufReader::new(stream.try_clone().expect("a stream"));
                let mut stream = stream;
                loop {
                    let mut request = String::new();
                    if reader.read_line(&mut request).unwrap_or(0) == 0 {
                        return;
                    }
                    let mut header = String::new();
                    while reader.read_line(&mut header).is_ok_and(|count| count > 2) {
                        header.clear();
                    }
                    let mut words = request.split_whitespace();
                    let (method, path) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
                    let (content, before) = &*content;
                    before(path);
                    let (status, (kind, body)) = match content.get(path) {
                        Some((REFUSED, body)) => ("412 Precondition Failed", ("application/json", body.clone())),
                        Some(found) => ("200 OK", found.clone()),
                        None => ("404 Not Found", ("application/json", b"{\"errors\":[]}".to_vec())),
                    };
                    let (length, name) = (body.len(), digest(&body));
                    let head = format!(
                        "HTTP/1.1 {status}\r\nContent-Type: {kind}\r\nContent-Length: {length}\r\nDocker-Content-Digest: {name}\r\n\r\n"
                    );
                    let body = if method == "HEAD" { Vec::new() } else { body };
                    if stream.write_all(&[head.into_bytes(), body].concat()).is_err() {
                        return;
                    }
                }
            });
        }
    });
    port
}

/// Returns the content of a one-file image `app:v1`. `layer_as` transforms the layer that the registry serves.
fn image(layer_as: impl Fn(&[u8]) -> Vec<u8>) -> Content {
    tagged("v1", layer_as)
}

/// Like `image`, with another tag. All tags share the layer and have their own config.
fn tagged(tag: &str, layer_as: impl Fn(&[u8]) -> Vec<u8>) -> Content {
    let mut tar = tar::Builder::new(Vec::new());
    let mut header = tar::Header::new_gnu();
    header.set_size(5);
    header.set_mode(0o644);
    header.set_cksum();
    tar.append_data(&mut header, "hello", &b"world"[..]).expect("packed");
    let layer = tar.into_inner().expect("packed");
    let config = json!({"architecture": "amd64", "os": "linux", "author": tag, "config": {"Cmd": ["/hello"]},
        "rootfs": {"type": "layers", "diff_ids": [digest(&layer)]}});
    let config = config.to_string().into_bytes();
    let descriptor =
        |kind: &str, bytes: &[u8]| json!({"mediaType": kind, "digest": digest(bytes), "size": bytes.len()});
    const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
    let manifest = json!({"schemaVersion": 2, "mediaType": MANIFEST,
        "config": descriptor("application/vnd.oci.image.config.v1+json", &config),
        "layers": [descriptor("application/vnd.oci.image.layer.v1.tar", &layer)]});
    let manifest = manifest.to_string().into_bytes();
    let blob = |bytes: &[u8]| format!("/v2/app/blobs/{}", digest(bytes));
    HashMap::from([
        ("/v2/".to_owned(), ("application/json", b"{}".to_vec())),
        (format!("/v2/app/manifests/{}", digest(&manifest)), (MANIFEST, manifest.clone())),
        (format!("/v2/app/manifests/{tag}"), (MANIFEST, manifest)),
        (blob(&config), ("application/octet-stream", config)),
        (blob(&layer), ("application/octet-stream", layer_as(&layer))),
    ])
}

/// The path of a tag's config (`config`) or layer (`layers/0`).
fn blob(content: &Content, tag: &str, part: &str) -> String {
    let (_, manifest) = &content[&format!("/v2/app/manifests/{tag}")];
    let manifest: Value = serde_json::from_slice(manifest).expect("a manifest");
    let digest = manifest.pointer(&format!("/{part}/digest")).and_then(Value::as_str).expect("a digest");
    format!("/v2/app/blobs/{digest}")
}

fn count(dir: &Path) -> usize {
    std::fs::read_dir(dir).expect("a directory").count()
}

async fn pull(port: u16, name: &str) -> (tempfile::TempDir, ImageStore, Result<corten_image::Image, Error>) {
    let dir = tempfile::tempdir().expect("a directory");
    let store = ImageStore::open(dir.path().join("images")).expect("a store");
    let reference: ImageRef = format!("127.0.0.1:{port}/{name}").parse().expect("a reference");
    let result = store.pull(&reference, PullOptions::default()).await;
    (dir, store, result)
}

#[tokio::test]
async fn the_reason_for_a_refusal_is_shown() {
    let body = json!({"errors": [{"code": "PROJECTPOLICYVIOLATION", "message": "the image is not signed"}]});
    let port = serve(Content::from([("/v2/app/manifests/v1".to_owned(), (REFUSED, body.to_string().into_bytes()))]));
    let error = pull(port, "app:v1").await.2.expect_err("refused").to_string();
    assert!(error.contains("412 precondition failed (projectpolicyviolation: the image is not signed)"), "{error}");
}

#[tokio::test]
async fn a_pulled_image_is_stored_and_unpacked() {
    let port = serve(image(<[u8]>::to_vec));
    let (_dir, store, pulled) = pull(port, "app:v1").await;
    let pulled = pulled.expect("pulled");
    assert_eq!(pulled.cmd, ["/hello"]);
    let layers = store.layers(&pulled.id).expect("unpacked");
    assert_eq!(std::fs::read_to_string(layers[0].join("hello")).expect("a file"), "world");
    assert!(store.catalog().find(&format!("127.0.0.1:{port}/app:v1")).expect("looked").is_some());
}

#[tokio::test]
async fn a_multi_platform_image_is_found_by_its_index_digest() {
    const INDEX: &str = "application/vnd.oci.image.index.v1+json";
    let mut content = image(<[u8]>::to_vec);
    let (kind, manifest) = content["/v2/app/manifests/v1"].clone();
    let architecture = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
    let entry = json!({"mediaType": kind, "digest": digest(&manifest), "size": manifest.len(),
        "platform": {"architecture": architecture, "os": "linux"}});
    let index = json!({"schemaVersion": 2, "mediaType": INDEX, "manifests": [entry]}).to_string().into_bytes();
    let by_digest = format!("app@{}", digest(&index));
    for name in [by_digest.trim_start_matches("app@"), "v1"] {
        content.insert(format!("/v2/app/manifests/{name}"), (INDEX, index.clone()));
    }
    let port = serve(content);
    for name in [by_digest.as_str(), "app:v1"] {
        let (_dir, store, pulled) = pull(port, name).await;
        let found = store.catalog().find(&format!("127.0.0.1:{port}/{by_digest}")).expect("looked").expect("there");
        assert_eq!(found.id, pulled.expect("pulled").id, "{name}");
        assert!(found.digests.contains(&format!("127.0.0.1:{port}/{by_digest}")), "{:?}", found.digests);
    }
}

#[tokio::test]
async fn blobs_removed_during_a_pull_are_fetched_again() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = ImageStore::open(dir.path()).expect("a store");
    let content: Content = ["v1", "v2", "v3"].into_iter().flat_map(|tag| tagged(tag, <[u8]>::to_vec)).collect();
    let last = ["v2", "v3"].map(|tag| blob(&content, tag, "config"));
    let (server_store, first) = (store.clone(), Arc::new(OnceLock::<String>::new()));
    let id = Arc::clone(&first);
    let port = serve_after(content, move |path| {
        if let Some(id) = id.get().filter(|_| last.iter().any(|config_path| config_path == path)) {
            server_store.remover().remove(id).expect("removed");
        }
    });
    let name = |tag: &str| format!("127.0.0.1:{port}/app:{tag}").parse::<ImageRef>().expect("a reference");
    first.set(store.pull(&name("v1"), PullOptions::default()).await.expect("pulled").id).expect("set once");
    let (second, third) = (name("v2"), name("v3"));
    let (second, third) =
        tokio::join!(store.pull(&second, PullOptions::default()), store.pull(&third, PullOptions::default()));
    assert_eq!(store.catalog().list().expect("listed").len(), 2, "the first was removed");
    for pulled in [second, third] {
        let id = pulled.expect("pulled").id;
        let layers = store.layers(&id).expect("unpacked");
        assert_eq!(std::fs::read_to_string(layers[0].join("hello")).expect("a file"), "world");
        store.remover().remove(&id).expect("removed");
    }
    for subdir in ["refs", "blobs/sha256", "layers", "tmp/0"] {
        assert_eq!(count(&dir.path().join(subdir)), 0, "{subdir}");
    }
}

#[tokio::test]
async fn blobs_of_a_failed_pull_are_reused_until_swept() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = ImageStore::open(dir.path()).expect("a store");
    let mut content: Content = ["v1", "v2"].into_iter().flat_map(|tag| tagged(tag, <[u8]>::to_vec)).collect();
    let (layer, missing) = (blob(&content, "v1", "layers/0"), blob(&content, "v2", "config"));
    content.remove(&missing);
    let (server_store, fetched) = (store.clone(), Arc::new(AtomicUsize::new(0)));
    let counter = Arc::clone(&fetched);
    let port = serve_after(content, move |path| {
        if path == layer {
            counter.fetch_add(1, Ordering::Relaxed);
        } else if path.contains("/manifests/") {
            // A sweep does nothing during a pull.
            server_store.remover().sweep().expect("swept");
        }
    });
    let [whole, broken] =
        ["v1", "v2"].map(|tag| format!("127.0.0.1:{port}/app:{tag}").parse::<ImageRef>().expect("a reference"));
    store.pull(&broken, PullOptions::default()).await.expect_err("its config is missing");
    let id = store.pull(&whole, PullOptions::default()).await.expect("pulled").id;
    assert_eq!(fetched.load(Ordering::Relaxed), 1);
    store.remover().remove(&id).expect("removed");
    store.pull(&broken, PullOptions::default()).await.expect_err("its config is missing");
    let blobs = dir.path().join("blobs/sha256");
    assert_eq!(count(&blobs), 1, "the layer");
    store.remover().sweep().expect("swept");
    assert_eq!(count(&blobs), 0);
}

#[tokio::test]
async fn a_layer_of_two_images_is_fetched_once() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = ImageStore::open(dir.path()).expect("a store");
    let content: Content = [tagged("v1", <[u8]>::to_vec), tagged("v2", <[u8]>::to_vec)].into_iter().flatten().collect();
    let layer = blob(&content, "v1", "layers/0");
    let fetched = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&fetched);
    let port = serve_after(content, move |path| {
        if path == layer {
            count.fetch_add(1, Ordering::Relaxed);
            // Long enough for the other pull to need the layer too.
            std::thread::sleep(Duration::from_millis(200));
        }
    });
    let name = |tag: &str| format!("127.0.0.1:{port}/app:{tag}").parse::<ImageRef>().expect("a reference");
    let (one, other) = (name("v1"), name("v2"));
    let (one, other) =
        tokio::join!(store.pull(&one, PullOptions::default()), store.pull(&other, PullOptions::default()));
    assert_ne!(one.expect("pulled").id, other.expect("pulled").id);
    assert_eq!(fetched.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn a_cancelled_pull_leaves_no_partial_file() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = ImageStore::open(dir.path()).expect("a store");
    let content = image(<[u8]>::to_vec);
    let (layer, requested) = (blob(&content, "v1", "layers/0"), Arc::new(Notify::new()));
    let notifier = Arc::clone(&requested);
    let port = serve_after(content, move |path| {
        if path == layer {
            notifier.notify_one();
            std::thread::sleep(Duration::from_secs(1));
        }
    });
    let name: ImageRef = format!("127.0.0.1:{port}/app:v1").parse().expect("a reference");
    tokio::select! {
        pulled = store.pull(&name, PullOptions::default()) => panic!("{pulled:?}"),
        () = requested.notified() => {}
    }
    assert_eq!(count(&dir.path().join("tmp/0")), 0);
}

#[tokio::test]
async fn a_name_with_tag_and_digest_means_the_digest() {
    let content = image(<[u8]>::to_vec);
    let digest = digest(&content["/v2/app/manifests/v1"].1);
    let port = serve(content);
    let (_dir, store, pulled) = pull(port, &format!("app:gone@{digest}")).await;
    let id = pulled.expect("pulled").id;
    for name in [format!("app@{digest}"), format!("app:other@{digest}")] {
        let found = store.catalog().find(&format!("127.0.0.1:{port}/{name}")).expect("looked").expect("there");
        assert_eq!((&found.id, &found.tags[..]), (&id, &[][..]));
        assert_eq!(found.digests, [format!("127.0.0.1:{port}/app@{digest}")]);
    }
}

#[tokio::test]
async fn registry_failures_are_errors_and_leave_no_image() {
    let message = |result: Result<corten_image::Image, Error>| result.expect_err("not pulled").to_string();
    let port = serve(image(<[u8]>::to_vec));
    let (_dir, _, missing) = pull(port, "app:v2").await;
    let missing = message(missing);
    assert!(missing.contains("failed to pull and unpack image") && missing.contains("v2"), "{missing}");
    let port = serve(image(|layer| layer.iter().map(|byte| byte ^ 1).collect()));
    let (_dir, store, wrong) = pull(port, "app:v1").await;
    let wrong = message(wrong);
    assert!(wrong.contains("sha256:"), "{wrong}");
    assert!(store.catalog().list().expect("listed").is_empty());
    // A closed port fails promptly, without a panic.
    let closed = TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr()).expect("a port").port();
    let (_dir, _, refused) = pull(closed, "app:v1").await;
    let refused = message(refused);
    assert!(refused.contains("refused") || refused.contains("connect"), "{refused}");
}

/// Returns the content of `app:v1` with this config and one layer.
fn custom(config: &Value, layer: &[u8], annotations: &Value) -> Content {
    let config = config.to_string().into_bytes();
    let descriptor = |bytes: &[u8]| json!({"digest": digest(bytes), "size": bytes.len()});
    let manifest = json!({"config": descriptor(&config), "layers": [descriptor(layer)], "annotations": annotations});
    let manifest = manifest.to_string().into_bytes();
    let paths = [
        (format!("manifests/{}", digest(&manifest)), manifest.clone()),
        ("manifests/v1".to_owned(), manifest),
        (format!("blobs/{}", digest(&config)), config),
        (format!("blobs/{}", digest(layer)), layer.to_vec()),
    ];
    paths.into_iter().map(|(path, body)| (format!("/v2/app/{path}"), ("application/json", body))).collect()
}

fn name(port: u16, repository: &str) -> ImageRef {
    format!("127.0.0.1:{port}/{repository}:v1").parse().expect("a reference")
}

#[tokio::test]
async fn naming_the_digests_of_a_private_image_does_not_yield_its_layers() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = ImageStore::open(dir.path()).expect("a store");
    let private = image(<[u8]>::to_vec);
    let layer = blob(&private, "v1", "layers/0");
    let mut without_layer = private.clone();
    let (_, tar) = without_layer.remove(&layer).expect("a layer");
    let renamed = |content: Content, to: &'static str| {
        content.into_iter().map(move |(path, body)| (path.replace("app", to), body))
    };
    // A download of this layer would fail, but the registry confirms it.
    let confirmed = || image(|layer| vec![1; layer.len()]);
    let mut content = private.clone();
    content.extend(renamed(without_layer.clone(), "bare").chain(renamed(confirmed(), "sibling")));
    let port = serve(content);
    let login = || PullOptions { login: Some(("team-b".into(), "secret".into())), ..PullOptions::default() };
    store.pull(&name(port, "app"), login()).await.expect("pulled");

    let by_diff_id = custom(&json!({"rootfs": {"diff_ids": [digest(&tar)]}}), &[0; 1024], &Value::Null);
    let without_layer = name(serve(without_layer), "app");
    for (forged, phrase) in [
        (&name(port, "bare"), "404"),
        (&without_layer, "404"),
        (&name(serve(confirmed()), "app"), "digest mismatch"),
        (&name(serve(by_diff_id), "app"), "the config says"),
    ] {
        let error = store.pull(forged, PullOptions::default()).await.expect_err(phrase).to_string();
        assert!(error.contains(phrase), "{error}");
        assert_eq!(store.catalog().find(&forged.to_string()).expect("looked"), None);
    }
    store.pull(&name(port, "sibling"), login()).await.expect("its own registry vouches for a layer");
    store.pull(&name(serve(private), "app"), PullOptions::default()).await.expect("pulled");
    store.pull(&without_layer, PullOptions::default()).await.expect("a public layer is shared");
}

#[tokio::test]
async fn documents_that_would_exhaust_memory_are_refused() {
    let many = |count: usize| Value::Object((0..count).map(|number| (number.to_string(), json!(""))).collect());
    for (run, annotations, phrase) in [
        (Value::Null, many(70_000), "JSON values; the limit is 65536"),
        (json!({"Labels": many(160_000)}), Value::Null, "JSON values; the limit is 150000"),
        (json!({"Env": vec!["A="; 10_000]}), Value::Null, "bytes of environment"),
        (json!({"Labels": {"a": "x".repeat(4 << 20)}}), Value::Null, "bytes; the limit is 4194304"),
    ] {
        let config = json!({"config": run, "rootfs": {"diff_ids": [digest(&[0; 1024])]}});
        let (_dir, _, result) = pull(serve(custom(&config, &[0; 1024], &annotations)), "app:v1").await;
        let error = result.expect_err(phrase).to_string();
        assert!(error.contains(phrase), "{error}");
    }
}

#[tokio::test]
async fn the_debug_log_follows_a_pull_without_its_credentials() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let subscriber = tracing_subscriber::fmt().with_env_filter("info,corten_image=debug").with_ansi(false);
    let _guard = tracing::subscriber::set_default(subscriber.with_writer(file.reopen().expect("opened")).finish());
    let dir = tempfile::tempdir().expect("a directory");
    let store = ImageStore::open(dir.path()).expect("a store");
    let name: ImageRef = format!("127.0.0.1:{}/app:v1", serve(image(<[u8]>::to_vec))).parse().expect("a reference");
    let login = Some(("team".into(), "correct-horse".into()));
    store.pull(&name, PullOptions { login, ..PullOptions::default() }).await.expect("pulled");
    let log = std::fs::read_to_string(file.path()).expect("a log");
    let mut lines = log.lines().filter(|line| line.contains(&format!("pull{{image={name}}}")));
    for step in
        ["starting pull", "resolved name", "selected manifest", "downloaded blob", "verifying layers", "pull finished"]
    {
        assert!(lines.any(|line| line.contains(step)), "no {step:?} in order in:\n{log}");
    }
    assert!(!log.contains("correct-horse"), "{log}");
}
