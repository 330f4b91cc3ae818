//! Manifests, tags and referrers.

use corten_registry::Limits;
use serde_json::{Value, json};

use crate::common::{CONFIG, Fixture, INDEX, MANIFEST, digest, index};

/// Follows the links from a first page, and returns one field of each page.
async fn pages(registry: &Fixture, path: &str, field: &str) -> Value {
    let (mut next, mut pages) = (Some(path.to_owned()), Vec::new());
    while let Some(path) = next {
        let page = registry.call("GET", &path).expect(200).await;
        pages.push(page.json()[field].take());
        next = page.next();
    }
    pages.into()
}

#[tokio::test]
async fn manifests_round_trip_byte_for_byte_and_survive_a_restart() {
    let registry = Fixture::new(Limits::default());
    let mut image = registry.image("a/b", "{}", "layer").await;
    image["unknown"] = json!([1.50, "é"]);
    image.as_object_mut().unwrap().remove("mediaType");
    let (text, docker) = (format!("\t{image:#}\r\n"), "application/vnd.docker.distribution.manifest.v2+json");
    let put = registry.call("PUT", "a/b/manifests/v1").header("content-type", docker).body(&text).expect(201).await;
    assert_eq!([put.header("docker-content-digest"), put.header("oci-subject")], [&digest(&text), ""]);
    let list = index(&[&digest(&text)]);
    registry.push("a/b", Some("all"), &list).await;

    let registry = registry.restart(Limits::default());
    for path in ["a/b/manifests/v1", &put.header("location")] {
        let got = registry.call("GET", path).expect(200).await;
        assert_eq!([&got.body, &got.header("content-type")], [&text, docker]);
        let head = registry.call("HEAD", path).expect(200).await;
        assert_eq!(head.header("content-length"), text.len().to_string());
        assert_eq!(head.header("docker-content-digest"), digest(&text));
        registry.call("GET", path).header("if-none-match", &head.header("etag")).expect(304).await;
    }
    let got = registry.call("GET", "a/b/manifests/all").expect(200).await;
    assert_eq!([got.header("content-type"), got.body], [INDEX, &list.to_string()]);
    assert_eq!(registry.files("refs").len(), 0, "a push names no image on the node");
}

#[tokio::test]
async fn invalid_manifests_are_rejected() {
    let registry = Fixture::new(Limits { manifest_bytes: 1000, ..Limits::default() });
    let image = registry.image("a", "{}", "layer").await;
    let put = |path: &str, body: &str| registry.call("PUT", path).body(body);
    put("a/manifests/v1", "blablabla").fails(400, "MANIFEST_INVALID").await;
    put("a/manifests/v1", &format!("{image}{}", " ".repeat(1000))).fails(413, "MANIFEST_INVALID").await;
    put("a/manifests/-v1", &image.to_string()).fails(400, "MANIFEST_INVALID").await;
    put("A/manifests/v1", &image.to_string()).fails(400, "NAME_INVALID").await;
    put("a/manifests/sha256:totallywrong", &image.to_string()).fails(400, "DIGEST_INVALID").await;
    put(&format!("a/manifests/{}", digest("x")), &image.to_string()).fails(400, "DIGEST_INVALID").await;
    put("a/manifests/v1", &index(&[&digest("layer")]).to_string()).fails(400, "MANIFEST_BLOB_UNKNOWN").await;
    registry.call("GET", "a/manifests/v1").fails(404, "MANIFEST_UNKNOWN").await;
    registry.call("GET", &format!("a/manifests/{}", digest("layer"))).fails(404, "MANIFEST_UNKNOWN").await;
    assert_eq!(registry.files("blobs").len(), 2);
    assert_eq!(pages(&registry, "_catalog", "repositories").await, json!([[]]));
}

#[tokio::test]
async fn tags_and_repositories_are_paginated_and_deleted() {
    let registry = Fixture::new(Limits::default());
    for repository in ["b/x", "a-b", "a/x"] {
        registry.push(repository, Some("v1"), &registry.image(repository, "{}", "layer").await).await;
    }
    assert_eq!(pages(&registry, "_catalog?n=2", "repositories").await, json!([["a-b", "a/x"], ["b/x"]]));
    let (old, new) = (registry.image("a/x", "{}", "layer").await, registry.image("a/x", "{}", "new").await);
    for tag in ["v3", "V9", "v2", "v1"] {
        registry.push("a/x", Some(tag), &new).await;
    }
    let tags = async |query: &str| pages(&registry, &format!("a/x/tags/list{query}"), "tags").await;
    assert_eq!(tags("").await, json!([["V9", "v1", "v2", "v3"]]));
    assert_eq!(tags("?n=2").await, json!([["V9", "v1"], ["v2", "v3"]]));
    assert_eq!(tags("?n=1&last=v10").await, json!([["v2"], ["v3"]]));
    assert_eq!(tags("?n=0").await, json!([[]]));
    registry.call("GET", "a/x/tags/list?n=-1").fails(400, "PAGINATION_NUMBER_INVALID").await;
    registry.call("GET", "a/y/tags/list").fails(404, "NAME_UNKNOWN").await;

    registry.call("DELETE", "a/x/manifests/v2").expect(202).await;
    registry.call("DELETE", "a/x/manifests/v2").fails(404, "MANIFEST_UNKNOWN").await;
    let [old, new] = [old, new].map(|manifest| digest(&manifest.to_string()));
    let listed = pages(&registry, "a/x/_corten/manifests/list", "manifests").await;
    let tags_of = |digest: &str| listed[0].as_array()?.iter().find(|entry| entry["digest"] == digest)?.get("tags");
    assert_eq!([tags_of(&old), tags_of(&new)], [Some(&json!([])), Some(&json!(["V9", "v1", "v3"]))]);
    registry.call("DELETE", &format!("a/x/blobs/{new}")).expect(404).await;
    registry.call("DELETE", &format!("a/x/manifests/{new}")).expect(202).await;
    registry.call("GET", &format!("a/x/manifests/{new}")).fails(404, "MANIFEST_UNKNOWN").await;
    assert_eq!(tags("").await, json!([[]]));
    registry.call("GET", &format!("a/x/manifests/{old}")).expect(200).await;
}

