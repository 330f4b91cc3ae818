//! Authorization, and isolation between repositories.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use corten_image::ImageStore;
use corten_registry::Limits;
use futures::stream;
use serde_json::json;

use crate::common::{Fixture, digest};

#[tokio::test]
async fn every_operation_needs_its_verb() {
    let registry = Fixture::new(Limits::default());
    let challenge = registry.call("GET", "").user(None).fails(401, "UNAUTHORIZED").await;
    assert_eq!(challenge.header("www-authenticate"), "Basic realm=\"corten\"");
    assert_eq!(challenge.header("docker-distribution-api-version"), "registry/2.0");
    registry.call("GET", "").user("nobody").expect(200).await;
    assert_eq!(registry.files("").len(), 0, "nothing is opened until it is needed");

    registry.push("a/x", Some("v1"), &registry.image("a/x", "{}", "layer").await).await;
    let (blob, upload) = (format!("a/x/blobs/{}", digest("layer")), registry.upload("a/x").await);
    for (method, path, for_viewer) in [
        ("GET", blob.as_str(), 200),
        ("GET", "a/x/manifests/v1", 200),
        ("GET", "a/x/tags/list", 200),
        ("GET", "a/x/_corten/manifests/list", 200),
        ("GET", &blob.replace("blobs", "referrers"), 200),
        ("POST", "a/x/blobs/uploads/", 403),
        ("PUT", "a/x/manifests/v1", 403),
        ("DELETE", "a/x/manifests/v1", 403),
        ("DELETE", &blob, 403),
        ("PATCH", &upload, 403),
    ] {
        registry.call(method, path).user(None).fails(401, "UNAUTHORIZED").await;
        registry.call(method, path).user("b").fails(403, "DENIED").await;
        registry.call(method, path).user("a-viewer").expect(for_viewer).await;
    }
    registry.call("PATCH", &upload).user("a").fails(404, "BLOB_UPLOAD_UNKNOWN").await;
    registry.call("PATCH", &upload.replace("a/x", "a/y")).fails(404, "BLOB_UPLOAD_UNKNOWN").await;
    for (user, visible) in [("a-viewer", json!(["a/x"])), ("b", json!([]))] {
        assert_eq!(registry.call("GET", "_catalog").user(user).expect(200).await.json()["repositories"], visible);
    }
}

#[tokio::test]
async fn a_digest_gives_no_access_to_other_blobs_of_the_store() {
    let registry = Fixture::new(Limits::default());
    let image = registry.image("a/x", "{}", "private").await;
    let manifest = registry.push("a/x", Some("v1"), &image).await;
    let lease = ImageStore::open(registry.dir()).unwrap().leases().temporary().unwrap();
    lease.write_blob(&mut "of the node".as_bytes()).unwrap();
    let config = registry.push_blob("b/x", "{}").await;
    registry.call("GET", &format!("b/x/manifests/{manifest}")).user("b").fails(404, "MANIFEST_UNKNOWN").await;
    for foreign in [digest("private"), digest("of the node")] {
        for from in ["", "&from=a/x", "&from=b/x", "&from=b/../a/x"] {
            registry.call("POST", &format!("b/x/blobs/uploads/?mount={foreign}{from}")).user("b").expect(202).await;
        }
        registry.call("GET", &format!("b/x/blobs/{foreign}")).user("b").fails(404, "BLOB_UNKNOWN").await;
        registry.call("DELETE", &format!("b/x/blobs/{foreign}")).user("b").fails(404, "BLOB_UNKNOWN").await;
        let layer = json!({"digest": foreign, "urls": ["https://layers.invalid/1"]});
        let claim = json!({"schemaVersion": 2, "config": config, "layers": [layer]}).to_string();
        registry.call("PUT", "b/x/manifests/v1").user("b").body(&claim).fails(400, "MANIFEST_BLOB_UNKNOWN").await;
    }

    let search = format!("b/y/blobs/uploads/?mount={}", digest("{}"));
    registry.call("POST", &search).user("b").expect(201).await;

    let mount = format!("a/y/blobs/uploads/?mount={}&from=a%2Fx", digest("private"));
    let mounted = registry.call("POST", &mount).user("a").expect(201).await.header("location");
    registry.call("DELETE", &format!("a/x/blobs/{}", digest("private"))).expect(202).await;
    assert_eq!(registry.call("GET", &mounted).user("a").expect(200).await.body, "private");
    assert_eq!(registry.files("blobs").len(), 4, "one copy of each blob");
}

#[tokio::test(start_paused = true)]
async fn the_body_of_an_anonymous_request_is_left_to_the_transport() {
    let (registry, chunks) = (Fixture::new(Limits::default()), Arc::new(AtomicUsize::new(0)));
    let counter = Arc::clone(&chunks);
    let endless = stream::repeat_with(move || {
        counter.fetch_add(1, Ordering::Relaxed);
        Ok(" ".repeat(1 << 20))
    });
    registry.call("PUT", "a/manifests/v1").user(None).stream(endless).expect(401).await;
    assert_eq!(chunks.load(Ordering::Relaxed), 0);
}
