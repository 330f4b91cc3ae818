//! `COPY` and `ADD`, named contexts, and the export of files.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::{chown, symlink};

use corten_build::{ContextRequest, NamedContext, Output, Request};
use expect_test::expect;
use sha2::{Digest, Sha256};

use crate::fixture::{Fixture, request};

#[tokio::test]
async fn files_are_copied_with_all_flags() {
    let Some(fixture) = Fixture::new().await else { return };
    for name in ["a.txt", "b.txt", "d/e/f.txt", "d/e/g.md", "d/secret/key", "d/secret/public", "root/lib/so"] {
        fixture.write(name, name);
    }
    fixture.write(".dockerignore", "b.txt\nd/secret\n!d/secret/public");
    chown(fixture.path("a.txt"), Some(5), Some(5)).unwrap();
    symlink("a.txt", fixture.path("link")).unwrap();
    symlink("/etc/passwd", fixture.path("d/link")).unwrap();
    fs::hard_link(fixture.path("d/e/f.txt"), fixture.path("d/hard")).unwrap();
    let dockerfile = r#"
FROM base AS first
COPY --chown=7:8 a.txt /owned
FROM base
WORKDIR /tmp
COPY *.txt link nothing* new/
COPY --chown=app --chmod=go-rx --exclude=**/*.md d /d
COPY --chown=app:staff --chmod=750 ["a.txt", "/lib/with space"]
COPY root /
COPY --parents d/./**/*.txt ro*/./lib /parents
COPY --from=first /owned /tmp
ARG WHO=you
COPY <<one <<'two' /inline/
"$WHO"
one
"$WHO"
two
"#;
    let built = fixture.build(request(dockerfile)).await;
    expect![[r#"
        layer
        layer
          tmp/ 1777 0:0
          tmp/new/ 755 0:0
          tmp/new/a.txt 644 0:0 a.txt
          tmp/new/link 644 0:0 a.txt
        layer
          d/ 755 1000:1001
          d/e/ 700 1000:1001
          d/e/f.txt 600 1000:1001 d/e/f.txt
          d/hard 600 1000:1001 -> d/e/f.txt
          d/link 777 1000:1001 -> /etc/passwd
          d/secret/ 700 1000:1001
          d/secret/public 600 1000:1001 d/secret/public
        layer
          usr/ 755 0:0
          usr/lib/ 755 0:0
          usr/lib/with space 750 1000:50 a.txt
        layer
          usr/ 755 0:0
          usr/lib/ 755 0:0
          usr/lib/so 644 0:0 root/lib/so
        layer
          parents/ 755 0:0
          parents/e/ 755 0:0
          parents/e/f.txt 644 0:0 d/e/f.txt
          parents/lib/ 755 0:0
          parents/lib/so 644 0:0 root/lib/so
        layer
          tmp/ 1777 0:0
          tmp/owned 644 7:8 a.txt
        layer
          inline/ 755 0:0
          inline/one 644 0:0 "you"
          inline/two 644 0:0 "$WHO"
    "#]]
    .assert_eq(&fixture.layers(&built));
    let ContextRequest { paths, excludes, .. } = fixture.client.requests.lock().pop().unwrap();
    assert_eq!(paths, ["*.txt", "a.txt", "d", "link", "nothing*", "ro*/lib", "root"]);
    assert_eq!(excludes, ["b.txt", "d/secret", "!d/secret/public"]);

    fs::write(fixture.dir.path().join("outside"), "").unwrap();
    symlink(fixture.dir.path().join("outside"), fixture.path("absolute")).unwrap();
    symlink("..", fixture.path("up")).unwrap();
    symlink("b.txt", fixture.path("to-ignored")).unwrap();
    let mut messages = String::new();
    for arguments in [
        "../outside /",
        "absolute /",
        "abs* /",
        "up/outside /",
        "b.txt /",
        "to-ignored /",
        "--chown=bob a.txt /",
        "d /etc/passwd",
    ] {
        let error = fixture.try_build(request(&format!("FROM base\nCOPY {arguments}"))).await.unwrap_err();
        messages += &format!("{}\n", error.message);
    }
    expect![[r#"
        "/outside": not found in the build context
        "/absolute": not found in the build context
        "/absolute": not found in the build context
        "/up/outside": not found in the build context
        "/b.txt": not found in the build context: .dockerignore excludes it
        "/to-ignored": not found in the build context
        unable to find user bob: no matching entries in /etc/passwd
        cannot copy to /etc/passwd: /etc/passwd is not a directory
    "#]]
    .assert_eq(&messages);
    fixture.build(Request { dockerignore: Some(b"a.txt".to_vec()), ..request("FROM base\nCOPY b.txt /") }).await;
}

#[tokio::test]
async fn archives_are_extracted_and_urls_downloaded() {
    let Some(fixture) = Fixture::new().await else { return };
    // Each holds the file tmp/NAME, with the owner 3:4 and no entry for its directory. The xz file has two streams.
    fixture.write("archives/gzip", include_bytes!("archives/gzip.tar.gz"));
    fixture.write("archives/bzip2", include_bytes!("archives/bzip2.tar.bz2"));
    fixture.write("archives/xz", include_bytes!("archives/xz.tar.xz"));
    fixture.write("archives/zstd", include_bytes!("archives/zstd.tar.zst"));
    fixture.write("archives/text.tar", "not a tar");
    let archive = include_bytes!("archives/gzip.tar.gz");
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let server = std::thread::spawn(move || {
        for (status, body) in
            [("200 OK", &b"text"[..]), ("200 OK", archive), ("200 OK", b"other"), ("404 Not Found", b"")]
        {
            let (mut stream, _) = listener.accept().unwrap();
            BufReader::new(&stream).lines().map(Result::unwrap).find(String::is_empty);
            write!(stream, "HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n", body.len()).unwrap();
            stream.write_all(body).unwrap();
        }
    });
    let checksum = format!("--checksum=sha256:{}", hex::encode(Sha256::digest(archive)));
    let pinned = format!("ADD {checksum} --unpack {url}/a.tgz /unpacked");
    let built = fixture.build(request(&format!("FROM base\nADD archives/* /\nADD {url}/x/a%20b?c /\n{pinned}"))).await;
    expect![[r#"
        layer
          text.tar 644 0:0 not a tar
          tmp/ 1777 0:0
          tmp/bzip2 644 3:4 bzip2
          tmp/gzip 644 3:4 gzip
          tmp/xz 644 3:4 xz
          tmp/zstd 644 3:4 zstd
        layer
          a b 600 0:0 text
        layer
          unpacked/ 755 0:0
          unpacked/tmp/ 755 0:0
          unpacked/tmp/gzip 644 3:4 gzip
    "#]]
    .assert_eq(&fixture.layers(&built));
    for (line, why) in [(pinned, "digest mismatch"), (format!("ADD {url}/a /"), "invalid response status 404")] {
        let error = fixture.try_build(request(&format!("FROM base\n{line}"))).await.unwrap_err();
        assert!(error.message.contains(why), "{error}");
    }
    server.join().unwrap();
    fixture.write("cut", &include_bytes!("archives/xz.tar.xz")[..140]);
    let error = fixture.try_build(request("FROM base\nADD cut /")).await.unwrap_err();
    assert!(error.message.starts_with("cannot extract cut"), "{error}");
}

#[tokio::test]
async fn named_contexts_replace_images_and_results_are_exported() {
    let Some(fixture) = Fixture::new().await else { return };
    fixture.write("../extra/local", "local");
    let first = request("FROM base\nENV FROM=first\nRUN echo -n built > /built\nONBUILD RUN echo -n $FROM > /trigger");
    let first = fixture.build(Request { output: Output::None, ..first }).await;
    assert_eq!((&first.manifest_digest, fixture.store.catalog().find(&first.id).unwrap()), (&None, None));
    let contexts = BTreeMap::from([
        ("service".to_owned(), NamedContext::Built(first)),
        ("files".to_owned(), NamedContext::Local("extra".to_owned())),
        ("alpine:3".to_owned(), NamedContext::Image("base".parse().unwrap())),
    ]);
    let dockerfile = "
FROM service AS a
FROM files
COPY --from=a /built /trigger /out/
COPY --from=docker.io/library/alpine:3 /etc/group /
";
    let built = fixture.build(Request { contexts, output: Output::None, ..request(dockerfile) }).await;
    let directory = fixture.dir.path().join("exported");
    built.export_directory(directory.clone()).await.unwrap();
    let content =
        ["local", "out/built", "out/trigger", "group"].map(|name| fs::read_to_string(directory.join(name)).unwrap());
    assert_eq!(content, ["local", "built", "first", "staff:x:50:\n"]);
    built.export_tar(Box::new(fs::File::create(directory.join("tar")).unwrap())).await.unwrap();
    let mut archive = tar::Archive::new(fs::File::open(directory.join("tar")).unwrap());
    let names = archive.entries().unwrap().map(|entry| entry.unwrap().path().unwrap().display().to_string());
    assert_eq!(names.collect::<Vec<_>>(), ["group", "local", "out/", "out/built", "out/trigger"]);
}
