//! `RUN`: its environment, mounts, failures and cancellation.

use std::path::Path;

use corten_build::{ErrorKind, Outcome, Request, Ulimit};
use expect_test::expect;

use crate::fixture::{Fixture, SECRET, pairs, request, wait_until};

#[tokio::test]
async fn steps_see_their_settings_and_leave_only_their_changes() {
    let Some(fixture) = Fixture::new().await else { return };
    let dockerfile = r#"
FROM base
ARG WHO=nobody
ENV GREETING="hello $WHO"
RUN echo "$GREETING $http_proxy $(hostname) $(ulimit -n) $(df -k /dev/shm | awk 'END { print $2 }')"; \
    cat /etc/resolv.conf; tail -1 /etc/hosts
RUN --network=none wc -c < /etc/resolv.conf
RUN <<EOT
rm /etc/group && rm -r /usr && mkdir /usr
echo data > /file && ln /file /link
EOT
USER app
WORKDIR /home/app
RUN <<EOT
#!/bin/awk BEGIN { system("id -u > id; pwd") }
EOT
RUN cat <<A > a && cat <<-'B' > b
$WHO
A
	$WHO
	B
"#;
    let built = fixture
        .build(Request {
            build_args: pairs(&[("WHO", "you"), ("HTTP_PROXY", "proxy")]),
            extra_hosts: vec![("db".to_owned(), [127, 0, 0, 7].into())],
            shm_size: Some(1 << 20),
            ulimits: vec![Ulimit { name: "nofile".to_owned(), soft: 100, hard: 200 }],
            ..request(dockerfile)
        })
        .await;
    expect![[r#"
        hello you proxy buildkitsandbox 100 1024
        nameserver 127.0.0.9
        127.0.0.7	db
        0
        /home/app
    "#]]
    .assert_eq(&fixture.client.log());
    expect![[r#"
        layer
        layer
        layer
          etc/ 755 0:0
          etc/.wh.group 0 0:0
          file 644 0:0 data
          link 644 0:0 -> file
          usr/ 755 0:0
          usr/.wh..wh..opq 0 0:0
        layer
          home/ 755 1000:1001
          home/app/ 755 1000:1001
        layer
          home/ 755 1000:1001
          home/app/ 755 1000:1001
          home/app/id 644 1000:1001 1000
        layer
          home/ 755 1000:1001
          home/app/ 755 1000:1001
          home/app/a 644 1000:1001 you
          home/app/b 644 1000:1001 $WHO
    "#]]
    .assert_eq(&fixture.layers(&built));
    assert!(fixture.client.requests.lock().is_empty(), "the context is not needed");
}

#[tokio::test]
async fn mounts_and_secrets_stay_out_of_layers_and_the_cache() {
    let Some(fixture) = Fixture::new().await else { return };
    fixture.write("src/kept", "kept\n");
    fixture.write("src/ignored", "");
    fixture.write(".dockerignore", "**/ignored");
    let dockerfile = r#"
FROM base
RUN --mount=type=secret,id=token --mount=type=secret,id=token,env=TOKEN --mount=type=secret,id=absent \
    --mount=type=secret,id=absent,env=ABSENT \
    ls /run/secrets; stat -c %a /run/secrets/token; cat /run/secrets/token; echo " $TOKEN${ABSENT-unset}"
RUN --mount=source=src,target=/a/b,rw --mount=source=src/kept,target=/etc/kept --mount=from=base,source=/bin,target=/x \
    --mount=type=tmpfs,target=/lib/t,size=1m \
    ls /a/b; /x/busybox cat /etc/kept; touch /a/b/new /lib/t/new /a/written; touch /etc/kept 2>/dev/null || echo read-only
RUN --mount=type=cache,target=/var/cache/x,uid=5 stat -c %u /var/cache/x; echo one > /var/cache/x/file
RUN --mount=type=cache,id=/var/cache/x,target=/other,uid=5,sharing=locked cat /other/file
"#;
    let built = fixture.build(request(dockerfile)).await;
    expect![[r#"
        token
        400
        correct-horse-battery correct-horse-battery
        kept
        kept
        read-only
        5
        one
    "#]]
    .assert_eq(&fixture.client.log());
    expect![[r#"
        layer
        layer
          a/ 755 0:0
          a/written 644 0:0
        layer
        layer
    "#]]
    .assert_eq(&fixture.layers(&built));
    assert!(!fixture.path("src/new").exists());
    for directory in ["build", "images/blobs"] {
        assert!(!contains_secret(&fixture.dir.path().join(directory)), "{directory}");
    }
    let error =
        fixture.try_build(request("FROM base\nRUN --mount=type=secret,id=absent,required true")).await.unwrap_err();
    assert!(error.message.starts_with("secret absent: not found"), "{error}");
}

fn contains_secret(path: &Path) -> bool {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().any(|entry| contains_secret(&entry.path())),
        Err(_) => String::from_utf8_lossy(&std::fs::read(path).expect("read")).contains(SECRET),
    }
}

#[tokio::test]
async fn needed_stages_run_concurrently_and_a_failure_stops_all() {
    let Some(fixture) = Fixture::new().await else { return };
    // Each stage waits for the other.
    let dockerfile = "
FROM base AS a
RUN --mount=type=cache,target=/c touch /c/a /a; until [ -e /c/b ]; do usleep 10000; done
FROM missing AS unused
FROM base
RUN --mount=type=cache,target=/c touch /c/b; until [ -e /c/a ]; do usleep 10000; done
COPY --from=a /a /
";
    fixture.build(request(dockerfile)).await;
    assert_eq!(fixture.client.steps(&Outcome::Done).len(), 3);

    let images = fixture.store.catalog().list().unwrap();
    let dockerfile =
        "FROM base AS a\nRUN sleep 1000\nFROM base\nRUN echo why >&2; \\\n exit 3\nCOPY --from=a /bin /bin";
    let error = fixture.try_build(request(dockerfile)).await.unwrap_err();
    assert_eq!(error.kind, ErrorKind::Exit { command: "/bin/sh -c echo why >&2;  exit 3".to_owned(), code: 3 });
    expect![[r#"
        Dockerfile:4: process "/bin/sh -c echo why >&2;  exit 3" did not complete successfully: exit code: 3
          RUN echo why >&2;  exit 3"#]]
    .assert_eq(&error.to_string());
    assert_eq!(fixture.client.log(), "why\n");
    assert_eq!(fixture.client.steps(&Outcome::Failed(error.message)), ["[stage-1 2/3] RUN echo why >&2;  exit 3"]);

    let mut messages = String::new();
    for dockerfile in ["FROM missing", "FROM base\nRUN [\"absent\"]", "FROM base\nUSER nobody\nRUN true"] {
        messages += &format!("{}\n", fixture.try_build(request(dockerfile)).await.unwrap_err());
    }
    expect![[r#"
        Dockerfile:1: failed to resolve source metadata for docker.io/library/missing:latest: no registry
          FROM missing
        Dockerfile:2: process "absent" did not complete successfully: exec: "absent": executable file not found in $PATH
          RUN ["absent"]
        Dockerfile:3: process "/bin/sh -c true" did not complete successfully: unable to find user nobody: no matching entries in passwd file
          RUN true
    "#]].assert_eq(&messages);
    let resources = corten_runtime::Resources { pids_limit: Some(3), ..Default::default() };
    let forks = request("FROM base\nRUN sleep 9 & sleep 9 & sleep 9 & sleep 9 & true");
    fixture.try_build(Request { resources, ..forks }).await.unwrap_err();
    assert!(fixture.client.log().contains("can't fork"), "{}", fixture.client.log());
    assert_eq!(fixture.store.catalog().list().unwrap(), images);
}

#[tokio::test]
async fn cancelled_and_interrupted_builds_leave_nothing() {
    let Some(mut fixture) = Fixture::new().await else { return };
    let dockerfile =
        "FROM base\nRUN --mount=type=secret,id=token --mount=type=cache,target=/c echo started; sleep 1000";
    let build = tokio::spawn(fixture.builder.build(request(dockerfile), fixture.client.clone()));
    wait_until("the step runs", async || fixture.client.log() == "started\n").await;
    assert!(!fixture.is_clean().await);
    build.abort();
    wait_until("the build is cleaned up", async || fixture.is_clean().await).await;
    assert!(fixture.builder.cache_entries().await.unwrap().iter().all(|entry| !entry.in_use));

    fixture.engine.create_pod(corten_runtime::PodSpec { uid: "left".to_owned(), ..Default::default() }).await.unwrap();
    for path in ["build/tmp/left", "run/left", "build/mounts/left"] {
        std::fs::create_dir(fixture.dir.path().join(path)).unwrap();
    }
    std::fs::write(fixture.dir.path().join("build/records/damaged"), "{").unwrap();
    fixture.store.leases().persistent("build-damaged").unwrap();
    fixture.reopen(u64::MAX).await;
    assert!(fixture.is_clean().await);
    assert!(!fixture.dir.path().join("build/mounts/left").exists());
    assert!(fixture.store.leases().names("build-damaged").unwrap().is_empty());
}

#[tokio::test]
async fn the_debug_log_follows_a_build_without_its_arguments() {
    let Some(fixture) = Fixture::new().await else { return };
    let file = tempfile::NamedTempFile::new().expect("a file");
    let subscriber =
        tracing_subscriber::fmt().with_env_filter("info,corten_build=debug,corten_runtime=debug").with_ansi(false);
    let _guard = tracing::subscriber::set_default(subscriber.with_writer(file.reopen().expect("opened")).finish());
    let dockerfile = format!("FROM base\nARG TOKEN={SECRET}\nRUN echo $TOKEN {SECRET}");
    fixture.build(request(&dockerfile)).await;
    let log = std::fs::read_to_string(file.path()).expect("a log");
    let mut lines = log.lines().filter(|line| line.contains("build{id="));
    for step in ["starting build", "planned build", "line=3", "started container", "step finished", "build finished"] {
        assert!(lines.any(|line| line.contains(step)), "no {step:?} in order in:\n{log}");
    }
    assert!(!log.contains(SECRET), "{log}");
}