#[tokio::test]
async fn referrers_are_listed_and_filtered_before_their_subject_exists() {
    let registry = Fixture::new(Limits::default());
    let (subject, sbom) = (digest("subject"), "application/spdx+json");
    let path = format!("a/referrers/{subject}");
    let none = registry.call("GET", &path).expect(200).await;
    assert_eq!(none.json(), json!({"schemaVersion": 2, "mediaType": INDEX, "manifests": []}));
    assert_eq!([none.header("content-type"), none.header("oci-filters-applied")], [INDEX, ""]);

    let image = registry.image("a", "{}", "layer").await;
    registry.push("a", None, &image).await;
    let mut expected = Vec::new();
    for (mut referrer, fields, listed) in [
        (image.clone(), json!({"artifactType": sbom}), json!({"mediaType": MANIFEST, "artifactType": sbom})),
        (index(&[]), json!({"artifactType": sbom}), json!({"mediaType": INDEX, "artifactType": sbom})),
        (index(&[]), json!({}), json!({"mediaType": INDEX})),
        (
            image,
            json!({"annotations": {"a": "b"}}),
            json!({"mediaType": MANIFEST, "artifactType": CONFIG, "annotations": {"a": "b"}}),
        ),
    ] {
        referrer.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        referrer["subject"] = json!({"digest": subject});
        let (text, mut listed) = (referrer.to_string(), listed);
        let put = registry.call("PUT", &format!("a/manifests/{}", digest(&text))).body(&text).expect(201).await;
        assert_eq!(put.header("oci-subject"), subject);
        (listed["digest"], listed["size"]) = (json!(digest(&text)), json!(text.len()));
        expected.push(listed);
    }
    expected.sort_by_key(|entry| entry["digest"].to_string());
    assert_eq!(pages(&registry, &path, "manifests").await, json!([expected]));
    expected.retain(|entry| entry["artifactType"] == sbom);
    let filtered = format!("{path}?artifactType={sbom}&n=1");
    assert_eq!(registry.call("GET", &filtered).expect(200).await.header("oci-filters-applied"), "artifactType");
    assert_eq!(pages(&registry, &filtered, "manifests").await, json!([[expected[0]], [expected[1]]]));
    registry.call("DELETE", &format!("a/manifests/{}", expected[0]["digest"].as_str().unwrap())).expect(202).await;
    assert_eq!(pages(&registry, &filtered, "manifests").await, json!([[expected[1]]]));
}

#[tokio::test]
async fn only_non_distributable_layers_with_urls_may_be_missing() {
    let registry = Fixture::new(Limits::default());
    let mut image = registry.image("a", "{}", "layer").await;
    registry.push_blob("b", "external").await;
    let (foreign, urls) = ("application/vnd.oci.image.layer.nondistributable.v1.tar", ["https://layers.invalid/1"]);
    for (media_type, urls, status) in [
        (foreign, &urls[..], 201),
        ("application/vnd.docker.image.rootfs.foreign.diff.tar.gzip", &urls, 201),
        (foreign, &[], 400),
        ("application/vnd.oci.image.layer.v1.tar", &urls, 400),
    ] {
        image["layers"] = json!([{"mediaType": media_type, "digest": digest("external"), "urls": urls}]);
        registry.call("PUT", "a/manifests/v1").body(&image.to_string()).expect(status).await;
    }
    registry.call("GET", &format!("a/blobs/{}", digest("external"))).fails(404, "BLOB_UNKNOWN").await;
}

#[tokio::test]
async fn annotations_cannot_exhaust_memory() {
    let registry = Fixture::new(Limits { list_bytes: 1 << 20, ..Limits::default() });
    let mut document = index(&[]);
    document["annotations"] = (0..70_000).map(|number| (number.to_string(), "")).collect();
    registry.call("PUT", "a/manifests/many").body(&document.to_string()).fails(413, "MANIFEST_INVALID").await;
    assert_eq!(registry.files("tmp").len(), 0);

    document["annotations"] = json!({"a": "x".repeat(1 << 20)});
    registry.push("a", None, &document).await;
    registry.push("b", None, &index(&[])).await;
    let unread = registry.call("GET", "a/_corten/manifests/list").send().await;
    registry.call("GET", "a/_corten/manifests/list").expect(429).await;
    registry.call("GET", "b/_corten/manifests/list").expect(200).await;
    drop(unread);
    registry.call("GET", "a/_corten/manifests/list").expect(200).await;
}
