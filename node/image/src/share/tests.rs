//! Stores that serve each other over plain HTTP. The images have no layers, so no test needs root.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, thread};

use corten_distribution::{ImageRef, Result, digest_of};
use reqwest::StatusCode;
use serde_json::{Value, json};

use super::fetch::{Reply, summary};
use super::*;
use crate::platform::architecture;
use crate::references::{Offer, Origin};
use crate::store::ImageStore;
use crate::tagger::Source;

const NAME: &str = "registry.test:5000/team/app:1";

struct Node {
    dir: tempfile::TempDir,
    store: ImageStore,
    peer: Peer,
}

impl Node {
    fn new(name: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let store = ImageStore::open(dir.path().join("store")).unwrap();
        let (listener, peer) = listen(name);
        let served = store.clone();
        thread::spawn(move || listener.incoming().flatten().for_each(|stream| drop(serve(&served, &stream))));
        Self { dir, store, peer }
    }

    fn blob(&self, document: &Value) -> Value {
        let written = self.store.blobs.write(&mut document.to_string().as_bytes()).unwrap();
        json!({"digest": written.digest, "size": written.size})
    }

    /// Points `NAME` at a new manifest, and returns the image ID.
    fn add(&self, config: &Value, source: Source) -> String {
        let manifest = self.blob(&json!({"config": self.blob(config)}));
        self.tag(manifest["digest"].as_str().unwrap(), source)
    }

    fn tag(&self, manifest: &str, source: Source) -> String {
        self.store.tagger().tag(&[(reference(), manifest.to_owned())], source).unwrap().unwrap().remove(0).id
    }

    async fn pull(&self, name: &str, peers: &[&Node]) -> Result<PeerPull> {
        client().pull(&self.store, &name.parse().unwrap(), peers.iter().map(|node| node.peer.clone()).collect()).await
    }

    /// Returns the ID of the image that a pull of `NAME` gives, and its source.
    async fn outcome(&self, peers: &[&Node]) -> (String, String) {
        match self.pull(NAME, peers).await.unwrap() {
            PeerPull::Local(image) => (image.id, "local".to_owned()),
            PeerPull::Copied(image, node) => (image.id, node),
            PeerPull::Missing(why) => panic!("{why}"),
        }
    }

    fn get(&self, path: &str, range: Option<&str>) -> (u16, Vec<u8>) {
        let response = self.store.respond(&format!("/v2/team/app/{path}?ns=registry.test%3A5000"), range).unwrap();
        let mut body = Vec::new();
        if let Some((mut file, length)) = response.body {
            assert_eq!(file.read_to_end(&mut body).unwrap() as u64, length);
        }
        (response.status, body)
    }

    fn origin(&self, id: &str) -> Origin {
        self.store.catalog.find(id).unwrap().unwrap().origin
    }
}

fn listen(name: &str) -> (TcpListener, Peer) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    (listener, Peer { name: name.to_owned(), url })
}

fn serve(store: &ImageStore, mut stream: &TcpStream) -> io::Result<()> {
    let lines = BufReader::new(stream).lines().map_while(io::Result::ok);
    let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
    let request: Vec<_> = head.first().ok_or(io::ErrorKind::UnexpectedEof)?.split(' ').collect();
    let PeerResponse { status, headers, body } = store.respond(request[1], None).map_err(io::Error::other)?;
    write!(stream, "HTTP/1.1 {status} X\r\nconnection: close\r\n")?;
    for (name, value) in headers {
        write!(stream, "{name}: {value}\r\n")?;
    }
    write!(stream, "content-length: {}\r\n\r\n", body.as_ref().map_or(0, |(_, length)| *length))?;
    body.filter(|_| request[0] == "GET").map_or(Ok(()), |(mut file, _)| io::copy(&mut file, &mut stream).map(drop))
}

fn client() -> PeerClient {
    let builder = rustls::ClientConfig::builder_with_provider(Arc::new(corten_base::crypto_provider()));
    let builder = builder.with_safe_default_protocol_versions().unwrap();
    PeerClient::new(Arc::new(builder.with_root_certificates(rustls::RootCertStore::empty()).with_no_client_auth()))
}

fn reference() -> ImageRef {
    NAME.parse().unwrap()
}

