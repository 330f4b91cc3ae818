//! Pulls from registries that fail, challenge and redirect.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::ensure;
use corten_image::{ImageStore, PullOptions};
use corten_testkit::eventually;
use serde_json::json;

use super::containerd::compare;
use super::content::{ARCHITECTURE, Content, digest, sample_layer};
use super::server::{Request, Response, Server};
use super::{check, contains, image, pull};

/// `jane:secret`
const BASIC: &str = "Basic amFuZTpzZWNyZXQ=";

type Fault = fn(&Content, &Request) -> Response;

/// A repository with the tag `v1`, and that image's ID.
fn sample(seed: &str) -> (Content, String) {
    let mut content = Content::default();
    let id = content.image("v1", &[sample_layer(seed)]).id;
    (content, id)
}

fn challenge(request: &Request) -> Response {
    let value = format!("Bearer realm=\"http://{}/token\",service=\"test\"", request.header("host"));
    Response::status(401).header("www-authenticate", value)
}

fn ranges(server: &Server) -> Vec<String> {
    server.take().iter().map(|request| request.header("range").to_owned()).filter(|range| !range.is_empty()).collect()
}

#[test]
fn containerd_sends_the_same_requests_for_a_new_and_a_known_image() {
    compare(|sandbox, containerd| {
        let mut content = Content::default();
        let single = content.image("single", &[sample_layer("a"), sample_layer("b")]);
        content.index("v1", &[(&single.descriptor, &format!("linux/{ARCHITECTURE}"))]);
        let server = Server::with_content(sandbox, &content)?;
        for (tag, count) in [("v1", 6), ("v1", 1), ("single", 1)] {
            containerd.pull(&server.image(tag)).run()?;
            let mut expected = server.take_lines();
            contains(&pull(sandbox, &server.image(tag), "")?.run()?, &[&single.id])?;
            let mut actual = server.take_lines();
            assert_eq!((&actual[0], actual.len()), (&format!("HEAD /v2/app/manifests/{tag}"), count));
            actual.sort();
            expected.sort();
            assert_eq!(actual, expected);
        }
        Ok(())
    });
}

