//! Uploads, downloads and their limits.

use std::time::Duration;

use corten_image::{DiskReserve, DiskSpace};
use corten_registry::Limits;
use futures::{StreamExt, stream};

use crate::common::{Fixture, digest, eventually};

fn chunks<const N: usize>(
    parts: [Result<&'static str, &'static str>; N],
) -> impl stream::Stream<Item = Result<String, &'static str>> {
    stream::iter(parts.map(|part| part.map(str::to_owned)))
}

#[tokio::test]
async fn a_streamed_blob_is_served_whole_and_in_ranges() {
    let registry = Fixture::new(Limits::default());
    let parts: Vec<String> = (0..100_000).map(|number| format!("{number:07}")).collect();
    let (content, location) = (parts.concat(), registry.upload("a/b").await);
    let patched = registry.call("PATCH", &location).stream(stream::iter(parts).map(Ok)).expect(202).await;
    assert_eq!(patched.header("range"), "0-699999");
    let finish = format!("{}?digest={}", patched.header("location"), digest(&content).replace(':', "%3A"));
    let blob = registry.call("PUT", &finish).expect(201).await.header("location");
    assert!(registry.call("GET", &blob).expect(200).await.body == content);
    let head = registry.call("HEAD", &blob).expect(200).await;
    assert_eq!([head.header("content-length"), head.header("docker-content-digest")], ["700000", &digest(&content)]);
    assert_eq!(head.body, "");
    let part = registry.call("GET", &blob).header("range", "bytes=7-300006").expect(206).await;
    assert_eq!(part.header("content-range"), "bytes 7-300006/700000");
    assert!(part.body == content[7..300_007]);
    let beyond = registry.call("GET", &blob).header("range", "bytes=700000-").expect(416).await;
    assert_eq!(beyond.header("content-range"), "bytes */700000");
    registry.call("GET", &blob).header("if-none-match", &head.header("etag")).expect(304).await;
    registry.call("GET", &location).fails(404, "BLOB_UPLOAD_UNKNOWN").await;

    registry.push_blob("a/b", "").await;
    assert_eq!(
        registry.call("GET", &format!("a/b/blobs/{}", digest(""))).expect(200).await.header("content-length"),
        "0"
    );
    registry.call("DELETE", &blob).expect(202).await;
    assert!(!registry.stores(&content));
    registry.call("GET", &blob).fails(404, "BLOB_UNKNOWN").await;
    registry.call("DELETE", &blob).fails(404, "BLOB_UNKNOWN").await;
}

#[tokio::test]
async fn chunks_must_be_in_order_and_resume_after_an_interruption() {
    let registry = Fixture::new(Limits::default());
    let location = registry.upload("a").await;
    let chunk = |range, content| registry.call("PATCH", &location).header("content-range", range).body(content);
    assert_eq!(chunk("3-5", "def").fails(416, "BLOB_UPLOAD_INVALID").await.header("range"), "0-0");
    assert_eq!(chunk("0-2", "abc").expect(202).await.header("range"), "0-2");
    for range in ["0-2", "4-6", "3-9", "x"] {
        assert_eq!(chunk(range, "def").expect(416).await.header("range"), "0-2");
    }
    registry.call("PATCH", &location).stream(chunks([Ok("de"), Err("reset")])).expect(400).await;
    let status = registry.call("GET", &location).expect(204).await;
    assert_eq!([status.header("range"), status.header("location")], ["0-4", &location]);
    let finish = format!("{location}?digest={}", digest("abcdef"));
    registry.call("PUT", &finish).header("content-range", "6-6").body("f").expect(416).await;
    registry.call("PUT", &location).body("f").fails(400, "DIGEST_INVALID").await;
    let blob = registry.call("PUT", &finish).header("content-range", "5-5").body("f").expect(201).await;
    assert_eq!(registry.call("GET", &blob.header("location")).expect(200).await.body, "abcdef");
}