fn config(author: &str) -> Value {
    json!({"author": author, "os": "linux", "architecture": architecture(), "rootfs": {}})
}

#[tokio::test]
async fn the_most_recent_import_wins_and_copies_keep_its_time() {
    let [a, b, c] = ["a", "b", "c"].map(Node::new);
    let one = a.add(&config("one"), Source::Import);
    assert_eq!(b.outcome(&[&a, &c]).await, (one.clone(), "a".to_owned()));
    let imported = |node: &Node| node.store.catalog.find_import(&reference()).unwrap().map(|image| image.id);
    assert_eq!([&a, &b, &c].map(imported), [Some(one.clone()), Some(one.clone()), None]);
    assert_eq!(b.origin(&one), Origin::Imported);
    let two = a.add(&config("two"), Source::Import);
    assert_eq!(c.outcome(&[&b]).await, (one.clone(), "b".to_owned()));
    assert_eq!(a.outcome(&[&b, &c]).await, (two.clone(), "local".to_owned()), "a later copy is not a later import");
    assert_eq!(c.outcome(&[&b, &a]).await, (two, "a".to_owned()));
    assert_eq!([a.origin(&one), c.origin(&one)], [Origin::Imported, Origin::Pulled], "only the copy is collectable");
    // A rollback, on another node.
    c.add(&config("one"), Source::Import);
    assert_eq!(a.outcome(&[&c]).await, (one, "c".to_owned()));
    assert!(a.store.catalog.list().unwrap().iter().all(|image| image.origin == Origin::Imported));
}

#[tokio::test]
async fn a_replaced_copy_is_still_served_by_digest() {
    let [a, b, c] = ["a", "b", "c"].map(Node::new);
    let one = a.add(&config("one"), Source::Import);
    let by_digest = reference().with_digest(&a.store.catalog.shared_names().unwrap()[0].manifest);
    b.outcome(&[&a]).await;
    a.add(&config("two"), Source::Import);
    b.outcome(&[&a]).await;
    assert!(b.store.catalog.shared_names().unwrap().iter().any(|shared| shared.name == by_digest));
    std::assert_matches!(c.pull(&by_digest, &[&b]).await.unwrap(), PeerPull::Copied(image, _) if image.id == one);
}

#[tokio::test]
async fn a_new_import_outranks_one_from_a_fast_clock_before_and_after_it_is_confirmed() {
    let [a, b, c] = ["a", "b", "c"].map(Node::new);
    let future = u64::MAX / 2;
    a.add(&config("old"), Source::Peer(future));
    let new = b.add(&config("new"), Source::Import);
    assert_eq!(c.outcome(&[&a, &b]).await, (new.clone(), "b".to_owned()));
    let shared = || b.store.catalog.shared_names().unwrap().remove(0);
    let reported = shared().time;
    b.store.tagger().confirm_import(NAME, reported - 1, 5).unwrap();
    assert!(shared().is_pending, "that was an earlier import");
    b.store.tagger().confirm_import(NAME, reported, future + 1).unwrap();
    assert_eq!((shared().time, shared().is_pending), (future + 1, false));
    assert_eq!(a.outcome(&[&b]).await, (new, "b".to_owned()));
}

#[test]
fn an_image_with_a_missing_layer_is_neither_offered_nor_listed() {
    let node = Node::new("a");
    node.add(&config("app"), Source::Import);
    let mut target = node.store.references.all().unwrap().remove(0);
    let missing = json!({"digest": digest_of(b"missing"), "size": 7});
    let manifest = node.blob(&json!({"config": node.blob(&config("app")), "layers": [missing]}));
    target.manifest = manifest["digest"].as_str().unwrap().to_owned();
    target.import = None;
    node.store.references.replace(&target).unwrap();
    assert_eq!(node.get("manifests/1", None).0, 404);
    assert_eq!(node.store.catalog.shared_names().unwrap(), []);
}

