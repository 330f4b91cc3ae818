//! The cache: what invalidates it, its limit, and reproducible images.

use std::fs::File;
use std::os::unix::fs::PermissionsExt;
use std::time::{Duration, SystemTime};

use corten_build::{CacheKind, NoCache, Outcome, Prune, Request};
use serde_json::Value;

use crate::fixture::{Fixture, pairs, request, wait_until};

const DOCKERFILE: &str = "
FROM base AS build
COPY src /src
ARG FLAG
RUN cat /src/main > /out && cat /proc/sys/kernel/random/uuid > /random
FROM base
COPY --from=build /out /
CMD [\"/out\"]
";
const STEPS: [&str; 3] = [
    "[build 2/3] COPY src /src",
    "[build 3/3] RUN cat /src/main > /out && cat /proc/sys/kernel/random/uuid > /random",
    "[stage-1 2/2] COPY --from=build /out /",
];

#[tokio::test]
async fn only_changed_content_invalidates_steps() {
    let Some(mut fixture) = Fixture::new().await else { return };
    fixture.write("src/main", "one");
    fixture.write(".dockerignore", "**/*.log");
    let id = fixture.build(request(DOCKERFILE)).await.id;
    assert_eq!(fixture.client.steps(&Outcome::Done), STEPS);

    File::open(fixture.path("src/main")).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
    fixture.write("src/ignored.log", "");
    fixture.reopen(u64::MAX).await;
    let with_proxy = Request { build_args: pairs(&[("http_proxy", "other")]), ..request(DOCKERFILE) };
    assert_eq!(fixture.build(with_proxy).await.id, id);
    assert_eq!(fixture.client.steps(&Outcome::Cached), STEPS);

    // The last stage copies the same content each time.
    assert_eq!(fixture.build(Request { build_args: pairs(&[("FLAG", "1")]), ..request(DOCKERFILE) }).await.id, id);
    assert_eq!(fixture.client.steps(&Outcome::Done), STEPS[1..2]);
    fixture.build(Request { no_cache: NoCache::Stages(vec!["build".to_owned()]), ..request(DOCKERFILE) }).await;
    assert_eq!(fixture.client.steps(&Outcome::Done), STEPS[..2]);

    // Same size and time.
    fixture.write("src/main", "two");
    File::open(fixture.path("src/main")).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
    assert_ne!(fixture.build(request(DOCKERFILE)).await.id, id);
    assert_eq!(fixture.client.steps(&Outcome::Done), STEPS);

    // The digest of this source is known by now, but the step is new.
    let built = fixture.build(request(&DOCKERFILE.replace("/out /\n", "/out /other\n"))).await;
    assert_eq!(fixture.layers(&built), "layer\n  other 644 0:0 two\n");

    for (command, cached) in [("touch /a", 0), ("touch /b", 1), ("ln -s /tmp /linked", 0)] {
        fixture.build(request(&format!("FROM base\nRUN {command}\nCOPY --link src /linked"))).await;
        assert_eq!(fixture.client.steps(&Outcome::Cached).len(), cached, "{command}");
    }
}

#[tokio::test]
async fn keys_have_what_a_step_can_see() {
    let Some(fixture) = Fixture::new().await else { return };
    let is_cached = async |request| {
        fixture.build(request).await;
        fixture.client.steps(&Outcome::Done).is_empty()
    };
    fixture.write("d/a", "");
    fixture.write("e/a", "");
    assert!(!is_cached(request("FROM base\nCOPY d/a /")).await);
    assert!(is_cached(request("FROM base\nCOPY e/* /")).await);

    let run = || request("FROM base\nRUN --mount=source=d,target=/d true");
    let with_host = |last| Request { extra_hosts: vec![("db".to_owned(), [127, 0, 0, last].into())], ..run() };
    for changed in [run(), with_host(1), Request { shm_size: Some(1 << 20), ..run() }] {
        assert!(!is_cached(changed).await);
    }
    assert!(is_cached(with_host(2)).await);
    std::fs::set_permissions(fixture.path("d"), PermissionsExt::from_mode(0o700)).unwrap();
    assert!(!is_cached(run()).await);
}

#[tokio::test]
async fn source_date_epoch_makes_images_reproducible() {
    let Some(fixture) = Fixture::new().await else { return };
    let dockerfile = "FROM base\nWORKDIR /app\nCOPY file .\nRUN stat -c %Y file; cp file copy; rm /etc/group\nUSER app";
    let mut results = Vec::new();
    for seconds in [2000, 3000] {
        fixture.write("file", "text");
        let time = SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
        File::open(fixture.path("file")).unwrap().set_modified(time).unwrap();
        let build_args = pairs(&[("SOURCE_DATE_EPOCH", "1000")]);
        results.push(fixture.build(Request { build_args, no_cache: NoCache::All, ..request(dockerfile) }).await);
        assert_eq!(fixture.client.log(), format!("{seconds}\n"), "steps see real times");
    }
    assert_eq!((&results[0].id, &results[0].manifest_digest), (&results[1].id, &results[1].manifest_digest));
    let config: Value = serde_json::from_slice(&results[0].config).unwrap();
    assert_eq!(config["created"], "1970-01-01T00:16:40Z");
    assert!(config["history"].as_array().unwrap()[4..].iter().all(|entry| entry["created"] == config["created"]));
    assert!(fixture.layers(&results[0]).ends_with("app/copy 644 0:0 text\n  etc/ 755 0:0\n  etc/.wh.group 0 0:0\n"));
}

#[tokio::test]
async fn the_least_recently_used_entries_are_removed() {
    let Some(mut fixture) = Fixture::new().await else { return };
    let descriptions = async |fixture: &Fixture| {
        fixture.builder.cache_entries().await.unwrap().into_iter().map(|entry| entry.description).collect::<Vec<_>>()
    };
    assert_eq!(fixture.builder.prune(Prune::default()).await.unwrap().len(), 3);
    // Room for two layers of 100 kB, which count twice.
    fixture.reopen(500_000).await;
    let mut ids = Vec::new();
    for name in ["a", "b", "a", "c"] {
        fixture.write(name, name.repeat(100_000));
        ids.push(fixture.build(request(&format!("FROM base\nCOPY {name} /"))).await.id);
        descriptions(&fixture).await;
    }
    assert_eq!(descriptions(&fixture).await, ["COPY c /", "COPY a /"]);
    assert!(fixture.store.layers(&ids[1]).is_ok(), "an image keeps its layers");

    let fill = "FROM base\nRUN --mount=type=cache,target=/c ls /c; head -c 100000 /dev/urandom > /c/file";
    fixture.build(request(fill)).await;
    fixture.build(Request { no_cache: NoCache::All, ..request(fill) }).await;
    assert_eq!(fixture.client.log(), "", "a stage without cache starts with empty cache mounts");
    let recent = Prune { unused_for: Some(Duration::from_secs(3600)), ..Prune::default() };
    assert_eq!(fixture.builder.prune(recent).await.unwrap(), []);
    let mounts = fixture.builder.prune(Prune { kind: Some(CacheKind::Mount), ..Prune::default() }).await.unwrap();
    std::assert_matches!(&mounts[..], [mount] if mount.size > 100_000);

    let blobs = || std::fs::read_dir(fixture.dir.path().join("images/blobs/sha256")).unwrap().count();
    let before = blobs();
    fixture.build(Request { output: corten_build::Output::None, ..request("FROM base\nRUN touch /unique") }).await;
    assert_eq!(blobs(), before + 1);
    fixture.builder.prune(Prune::default()).await.unwrap();
    assert!(fixture.store.leases().names("build-").unwrap().is_empty());
    wait_until("the layer is deleted", async || blobs() == before).await;
}