#[tokio::test]
async fn failed_uploads_leave_nothing() {
    let registry = Fixture::new(Limits { blob_bytes: 5, ..Limits::default() });
    let single = |digest: &str| registry.call("POST", &format!("a/blobs/uploads/?digest={digest}"));
    single(&digest("other")).body("abc").fails(400, "DIGEST_INVALID").await;
    single(&format!("sha512:{}", "0".repeat(128))).body("abc").fails(400, "DIGEST_INVALID").await;
    single(&digest("abc")).stream(chunks([Ok("ab"), Err("reset")])).fails(400, "BLOB_UPLOAD_INVALID").await;
    single(&digest("abcdef")).body("abcdef").fails(413, "SIZE_INVALID").await;

    let mut locations = Vec::new();
    for _ in 0..4 {
        locations.push(registry.upload("a").await);
        registry.call("PATCH", &locations[locations.len() - 1]).body("abc").expect(202).await;
    }
    assert_eq!(registry.files("tmp").len(), 4);
    registry.call("DELETE", &locations[0]).expect(204).await;
    registry.call("PUT", &format!("{}?digest={}", locations[1], digest("x"))).fails(400, "DIGEST_INVALID").await;
    registry.call("PATCH", &locations[2]).stream(chunks([Ok("de"), Ok("f")])).fails(413, "SIZE_INVALID").await;
    let short = registry.call("PATCH", &locations[3]).header("content-range", "3-4").stream(chunks([Ok("d")]));
    short.fails(400, "SIZE_INVALID").await;
    for location in locations {
        registry.call("PATCH", &location).fails(404, "BLOB_UPLOAD_UNKNOWN").await;
    }
    let reserve = DiskReserve::new(|capacity| DiskSpace { inodes: 0, ..capacity });
    let registry = registry.restart(Limits { reserve, ..Limits::default() });
    registry.call("POST", "a/blobs/uploads/").expect(507).await;
    registry.call("PUT", "a/manifests/v1").body("{}").expect(507).await;
    assert_eq!(["tmp", "blobs", "leases", "registry"].map(|dir| registry.files(dir).len()), [0; 4]);
}

#[tokio::test]
async fn stalled_and_abandoned_uploads_expire() {
    let (stall_timeout, upload_idle_timeout) = (Duration::from_millis(50), Duration::from_secs(600));
    let registry = Fixture::new(Limits { stall_timeout, upload_idle_timeout, ..Limits::default() });
    let location = registry.upload("a").await;
    registry.call("PATCH", &location).stream(chunks([Ok("abc")]).chain(stream::pending())).expect(408).await;
    let advance = async |seconds| {
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(seconds)).await;
        tokio::time::resume();
    };
    for _ in 0..2 {
        advance(400).await;
        assert_eq!(registry.call("GET", &location).expect(204).await.header("range"), "0-2");
    }
    advance(601).await;
    eventually("the data is deleted", || registry.files("tmp").is_empty()).await;
    registry.call("GET", &location).fails(404, "BLOB_UPLOAD_UNKNOWN").await;
}

#[tokio::test]
async fn uploads_and_requests_are_limited_per_user() {
    let stall_timeout = Duration::from_millis(50);
    let registry = Fixture::new(Limits {
        uploads: 3,
        uploads_per_user: 2,
        requests_per_user: 1,
        stall_timeout,
        ..Limits::default()
    });
    registry.push_blob("a", "abc").await;
    let start = |user| registry.call("POST", "a/blobs/uploads/").user(user);
    let first = registry.upload("a").await;
    start("admin").expect(202).await;
    assert_eq!(start("admin").fails(429, "TOOMANYREQUESTS").await.header("retry-after"), "5");
    start("a").expect(202).await;
    start("a").expect(429).await;
    registry.call("DELETE", &first).expect(204).await;
    start("a").expect(202).await;
    assert_eq!(registry.files("tmp").len(), 3);

    let download = registry.call("GET", &format!("a/blobs/{}", digest("abc"))).send().await;
    registry.call("GET", "").fails(429, "TOOMANYREQUESTS").await;
    registry.call("GET", "").user("a").expect(200).await;
    drop(download);
    registry.call("GET", "").expect(200).await;
}