#[test]
fn pulled_images_and_those_of_the_first_release_are_not_imports() {
    let node = Node::new("a");
    let id = node.add(&config("pulled"), Source::Registry);
    assert_eq!(node.store.catalog.find_import(&reference()).unwrap(), None);
    let manifest = node.store.references.all().unwrap().remove(0).manifest;
    let old = json!({"name": NAME, "manifest": manifest, "config": id});
    fs::write(node.store.references.path(NAME), old.to_string()).unwrap();
    assert_eq!(node.origin(&id), Origin::Unknown);
    assert_eq!(node.store.catalog.find_import(&reference()).unwrap(), None);
}

#[test]
fn an_import_outranks_the_image_that_it_replaces() {
    let node = Node::new("a");
    let future = u64::MAX / 2;
    node.add(&config("copy"), Source::Peer(future));
    let imported = node.add(&config("import"), Source::Import);
    assert_eq!(node.add(&config("late copy"), Source::Peer(future)), imported);
    assert_eq!(node.store.catalog.find(NAME).unwrap().unwrap().id, imported);
}

#[test]
fn only_imported_content_is_served() {
    let node = Node::new("a");
    let id = node.add(&config("app"), Source::Registry);
    let manifest = node.store.references.all().unwrap().remove(0).manifest;
    let paths = ["manifests/1".to_owned(), format!("manifests/{manifest}"), format!("blobs/{id}")];
    let statuses = || paths.each_ref().map(|path| node.get(path, None).0);
    assert_eq!(statuses(), [404; 3]);
    let write_reference = |fields: Value| {
        let mut target = json!({"name": NAME, "manifest": manifest, "config": id});
        target.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        fs::write(node.store.references.path(NAME), target.to_string()).unwrap();
    };
    write_reference(json!({}));
    assert_eq!(statuses(), [404; 3], "release 0.1.0 recorded no origin");
    write_reference(json!({"origin": "imported"}));
    assert_eq!(statuses(), [200; 3], "an import without a time");

    // The registry has the same image with another manifest.
    let pulled = node.blob(&json!({"config": node.blob(&config("app")), "annotations": {"a": "b"}}));
    let pulled = pulled["digest"].as_str().unwrap();
    node.tag(pulled, Source::Registry);
    assert_eq!(digest_of(&node.get("manifests/1", None).1), manifest);
    node.add(&config("next"), Source::Import);
    for path in [&format!("manifests/{pulled}"), &format!("blobs/{pulled}"), "blobs/../../refs", "blobs/1", "tags/list"]
    {
        assert_eq!(node.get(path, None).0, 404, "{path}");
    }
}

#[test]
fn blobs_are_served_from_an_offset() {
    let node = Node::new("a");
    let path = format!("blobs/{}", node.add(&config("app"), Source::Import));
    let content = config("app").to_string().into_bytes();
    assert_eq!(node.get(&path, Some("bytes=5-")), (206, content[5..].to_vec()));
    assert_eq!(node.get(&path, Some(&format!("bytes={}-", content.len()))).0, 416);
    assert_eq!(node.get(&path, Some("bytes=-5")), (200, content));
}

#[tokio::test]
async fn a_copy_does_not_adopt_the_blobs_of_a_pulled_image() {
    let [a, b] = ["a", "b"].map(Node::new);
    let id = b.add(&config("private"), Source::Registry);
    a.add(&config("private"), Source::Import);
    // Node a has the digest but not the content.
    fs::write(a.store.blobs.path(&id).unwrap(), config("damaged").to_string()).unwrap();
    let error = b.pull(NAME, &[&a]).await.unwrap_err().to_string();
    assert!(error.contains("cannot copy it from node a") && error.contains("digest mismatch"), "{error}");
    assert_eq!(b.get(&format!("blobs/{id}"), None).0, 404);
}

