//! Content whose digest is not SHA-256.

use std::time::Duration;

use corten_registry::Limits;
use serde_json::json;
use sha2::{Digest, Sha384, Sha512};

use crate::common::{Fixture, MANIFEST, digest, eventually, index};

fn sha512(content: &str) -> String {
    format!("sha512:{}", hex::encode(Sha512::digest(content)))
}

async fn push_blob(registry: &Fixture, repository: &str, content: &str) -> String {
    let path = format!("{repository}/blobs/uploads/?digest={}", sha512(content));
    registry.call("POST", &path).body(content).expect(201).await.header("location")
}

#[tokio::test]
async fn the_last_request_of_an_upload_chooses_the_algorithm() {
    let registry = Fixture::new(Limits::default());
    for wanted in [sha512("abcdef"), format!("sha384:{}", hex::encode(Sha384::digest("abcdef")))] {
        for (content, status) in [("abcx", 400), ("abcd", 201), ("abcd", 201)] {
            let location = registry.upload("a").await;
            registry.call("PATCH", &location).body(content).expect(202).await;
            registry.call("PUT", &format!("{location}?digest={wanted}")).body("ef").expect(status).await;
        }
        let part = registry.call("GET", &format!("a/blobs/{wanted}")).header("range", "bytes=2-").expect(206).await;
        assert_eq!([&part.body, &part.header("docker-content-digest")], ["cdef", &wanted]);
    }
    registry.call("POST", "a/blobs/uploads/?digest-algorithm=md5").fails(400, "DIGEST_INVALID").await;
    assert_eq!(registry.files("tmp").len(), 0);
    registry.call("POST", "a/blobs/uploads/?digest-algorithm=sha512").expect(202).await;
}

#[tokio::test]
async fn each_digest_of_the_same_content_is_mounted_and_deleted_on_its_own() {
    let registry = Fixture::new(Limits::default());
    let original = push_blob(&registry, "a/x", "same").await;
    registry.push_blob("a/x", "same").await;
    let mount = |target: &str| registry.call("POST", &format!("{target}/blobs/uploads/?mount={}", sha512("same")));
    mount("b/x").user("b").expect(202).await;
    let mounted = mount("a/y").user("a").expect(201).await.header("location");
    registry.call("DELETE", &original).expect(202).await;
    registry.call("GET", &original).fails(404, "BLOB_UNKNOWN").await;
    for kept in [mounted, format!("a/x/blobs/{}", digest("same"))] {
        assert_eq!(registry.call("GET", &kept).expect(200).await.body, "same");
    }
}

#[tokio::test]
async fn manifests_are_tagged_by_parameter_and_collected() {
    let registry = Fixture::new(Limits { delete_grace: Duration::ZERO, ..Limits::default() });
    push_blob(&registry, "a", "{}").await;
    let image = json!({"schemaVersion": 2, "mediaType": MANIFEST, "config": {"digest": sha512("{}")}}).to_string();
    let list = index(&[&sha512(&image)]).to_string();
    let path = |content: &str| format!("a/manifests/{}", sha512(content));
    registry.call("PUT", &path(&list)).body(&image).fails(400, "DIGEST_INVALID").await;
    registry.call("PUT", &path(&image)).body(&image).expect(201).await;
    let tag = |query: &str| registry.call("PUT", &format!("{}?{query}", path(&list))).body(&list);
    tag("tag=v0&tag=-v").fails(400, "MANIFEST_INVALID").await;
    tag(&"tag=v0&".repeat(101)).fails(414, "MANIFEST_INVALID").await;
    assert_eq!(tag("tag=v1&tag=v2").expect(201).await.all_headers("oci-tag"), ["v1", "v2"]);
    assert_eq!(registry.call("GET", "a/tags/list").expect(200).await.json()["tags"], json!(["v1", "v2"]));
    let got = registry.call("GET", "a/manifests/v2").expect(200).await;
    assert_eq!([&got.body, &got.header("docker-content-digest")], [&list, &sha512(&list)]);

    registry.call("DELETE", &path(&list)).expect(202).await;
    eventually("removal of the repository", || !registry.dir().join("registry/a").exists()).await;
}