#[test]
fn containerd_and_corten_both_cope_with_difficult_registries() {
    let faults: [(&str, Fault); 5] = [
        ("429", |content, request| if request.repeats == 0 { Response::status(429) } else { content.respond(request) }),
        (
            "no HEAD",
            |content, request| if request.has("HEAD") { Response::status(405) } else { content.respond(request) },
        ),
        ("no digest header", |content, request| {
            let mut response = content.respond(request);
            response.headers.remove("docker-content-digest");
            response
        }),
        ("challenge only for blobs", |content, request| match request.header("authorization") {
            _ if request.has("/token") => Response::ok(r#"{"token": "t"}"#),
            "" if request.has("/blobs/") => challenge(request),
            _ => content.respond(request),
        }),
        ("dropped transfer, no ranges", |content, request| Response {
            cut: (request.repeats == 0).then_some(9000),
            ..content.respond(&request.without_headers())
        }),
    ];
    compare(|sandbox, containerd| {
        for (name, fault) in faults {
            eprintln!("{name}");
            let (content, id) = sample(name);
            let server = Server::start(sandbox, move |request| fault(&content, request))?;
            containerd.pull(&server.image("v1")).run()?;
            server.take();
            contains(&pull(sandbox, &server.image("v1"), "")?.run()?, &[&id])?;
        }
        Ok(())
    });
}

#[test]
fn containerd_resumes_at_the_same_offsets() {
    compare(|sandbox, containerd| {
        let (content, id) = sample("a");
        let server = Server::start(sandbox, move |request| Response { cut: Some(7000), ..content.respond(request) })?;
        let expected: Vec<_> = (1..=9).map(|n| format!("bytes={}-", n * 7000)).collect();
        containerd.pull(&server.image("v1")).run()?;
        assert_eq!(ranges(&server), expected);
        contains(&pull(sandbox, &server.image("v1"), "")?.run()?, &[&id])?;
        assert_eq!(ranges(&server), expected);
        Ok(())
    });
}

#[test]
#[cfg(target_arch = "x86_64")]
fn containerd_selects_the_same_platform() {
    compare(|sandbox, containerd| {
        // Platforms in the index, levels of nesting, and the entry to select.
        let cases: [(&[&str], usize, Option<usize>); 8] = [
            (&["linux/amd64/v3", "windows/amd64", "unknown/unknown", "linux/386", "linux/amd64"], 0, Some(4)),
            (&["linux/amd64/v2", "linux/amd64/v1", "linux/amd64"], 0, Some(1)),
            (&["linux/arm64", "linux/x86_64"], 0, Some(1)),
            (&["linux/arm64", "linux/386"], 0, Some(1)),
            (&["", "linux/amd64"], 0, Some(1)),
            (&["linux/arm64", ""], 0, Some(1)),
            (&["linux/arm64", "linux/amd64"], 2, Some(1)),
            (&["linux/arm/v7", "linux/amd64/v4"], 0, None),
        ];
        for (case, (platforms, depth, selected)) in cases.into_iter().enumerate() {
            let mut content = Content::default();
            let layer = |entry: usize| [sample_layer(&format!("{case}/{entry}"))];
            let images: Vec<_> = (0..platforms.len()).map(|entry| content.image("entry", &layer(entry))).collect();
            let entries: Vec<_> = images.iter().map(|image| &image.descriptor).zip(platforms.iter().copied()).collect();
            (0..depth).fold(content.index("v1", &entries), |inner, _| content.index("v1", &[(&inner, "")]));
            let name = Server::with_content(sandbox, &content)?.image("v1");
            let import = image(sandbox, &["import", &content.layout(sandbox, "v1")?, "--name", "imported"]);
            let programs = [pull(sandbox, &name, "")?, import];
            if let Some(entry) = selected {
                // `ctr` downloads only exact matches, but unpacks the best one.
                containerd.ctr(&["content", "fetch", "--plain-http", "--all-platforms", &name]).run()?;
                containerd.pull(&name).run()?;
                containerd.directories(&layer(entry))?;
                programs.iter().try_for_each(|program| contains(&program.run()?, &[&images[entry].id]))?;
            } else {
                contains(&containerd.pull(&name).fail()?, &["no match for platform"])?;
                let message = "no match for platform linux/amd64 (found: linux/amd64/v4, linux/arm/v7)";
                programs.iter().try_for_each(|program| contains(&program.fail()?, &[message]))?;
            }
        }
        Ok(())
    });
}

#[test]
fn containerd_also_accepts_loose_configs_zstd_and_external_layers() {
    compare(|sandbox, containerd| {
        let (mut content, mut external, layer) = (Content::default(), Content::default(), sample_layer("a"));
        let skippable_frame = vec![0x50, 0x2a, 0x4d, 0x18, 0, 0, 0, 0];
        let compressed = [skippable_frame, zstd::encode_all(&layer[..], 1)?].concat();
        let mut descriptor = external.blob("application/vnd.oci.image.layer.v1.tar+zstd", &compressed);
        let storage = Server::with_content(sandbox, &external)?;
        descriptor["urls"] = json!([format!("http://{}/{}", storage.host, digest(&compressed))]);
        let config = json!({"history": null, "config": {"cmd": ["a"], "Labels": {"a": null}, "Volumes": {"/v": null}}});
        let id = content.image_with("v1", &[layer], &config).id;
        content.edit("v1", |manifest| manifest["layers"][0] = descriptor);
        let name = Server::with_content(sandbox, &content)?.image("v1");
        containerd.pull(&name).run()?;
        contains(&pull(sandbox, &name, "")?.run()?, &[&id])?;
        let stored = ImageStore::open(sandbox.data_dir().join("images"))?.catalog().list()?.remove(0);
        ensure!(stored.cmd == ["a"] && stored.volumes == ["/v"], "{stored:?}");
        Ok(())
    });
}

#[test]
fn entries_without_a_platform_are_matched_by_their_config() {
    check(|sandbox| {
        let mut content = Content::default();
        let foreign = content.image_with("a", &[sample_layer("a")], &json!({"architecture": "s390x"}));
        let native = content.image("b", &[sample_layer("b")]);
        content.index("v1", &[(&foreign.descriptor, ""), (&native.descriptor, "")]);
        contains(&pull(sandbox, &Server::with_content(sandbox, &content)?.image("v1"), "")?.run()?, &[&native.id])
    });
}

#[test]
fn retries_honour_retry_after_and_are_bounded() {
    check(|sandbox| {
        let (content, id) = sample("a");
        let server = Server::start(sandbox, move |request| match request.repeats {
            _ if request.has("quota") => Response::status(429).header("retry-after", "3600"),
            _ if request.has("broken") => Response::status(500),
            0 if request.has("manifests/v1") => Response::status(429).header("retry-after", "1"),
            0 if request.has("GET") => Response::status(503),
            _ => content.respond(request),
        })?;
        contains(&pull(sandbox, &server.image("v1"), "")?.run()?, &[&id])?;
        let requests = server.take();
        ensure!(requests.len() == 8 && requests[1].time - requests[0].time >= Duration::from_secs(1), "{requests:?}");
        for (tag, message, count) in
            [("quota", "retry after 3600 s", 1), ("absent", "404 not found", 1), ("broken", "500 internal", 6)]
        {
            contains(&pull(sandbox, &server.image(tag), "")?.fail()?, &[message])?;
            assert_eq!(server.take().len(), count, "{tag}");
        }
        Ok(())
    });
}

#[test]
fn tokens_that_expire_during_a_pull_are_renewed() {
    check(|sandbox| {
        for auth in ["{username: jane, password: secret}", "{identity_token: 'a&b'}"] {
            let ((content, id), generation) = (sample(auth), AtomicUsize::new(0));
            // Each token is good for one request.
            let server = Server::start(sandbox, move |request| {
                let (token, sent) = (generation.load(Ordering::SeqCst).to_string(), request.header("authorization"));
                let parameters = format!("{}{}", request.line, request.body);
                if parameters.contains("service=test&scope=repository%3Aapp%3Apull") {
                    let is_known = sent == BASIC || request.body.contains("refresh_token=a%26b");
                    if is_known {
                        Response::ok(json!({"access_token": token}).to_string())
                    } else {
                        Response::status(401)
                    }
                } else if sent == format!("Bearer {token}") {
                    generation.fetch_add(1, Ordering::SeqCst);
                    Response { cut: Some(40_000), ..content.respond(request) }
                } else {
                    challenge(request)
                }
            })?;
            let registries = format!("configs: {{'{}': {{auth: {auth}}}}}", server.host);
            contains(&pull(sandbox, &server.image("v1"), &registries)?.run()?, &[&id])?;
            assert_eq!(server.take().iter().filter(|request| request.has("/token")).count(), 5);
            // Being in the store gives no access.
            contains(&pull(sandbox, &server.image("v1"), "")?.fail()?, &["401 unauthorized", "imagePullSecrets"])?;
        }
        Ok(())
    });
}

#[test]
fn long_an_expired_login_blocks_only_private_images() {
    check(|sandbox| {
        let (content, _) = sample("a");
        // Like GHCR, it gives a token to anyone, except to a client with an invalid password.
        let server = Server::start(sandbox, move |request| match request.header("authorization") {
            "" if request.has("/token") => Response::ok(r#"{"token": "anonymous"}"#),
            _ if request.has("/token") => Response::status(403),
            "Bearer anonymous" if !request.has("/private") => content.respond(request),
            _ => challenge(request),
        })?;
        sandbox.start()?;
        let kubectl = |line: &str| sandbox.kubectl(line.split(' ')).run();
        let login = format!("--docker-server={} --docker-username=ci --docker-password=expired", server.host);
        kubectl(&format!("create secret docker-registry login {login}"))?;
        for tag in ["v1", "absent", "private"] {
            let overrides = json!({"spec": {"imagePullSecrets": [{"name": "login"}]}});
            kubectl(&format!("run {tag} --image={} --overrides={overrides}", server.image(tag)))?;
        }
        eventually("the public image is pulled, and the others are explained", Duration::from_secs(60), || {
            contains(&kubectl("get events")?, &[&format!("Successfully pulled image \"{}\"", server.image("v1"))])?;
            let why = |pod| {
                let program = sandbox.inside([sandbox.program()]).args(["why", pod, "--data-dir"]);
                program.args([sandbox.data_dir()]).output().map(|output| output.all())
            };
            contains(&why("pod/absent")?, &["does not exist in its registry"])?;
            contains(&why("pod/private")?, &["needs valid credentials", "have not expired: login"])
        })
    });
}

#[test]
fn redirects_keep_the_range_and_drop_the_credentials() {
    check(|sandbox| {
        let (content, id) = sample("a");
        let storage = Server::start(sandbox, move |request| match request.header("authorization") {
            _ if request.has("/token") => Response::ok(r#"{"token": "anonymous"}"#),
            "" => challenge(request),
            _ => Response { cut: Some(40_000), ..content.respond(request) },
        })?;
        let host = storage.host.clone();
        let server =
            Server::start(sandbox, move |request| match request.line.rsplit('/').next().unwrap_or_default() {
                _ if request.header("authorization") != BASIC => {
                    Response::status(401).header("www-authenticate", "Basic")
                }
                "loop" => Response::status(302).header("location", "loop"),
                name => Response::status(307).header("location", format!("http://{host}/{name}")),
            })?;
        let registries = format!("configs: {{'{}': {{auth: {{username: jane, password: secret}}}}}}", server.host);
        contains(&pull(sandbox, &server.image("v1"), &registries)?.run()?, &[&id])?;
        let requests = storage.take();
        ensure!(requests.iter().all(|request| ["", "Bearer anonymous"].contains(&request.header("authorization"))));
        ensure!(requests.iter().any(|request| request.header("range") == "bytes=40000-"));
        contains(&pull(sandbox, &server.image("loop"), &registries)?.fail()?, &["too many redirects"])
    });
}

#[test]
fn a_stalled_transfer_is_resumed() {
    check(|sandbox| {
        let (content, id) = sample("a");
        let server = Server::start(sandbox, move |request| Response {
            cut: Some(40_000),
            stall: true,
            ..content.respond(request)
        })?;
        let (store, name) = (ImageStore::open(sandbox.dir().join("store"))?, server.image("v1").parse()?);
        let options = PullOptions { stall_timeout: Duration::from_secs(1), ..PullOptions::default() };
        let pulled = sandbox.enter(|| {
            Ok(tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()?
                .block_on(store.pull(&name, options))?)
        })?;
        ensure!(pulled.id == id && ranges(&server).contains(&"bytes=40000-".to_owned()));
        Ok(())
    });
}

#[test]
fn broken_mirrors_fall_back_to_the_registry() {
    check(|sandbox| {
        let (content, id) = sample("a");
        let origin = Server::with_content(sandbox, &content)?;
        let failing = Server::start(sandbox, |_| Response::status(503))?;
        let portal = Server::start(sandbox, |_| Response::ok("<html>").header("content-type", "text/html"))?;
        let corrupt = Server::start(sandbox, move |request| {
            let mut response = content.respond(request);
            response.body.reverse();
            response
        })?;
        let registries = json!({"mirrors": {"*": {
            "endpoint": [failing.host, portal.host, format!("http://{}/v2/cache", corrupt.host)],
            "rewrite": {"^(a.*)": "team/$1"},
        }}});
        let output = pull(sandbox, &origin.image("v1"), &registries.to_string())?.output()?;
        contains(
            &output.all(),
            &[&format!("{} {id}", origin.image("v1")), "mirror failed", "503 service", "a web page"],
        )?;
        let expected = format!("HEAD /v2/cache/team/app/manifests/v1?ns={}", origin.host.replace(':', "%3A"));
        assert_eq!(corrupt.take_lines()[0], expected);
        let lines = origin.take_lines();
        ensure!(lines.len() == 3 && lines.iter().all(|line| line.starts_with("GET /v2/app/")), "{lines:?}");
        Ok(())
    });
}

#[test]
fn proxies_are_used_except_for_loopback_and_no_proxy() {
    check(|sandbox| {
        let (content, id) = sample("a");
        let (proxy, local) = (Server::with_content(sandbox, &content)?, Server::with_content(sandbox, &content)?);
        let (url, host) = (format!("http://jane:secret@{}", proxy.host), format!("{}:5000", sandbox.address()));
        let run = |name: &str, registries: &str, no_proxy: &str| {
            let program = pull(sandbox, name, registries)?.env("HTTP_PROXY", &url).env("HTTPS_PROXY", &url);
            program.env("NO_PROXY", no_proxy).output().map(|output| output.all())
        };
        let (name, plain) =
            (format!("{host}/app:v1"), format!("mirrors: {{'{host}': {{endpoint: ['http://{host}']}}}}"));
        contains(&run(&name, &plain, "other.test")?, &[&id])?;
        let first = proxy.take().remove(0);
        ensure!(
            first.line == format!("HEAD http://{host}/v2/app/manifests/v1")
                && first.header("proxy-authorization") == BASIC
        );
        contains(&run(&name, "", "other.test")?, &["through HTTPS_PROXY"])?;
        assert_eq!(proxy.take_lines(), [format!("CONNECT {host}")]);
        contains(&run(&local.image("v1"), "", "other.test")?, &[&id])?;
        for no_proxy in [host.clone(), format!("{}/32", sandbox.address())] {
            contains(&run(&name, &plain, &no_proxy)?, &["Connection refused"])?;
        }
        ensure!(proxy.take().is_empty());
        Ok(())
    });
}