#[tokio::test]
async fn an_image_can_be_pinned_by_its_index() {
    let [a, b, c] = ["a", "b", "c"].map(Node::new);
    let layout = a.dir.path().join("layout");
    fs::create_dir_all(layout.join("blobs/sha256")).unwrap();
    let blob = |document: Value| {
        let (text, digest) = (document.to_string(), digest_of(document.to_string().as_bytes()));
        fs::write(layout.join("blobs").join(digest.replace(':', "/")), &text).unwrap();
        json!({"digest": digest, "size": text.len()})
    };
    let manifest = blob(json!({"config": blob(config("app"))}));
    let index = blob(json!({"manifests": [manifest]}));
    fs::write(layout.join("index.json"), json!({"manifests": [index]}).to_string()).unwrap();
    let id = a.store.import(&layout, Some(&reference())).unwrap().remove(0).1.id;
    for document in [index, manifest] {
        let name = reference().with_digest(document["digest"].as_str().unwrap());
        for (node, source) in [(&b, &a), (&c, &b)] {
            std::assert_matches!(node.pull(&name, &[source]).await.unwrap(), PeerPull::Copied(..));
            node.store.remover().sweep().unwrap();
            assert_eq!(node.store.catalog.find(&name).unwrap().unwrap().id, id);
        }
        for node in [&b, &c] {
            node.store.remover().remove(&id).unwrap();
            assert_eq!(fs::read_dir(node.store.root.join("blobs/sha256")).unwrap().count(), 0);
        }
    }
}

#[tokio::test]
async fn an_image_for_another_platform_is_not_taken() {
    let [a, b, c] = ["a", "b", "c"].map(Node::new);
    let native = a.add(&config("native"), Source::Import);
    b.add(&json!({"os": "linux", "architecture": "mips", "rootfs": {}}), Source::Import);
    let PeerPull::Missing(why) = c.pull(NAME, &[&b]).await.unwrap() else { panic!("it was taken") };
    assert!(why.ends_with("(1 asked; b: its image is for linux/mips)"), "{why}");
    assert_eq!(c.outcome(&[&b, &a]).await.0, native);
}

#[tokio::test(start_paused = true)]
async fn dead_nodes_delay_a_lookup_briefly() {
    corten_base::run_blocking_inline();
    let (node, client) = (Node::new("a"), client());
    // Nothing is accepted, so no request gets a response.
    let (_listener, peer) = listen("");
    let peers: Vec<_> = (0..50).map(|number| Peer { name: format!("n{number:02}"), ..peer.clone() }).collect();
    for virtual_seconds in [4, 1] {
        let start = tokio::time::Instant::now();
        let pulled = client.pull(&node.store, &reference(), peers.clone()).await.unwrap();
        assert!(start.elapsed() < Duration::from_millis(virtual_seconds * 1000 + 100), "{:?}", start.elapsed());
        let PeerPull::Missing(why) = pulled else { panic!("it was found") };
        assert!(why.ends_with("(50 asked; n00: timed out; n01: timed out; n02: timed out; 47 more failed)"), "{why}");
    }
}

#[test]
fn unusable_replies_are_described() {
    let [asked, other] = ["a", "b"].map(|text| digest_of(text.as_bytes()));
    let pinned: ImageRef = reference().with_digest(&asked).parse().unwrap();
    let reply = |status, digest: &str| {
        let headers = [(DIGEST_HEADER, digest), (TIME_HEADER, "7"), (PLATFORM_HEADER, "")];
        let headers = headers.into_iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()));
        Reply::parse(&pinned, status, &headers.collect())
    };
    assert_eq!(reply(StatusCode::OK, &asked), Reply::Offer(Offer { time: 7, digest: asked.clone() }));
    let replies = [reply(StatusCode::OK, &other), reply(StatusCode::FORBIDDEN, ""), reply(StatusCode::NOT_FOUND, "")];
    let why = summary(["a", "b", "c"].into_iter().zip(&replies));
    assert!(why.ends_with("(3 asked; a: invalid response; b: 403 forbidden)"), "{why}");
}

#[test]
fn a_copy_from_the_registry_is_not_available_under_other_names() {
    let node = Node::new("worker");
    let manifest = node.blob(&json!({"config": node.blob(&config("private"))}));
    let digest = manifest["digest"].as_str().unwrap();
    let own: ImageRef = reference().with_digest(digest).parse().unwrap();
    let other: ImageRef = format!("other.test/app@{digest}").parse().unwrap();
    node.store.tagger().tag(&[(own.clone(), digest.to_owned())], Source::RegistryForPeers).unwrap();
    for (name, is_available) in [(own, true), (other, false)] {
        assert_eq!(node.store.catalog.find_import(&name).unwrap().is_some(), is_available, "{name}");
        assert_eq!(!node.store.provenance().readable_with(&name).unwrap().is_empty(), is_available, "{name}");
    }
}
