//! Builds through `POST /build`, buildx, compose and `corten build`.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use corten_testkit::{Background, Program, Sandbox, eventually};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::common::Host;

const TIMEOUT: Duration = Duration::from_secs(120);
/// The user jane, with the password `PASSWORD`.
const HTPASSWD: &str = "jane:$2b$04$lhY3YtwlvViPvh3nJCYo3eaK/h1YbtyLwitVu7CRQzonJx8Ef/iCK\n";
const PASSWORD: &str = "secret";
/// Serves the working directory, with a login for `/private`, and a registry that only asks for a token.
const SERVER: &str = r#"
import base64, http.server
LOGINS = ["Basic amFuZTpzZWNyZXQ=", "basic " + base64.b64encode(b"x-access-token:secret").decode()]
class Handler(http.server.SimpleHTTPRequestHandler):
    def do_GET(self):
        if self.path.startswith("/v2"):
            self.send_response(401)
            self.send_header("WWW-Authenticate", 'Bearer realm="http://127.0.0.1:8000/token",service="test"')
            self.end_headers()
        elif self.path.startswith("/private") and self.headers["Authorization"] not in LOGINS:
            self.send_error(401)
        else:
            super().do_GET()
    do_HEAD = do_GET
    def do_POST(self):
        with open("posted", "wb") as file:
            file.write(self.rfile.read(int(self.headers["Content-Length"])))
        self.send_error(403)
http.server.ThreadingHTTPServer(("127.0.0.1", 8000), Handler).serve_forever()
"#;

#[track_caller]
pub(crate) fn assert_contains(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is missing in:\n{text}");
    }
}

/// Runs a script that must succeed, and returns both of its output streams.
pub(crate) fn log(host: &Host, script: &str) -> Result<String> {
    host.program(["bash", "-euo", "pipefail", "-c", &format!("exec 2>&1\n{script}")]).timeout(TIMEOUT).run()
}

pub(crate) fn failure(host: &Host, script: &str) -> Result<String> {
    host.program(["bash", "-euo", "pipefail", "-c", script]).timeout(TIMEOUT).fail()
}

/// Returns the output of a command in an image.
pub(crate) fn run_in(host: &Host, image: &str, command: &str) -> Result<String> {
    host.docker(["run", "--rm", "--network", "none", image, "sh", "-c", command]).run()
}

pub(crate) fn corten_build(host: &Host, arguments: &str) -> Program {
    let data_dir = host.sandbox.data_dir();
    host.program([host.sandbox.program(), "build".as_ref(), "--data-dir".as_ref(), &data_dir])
        .args(arguments.split(' '))
}

/// Posts the output of a shell command to `/build`. Returns the response's status and messages.
fn post(host: &Host, archive: &str, query: &str) -> Result<(String, Vec<Value>)> {
    let curl = format!("curl -sS -w '%{{http_code}}' --unix-socket {} --data-binary @-", host.socket().display());
    let text = host.sh(&format!("{archive} | {curl} -g 'http://docker/build?{query}'"))?;
    let (body, status) = text.split_at(text.len() - 3);
    Ok((status.to_owned(), body.lines().map(serde_json::from_str).collect::<Result<_, _>>()?))
}

/// Starts [`SERVER`].
pub(crate) fn serve(host: &Host) -> Result<Option<Background>> {
    let Some(python) = Sandbox::tool("CORTEN_DOCKER_PYTHON") else { return Ok(None) };
    let program = host.program([python]).args(["-c", SERVER]);
    let server = host.sandbox.in_background(&program, &host.work_dir().join("server.log"))?;
    eventually("the server responds", TIMEOUT, || host.sh("curl -sS http://127.0.0.1:8000"))?;
    Ok(Some(server))
}

/// Returns the directory in /proc of the first process whose command line has a marker.
fn find_process(marker: &str) -> Result<Option<PathBuf>> {
    let has_marker = |path: &PathBuf| fs::read_to_string(path.join("cmdline")).is_ok_and(|line| line.contains(marker));
    Ok(fs::read_dir("/proc")?.flatten().map(|entry| entry.path()).find(has_marker))
}

fn text_of(messages: &[Value]) -> String {
    messages.iter().filter_map(|message| message["stream"].as_str()).collect()
}

#[test]
fn the_classic_protocol_builds_a_tar() -> Result<()> {
    let Some(host) = Host::start()? else { return Ok(()) };
    host.write("Dockerfile", "FROM busybox\nARG WHO\nCOPY . /app\nRUN echo hello $WHO\nCMD [\"sh\"]\n")?;
    host.write(".dockerignore", "Dockerfile\nignored\n")?;
    host.write("ignored", "")?;
    host.write("kept", "")?;
    let output = log(&host, "DOCKER_BUILDKIT=0 docker build -t app:1 -t b --build-arg WHO=world --label k=v .")?;
    assert_contains(&output, &["Step 1/", " : FROM busybox\n", "hello world\n", "Successfully tagged app:1\n"]);
    assert_eq!(run_in(&host, "b", "ls -A /app")?, ".dockerignore\nkept\n");
    let events = "docker events --since 0 --until $(date +%s.%N) --filter label=k=v --filter event=tag";
    assert_eq!(host.sh(&format!("{events} --format '{{{{.Actor.Attributes.name}}}}'"))?, "app:1\nb:latest");

    let (_, first) = post(&host, "tar c Dockerfile kept", "")?;
    let id = first.iter().find_map(|message| message["aux"]["ID"].as_str()).unwrap();
    assert!(text_of(&first).ends_with(&format!(" ---> {0}\nSuccessfully built {0}\n", &id[7..19])));
    assert_contains(&text_of(&post(&host, "tar cz Dockerfile kept", "")?.1), &[" ---> Using cache\n", &id[7..19]]);
    for archive in ["tar c Dockerfile kept", "tar c Dockerfile kept | docker run -i --rm busybox bzip2"] {
        assert_eq!(text_of(&post(&host, archive, "q=1")?.1), format!("{id}\n"));
    }
    let (_, buildkit) = post(&host, "tar c Dockerfile kept", "version=2")?;
    assert_eq!(buildkit[0]["id"], "moby.buildkit.trace");
    assert_eq!(
        run_in(&host, buildkit.last().unwrap()["aux"]["ID"].as_str().unwrap(), "ls /app")?,
        "Dockerfile\nkept\n"
    );

    host.write("failing", "FROM busybox\nRUN echo before; exit 3\n")?;
    let (status, messages) = post(&host, "tar c failing", "dockerfile=failing&q=1")?;
    assert_eq!((status.as_str(), &messages.last().unwrap()["errorDetail"]["code"]), ("200", &3.into()));
    assert_contains(&text_of(&messages), &["before\n"]);

    host.write("invalid", "FROM busybox\nRUNN true\n")?;
    host.sh("ln -s \"$PWD/Dockerfile\" link")?;
    for (archive, query, status, message) in [
        ("tar c invalid", "dockerfile=invalid", "400", "parse error on line 2: unknown instruction: RUNN"),
        ("tar c kept", "", "500", "Cannot locate specified Dockerfile: Dockerfile"),
        ("tar c link", "dockerfile=link", "500", "Cannot locate specified Dockerfile: link"),
        ("tar c kept", "dockerfile=../x", "400", "forbidden path outside the build context"),
        ("echo text", "", "400", "cannot read the build context"),
        ("tar c Dockerfile", "t=A", "400", "must be lowercase"),
        ("tar c Dockerfile", "target=none", "400", "could not be found"),
        ("tar c Dockerfile", "squash=1", "400", "squash is not supported"),
        ("tar c Dockerfile", "remote=a", "400", "could not be recognized as URL"),
        ("tar c Dockerfile", "buildargs=x", "400", "error reading build args"),
    ] {
        let response = post(&host, archive, query)?;
        assert_eq!(response.0, status, "{query}: {response:?}");
        assert_contains(response.1[0]["message"].as_str().unwrap(), &[message]);
    }

    post(&host, "tar cP --transform s,^kept,../../escaped, Dockerfile kept", "")?;
    let docker_dir = host.sandbox.data_dir().join("corten-docker");
    assert!(!docker_dir.join("escaped").exists());
    assert_contains(&log(&host, "DOCKER_BUILDKIT=0 docker builder prune -f")?, &["Deleted build cache objects"]);
    eventually("the contexts are removed", TIMEOUT, || {
        ensure!(fs::read_dir(docker_dir.join("contexts"))?.count() == 0, "some remain");
        Ok(())
    })
}

#[test]
fn the_classic_builder_stores_every_stage_and_caches_every_instruction() -> Result<()> {
    let Some(host) = Host::start()? else { return Ok(()) };
    host.write(
        "Dockerfile",
        "FROM busybox AS a\nONBUILD RUN echo trigger\nFROM busybox\nRUN echo unused > /f\nFROM a\nLABEL a=b\nRUN true\n",
    )?;
    let ids = |messages: &[Value]| {
        Vec::from_iter(messages.iter().filter_map(|it| Some(it["aux"]["ID"].as_str()?.to_owned())))
    };
    let build =
        |query: &str| post(&host, "tar c Dockerfile", query).map(|(_, messages)| (text_of(&messages), ids(&messages)));
    let (text, first) = build("")?;
    assert_contains(
        &text,
        &["Step 5/7 : FROM a\n# Executing 1 build trigger\n", "\ntrigger\n", "Step 7/7 : RUN true\n"],
    );
    assert_eq!((first.len(), run_in(&host, &first[1], "cat /f")?.as_str()), (3, "unused\n"));
    let layers = |image: &str| host.sh(&format!("docker inspect -f '{{{{.RootFS.Layers}}}}' {image}"));
    assert_eq!(layers(&first[2])?, layers("busybox")?, "steps that change no file add no layer");
    for query in ["", "cachefrom=[%22busybox%22]"] {
        let (text, again) = build(query)?;
        assert_eq!((text.matches("Using cache").count(), &again), (4, &first), "{text}");
    }
    for query in ["nocache=1", "cachefrom=[%22missing%22]"] {
        let (text, again) = build(query)?;
        assert!(!text.contains("Using cache") && again[0] != first[0], "{text}");
    }

    host.write("Dockerfile", &format!("FROM {}\n", &first[1][7..19]))?;
    assert_eq!(build("t=same")?.1, first[1..2]);
    assert_eq!(host.sh("docker inspect -f '{{.Id}}' same")?, first[1]);
    for (dockerfile, message) in [
        ("FROM scratch", "No image was generated"),
        ("FROM busybox\nadd missing /", "ADD failed: file not found in build context"),
        ("FROM busybox\nCOPY --from=0 a b", "refers to current build stage"),
        ("# comment", "file with no instructions"),
    ] {
        host.write("Dockerfile", dockerfile)?;
        assert_contains(&failure(&host, "DOCKER_BUILDKIT=0 docker build .")?, &[message]);
    }
    Ok(())
}

#[test]
fn classic_steps_have_the_requested_limits_and_network() -> Result<()> {
    let Some(host) = Host::start()? else { return Ok(()) };
    let build = |options: &str, command: &str| {
        host.write("Dockerfile", &format!("FROM busybox\nRUN {command}\n"))?;
        log(&host, &format!("DOCKER_BUILDKIT=0 docker build --no-cache {options} . || echo status $?"))
    };
    let allocate = "dd if=/dev/zero of=/dev/null bs=64M count=1";
    assert_contains(&build("--memory 32m", allocate)?, &["status 137"]);
    assert_contains(&build("--memory 128m", allocate)?, &["Successfully built"]);
    // The files of cgroup v2, then those of v1.
    let show = "cd /sys/fs/cgroup; echo $(cat cpu.max cpu/cpu.cfs_quota_us cpu/cpu.cfs_period_us 2>/dev/null) $(nproc)";
    assert_contains(&build("--cpu-quota 25000 --cpu-period 50000 --cpuset-cpus 0", show)?, &["\n50000 100000 1\n"]);

    host.sh("docker network create mine; docker run -d --init --network mine --name peer busybox httpd -f -h /etc")?;
    let fetch = "until wget -qO- http://peer/passwd; do usleep 50000; done";
    assert_contains(&build("--network mine", fetch)?, &["\nroot:", "Successfully built"]);
    assert_contains(&build("--network missing", "true")?, &["network missing not found", "status 1"]);
    host.sh("docker rm -f peer; docker network rm mine").map(drop)
}

#[test]
fn repositories_and_urls_are_contexts_and_sources() -> Result<()> {
    let Some(host) = Host::start()? else { return Ok(()) };
    let Some(_server) = serve(&host)? else { return Ok(()) };
    let dockerfile = "FROM busybox\nCOPY . /c\nRUN cd /c; echo found $(ls -A) $(cat f)\n";
    host.write("app/Dockerfile", dockerfile)?;
    host.write("app/sub/Dockerfile", dockerfile)?;
    host.write("plain", "FROM busybox\nRUN echo found plain\n")?;
    let commit = host.sh(
        "git config --global user.name test; git config --global user.email test@example.test
        echo 1 > app/f; echo 2 > app/sub/f; ln -s /etc app/out; tar cz -C app/sub . > app.tgz
        cd app; git init -qb main; git add .; git commit -qm one; git tag one; git rev-parse --short HEAD
        echo 3 > f; git commit -qam two; git clone -q --bare . ../private.git; git -C ../private.git update-server-info",
    )?;
    let daemon = host.program(["git", "daemon", "--listen=127.0.0.1", "--export-all", "--base-path=."]);
    let _daemon = host.sandbox.in_background(&daemon, &host.work_dir().join("git.log"))?;
    let (git, http) = ("git://127.0.0.1/private.git", &format!("http://jane:{PASSWORD}@127.0.0.1:8000"));
    eventually("the repository is served", TIMEOUT, || host.sh(&format!("git ls-remote {git}")))?;

    for (url, expected) in [
        (git.to_owned(), "found Dockerfile f out sub 3\n"),
        (format!("{git}#{commit}"), "found Dockerfile f out sub 1\n"),
        (format!("{http}/private.git#one:sub"), "found Dockerfile f 2\n"),
        (format!("{http}/app.tgz"), "found Dockerfile f 2\n"),
        (format!("{http}/plain"), " plain\n"),
        (format!("{git}#main:out"), "it has no directory out"),
        (format!("{git}#missing"), "couldn't find remote ref missing"),
        (format!("{http}/missing"), "invalid response status 404"),
    ] {
        let buildx = log(&host, &format!("docker build --no-cache '{url}' || true"))?;
        let (_, messages) = post(&host, "true", &format!("nocache=1&remote={}", url.replace('#', "%23")))?;
        for output in [buildx, text_of(&messages) + messages[0]["message"].as_str().unwrap_or_default()] {
            assert_contains(&output, &[expected]);
            assert!(!output.contains(PASSWORD), "{output}");
        }
    }

    host.write(
        "add/Dockerfile",
        &format!(
            "FROM busybox\nADD --keep-git-dir {http}/private.git /a\nADD --checksum={commit} {git}#one /b\nCOPY --from=c f /c\n"
        ),
    )?;
    let build = format!("docker build -t add --build-context c={git}#:sub add");
    log(&host, &build)?;
    assert_eq!(log(&host, &build)?.matches("CACHED").count(), 3);
    let show = format!("cat /a/f /b/f /c; ls -d /?/.git; stat -c %a /b/f /b/sub; ! grep -r -e {PASSWORD} -e amFuZT /a");
    assert_eq!(run_in(&host, "add", &show)?, "3\n1\n2\n/a/.git\n644\n755\n");
    let shown = log(&host, &format!("{build}; docker history --no-trunc add; docker builder du --verbose"))?;
    assert!(!shown.contains(PASSWORD), "{shown}");
    host.write("add/Dockerfile", &format!("FROM scratch\nADD --checksum={commit} {git} /\n"))?;
    assert_contains(&failure(&host, "docker build add")?, &["expected checksum to match"]);

    // The HTTP server waits for the end of a line, which Git's protocol does not have.
    let silent = "curl -sS -X POST 'http://docker/build?remote=git://127.0.0.1:8000/a' --unix-socket";
    let script = format!("exec {silent} {}", host.socket().display());
    let client = host.sandbox.in_background(&host.program(["sh", "-c", &script]), &host.work_dir().join("output"))?;
    let wait_for_connections = |count: usize| {
        eventually("git connects or is killed", TIMEOUT, || {
            let sockets = host.sh("ss -Htn state established dport = 8000")?;
            ensure!(sockets.lines().count() == count, "{sockets}");
            Ok(())
        })
    };
    wait_for_connections(1)?;
    kill_process(Pid::from_raw(client.pid().cast_signed()).unwrap(), Signal::KILL)?;
    wait_for_connections(0)?;
    let _client = host.sandbox.in_background(&host.program(["sh", "-c", &script]), &host.work_dir().join("output"))?;
    wait_for_connections(1)?;
    host.sandbox.kill()?;
    wait_for_connections(0)
}

#[test]
fn steps_reach_the_ssh_agent_of_the_client() -> Result<()> {
    // Busybox has no client for Unix sockets, so this connects through the root directory of the waiting step.
    const LIST_KEYS: &str = r#"
import socket, sys
agent = socket.socket(socket.AF_UNIX)
agent.connect(sys.argv[1] + "/run/buildkit/ssh_agent.0")
agent.sendall(bytes([0, 0, 0, 1, 11]))
print(list(agent.makefile("rb").read(9)[4:]))
open(sys.argv[1] + "/done", "w")
"#;
    let Some((python, host)) = Sandbox::tool("CORTEN_DOCKER_PYTHON").zip(Host::start()?) else { return Ok(()) };
    let marker = format!("agent-of-{}", host.sandbox.name());
    host.write(
        "app/Dockerfile",
        &format!(
            "FROM busybox\nRUN --mount=type=ssh,id=absent [ ! -e $SSH_AUTH_SOCK ]\n\
             RUN --mount=type=ssh,required,uid=5 stat -c 'mode %a %u' $SSH_AUTH_SOCK; \
             until [ -e /done ]; do usleep 20000; done; echo {marker}\n"
        ),
    )?;
    assert_contains(&failure(&host, "docker build app")?, &["no SSH key \"default\" forwarded"]);
    host.sh("openssl genrsa -out key 2048")?;
    let output = host.work_dir().join("output");
    let client =
        host.sandbox.in_background(&host.docker(["build", "-t", "app", "--ssh", "default=key", "app"]), &output)?;
    let step = eventually("the step starts", TIMEOUT, || find_process(&marker)?.context("it is not running"))?;
    let keys = host.program([python]).args(["-c", LIST_KEYS]).args([step.join("root")]).run()?;
    assert_eq!(keys, "[12, 0, 0, 0, 1]\n", "a list with one key");
    assert_eq!(client.wait(TIMEOUT)?, 0);
    assert_contains(&fs::read_to_string(&output)?, &["mode 600 5\n"]);
    run_in(&host, "app", "[ ! -e /run/buildkit ]").map(drop)
}

#[test]
fn base_images_are_pulled_with_identity_tokens() -> Result<()> {
    let Some(host) = Host::start()? else { return Ok(()) };
    let Some(_server) = serve(&host)? else { return Ok(()) };
    host.write(
        "client/config.json",
        r#"{"auths": {"127.0.0.1:8000": {"auth": "amFuZTo=", "identitytoken": "mine"}}}"#,
    )?;
    host.write("app/Dockerfile", "FROM 127.0.0.1:8000/base\n")?;
    for client in ["DOCKER_BUILDKIT=0 docker", &format!("{}/cli-plugins/docker-buildx", host.tools.display())] {
        failure(&host, &format!("DOCKER_CONFIG=$PWD/client {client} build app"))?;
        assert_contains(&host.sh("cat posted; rm posted")?, &["refresh_token=mine"]);
    }
    Ok(())
}

#[test]
fn buildx_transfers_only_needed_and_changed_files() -> Result<()> {
    let Some(host) = Host::start()? else { return Ok(()) };
    host.write("Dockerfile", "FROM busybox\nCOPY src /src\nCOPY [\"ü b\", \"/\"]\n")?;
    host.write(".dockerignore", "src/*.log\n")?;
    host.sh("mkdir -p src/d; echo 1 > src/a; echo 2 > src/gone; echo 3 > 'ü b'; ln src/a src/hard; ln -s a src/link
        head -c 3000000 /dev/urandom | tee src/large src/ignored.log > unused; touch -d '2020-01-01 00:00:00.5' src/large")?;
    let first = log(&host, "docker build -t app --iidfile id --progress plain .")?;
    assert_contains(
        &first,
        &["transferring context: 3.00MB", "[2/3] COPY src /src", "naming to docker.io/library/app"],
    );
    assert_eq!(host.sh("docker build -q .")?, fs::read_to_string(host.work_dir().join("id"))?);

    let second = log(&host, "echo 4 > src/a; rm src/gone; rmdir src/d; echo 5 > src/d; docker build -t app .")?;
    assert!(!second.contains("MB"), "{second}");
    assert_eq!(
        run_in(&host, "app", "cd /src; echo *; cat a hard link d /*\\ b; sha256sum large")?,
        format!("a d hard large link\n4\n4\n4\n5\n3\n{}\n", host.sh("cd src; sha256sum large")?)
    );

    assert_contains(&log(&host, "docker builder du --verbose")?, &["source.local", "COPY src /src"]);
    log(&host, "docker builder prune -f --filter until=24h")?;
    assert_contains(&log(&host, "docker build .")?, &["CACHED"]);
    log(&host, "docker builder prune -f --filter type=source.local")?;
    assert_contains(&log(&host, "docker build .")?, &["CACHED", "3.00MB"]);
    log(&host, "docker builder prune -af")?;
    assert!(!log(&host, "docker build .")?.contains("CACHED"));

    // A checkout gives many files the same time.
    host.write("a/Dockerfile", "FROM busybox\nENV N=a\n")?;
    host.write("b/Dockerfile", "FROM busybox\nENV N=b\n")?;
    log(
        &host,
        "touch -r a/Dockerfile b/Dockerfile; for name in a b; do docker build -t app -f $name/Dockerfile .; done",
    )?;
    assert_eq!(run_in(&host, "app", "echo $N")?, "b\n");
    Ok(())
}

#[test]
fn buildx_options_are_honoured_or_refused() -> Result<()> {
    let Some(host) = Host::start()? else { return Ok(()) };
    host.write(
        "Dockerfile",
        "FROM base AS a
ARG WORD
COPY --from=other f /out/d/f
RUN --mount=type=secret,id=s (cat /run/secrets/s; echo $WORD; grep -w db /etc/hosts; ulimit -n) > /out/text
RUN ln -s text /out/link && head -c 5000000 /dev/zero > /out/large && touch /out/empty
FROM scratch AS files
COPY --from=a /out /
FROM busybox
RUN false
",
    )?;
    host.write("other/f", "other\n")?;
    let build = "S=$'secret\\n' docker build --target files --build-arg WORD=word --secret id=s,env=S --ulimit nofile=99 \
        --add-host db=10.1.2.3 --build-context other=other --build-context base=docker-image://busybox";
    log(&host, &format!("{build} -o out -o type=tar,dest=out.tar ."))?;
    let expected = "other\nsecret\nword\n10.1.2.3\tdb\n99\n0\n5000000";
    assert_eq!(host.sh("cd out; cat d/f link; stat -c %s empty large")?, expected);
    assert_eq!(host.sh("mkdir x; tar xf out.tar -C x; diff -r x out; readlink x/link")?, "text");

    assert_eq!(host.sh(&format!("{build} -o - . | tar xO d/f"))?, "other");

    host.write("small/Dockerfile", "FROM busybox\nCOPY f /from-archive\n")?;
    host.write("small/f", "small\n")?;
    log(&host, "tar cz -C small . | docker build -t archive -")?;
    log(&host, "printf 'FROM archive\\nCOPY f /from-stdin\\n' | docker build -t stdin -f - other")?;
    assert_eq!(run_in(&host, "stdin", "cat /from-archive /from-stdin")?, "small\nother\n");

    let error = failure(&host, "docker build .")?;
    assert_contains(
        &error,
        &["Dockerfile:9\n", "   9 | >>> RUN false\n", "did not complete successfully: exit code: 1"],
    );
    for (arguments, message) in [
        ("-f missing small", "failed to read dockerfile: open missing: no such file or directory"),
        ("--call outline small", "--call (frontend.outline) is not supported"),
        ("--cgroup-parent a small", "the build option cgroup-parent is not supported"),
        ("--build-arg BUILDKIT_SYNTAX=example/frontend small", "the frontend example/frontend is not supported"),
        ("-o type=image,compression=estargz small", "compression=estargz of the exporter moby is not supported"),
        ("-o type=image,compression=zstd,compression-level=23 small", "use 0 to 22"),
    ] {
        assert_contains(&failure(&host, &format!("docker build {arguments}"))?, &[message]);
    }
    Ok(())
}

#[test]
fn compose_and_bake_share_contexts_and_results() -> Result<()> {
    let Some(host) = Host::start()? else { return Ok(()) };
    host.write("base.Dockerfile", "FROM busybox\nENV ORIGIN=base\nCOPY a /\n")?;
    host.write("app.Dockerfile", "FROM base\nCOPY b /\n")?;
    host.write("a", "a\n")?;
    host.write("b", "b\n")?;
    host.write(
        "compose.yaml",
        "services:
  base: {image: base, build: {context: ., dockerfile: base.Dockerfile}}
  app: {image: app, build: {context: ., dockerfile: app.Dockerfile, additional_contexts: {base: 'service:base'}}}
",
    )?;
    for (number, command) in
        ["docker compose build", "COMPOSE_BAKE=false docker compose build", "docker buildx bake app"].iter().enumerate()
    {
        log(&host, &format!("echo {number} > a; {command}"))?;
        assert_eq!(run_in(&host, "app", "echo $ORIGIN; cat /a /b")?, format!("base\n{number}\nb\n"), "{command}");
    }
    host.write("compose.override.yaml", "services: {app: {command: cat /a /b}}\n")?;
    assert_contains(&log(&host, "echo changed > a; docker compose up --build app")?, &["| changed\n", "| b\n"]);
    Ok(())
}

#[test]
fn base_images_are_pulled_with_the_credentials_of_the_client() -> Result<()> {
    let Some((registry, host)) = Sandbox::tool("CORTEN_REGISTRY").zip(Host::start()?) else { return Ok(()) };
    host.write("htpasswd", HTPASSWD)?;
    host.write(
        "registry.yaml",
        "version: 0.1\nstorage: {inmemory: {}}\nhttp: {addr: '127.0.0.1:5000'}\nauth: {htpasswd: {realm: a, path: htpasswd}}\n",
    )?;
    let serve = host.program([registry]).args(["serve", "registry.yaml"]);
    let _registry = host.sandbox.in_background(&serve, &host.work_dir().join("registry.log"))?;
    host.sh(&format!("crane auth login localhost:5000 -u jane -p {PASSWORD}"))?;
    let push = format!("crane push {}/busybox.tar localhost:5000/base", host.tools.display());
    eventually("the registry accepts the image", TIMEOUT, || host.sh(&push))?;
    host.write("app/Dockerfile", "FROM localhost:5000/base\nRUN echo pushed > /f\n")?;
    for builder in ["DOCKER_BUILDKIT=0", "DOCKER_BUILDKIT=1"] {
        log(&host, &format!("{builder} docker build --pull app"))?;
    }
    corten_build(&host, "--pull app").run()?;
    host.write("helper/config.json", r#"{"credsStore": "missing", "credHelpers": {"localhost:5000": "test"}}"#)?;
    host.write(
        "helper/docker-credential-test",
        &format!("#!/bin/sh\nread server; echo $server >> asked; echo '{{\"Username\": \"jane\", \"Secret\": \"{PASSWORD}\"}}'\n"),
    )?;
    host.sh("chmod +x helper/docker-credential-test")?;
    let helper = host.work_dir().join("helper");
    for arguments in ["--pull app", "app"] {
        let build = corten_build(&host, arguments).env("DOCKER_CONFIG", &helper);
        build.env("PATH", format!("{}:/usr/bin:/bin", helper.display())).run()?;
    }
    assert_eq!(host.sh("cat asked")?, "localhost:5000", "the helper runs only for a pull");
    let error = corten_build(&host, "--pull app").env("DOCKER_CONFIG", &helper).fail()?;
    assert_contains(
        &error,
        &["warning: pulling without Docker's credentials: cannot run docker-credential-test", "401"],
    );
    log(&host, "docker build --push -t localhost:5000/built app")?;
    assert_eq!(host.sh("crane export localhost:5000/built | tar -xO f")?, "pushed");
    host.sh("crane auth logout localhost:5000")?;
    for builder in ["DOCKER_BUILDKIT=0", "DOCKER_BUILDKIT=1"] {
        assert_contains(&failure(&host, &format!("{builder} docker build --pull app"))?, &["localhost:5000/base"]);
    }
    Ok(())
}

#[test]
fn corten_build_shows_progress_and_errors() -> Result<()> {
    let Some(host) = Host::start()? else { return Ok(()) };
    host.write(
        "app/Dockerfile",
        "FROM busybox AS a\nARG WORD\nCOPY . /app\nCOPY --from=other f /\n\
         RUN --mount=type=secret,id=s echo $WORD $(cat /run/secrets/s /f) $(ls /app) $(grep -w db /etc/hosts)\n\
         FROM a\nRUN echo reason; \\\n  exit 2\n",
    )?;
    host.write("app/Dockerfile.dockerignore", "Dockerfile*\n")?;
    host.write("app/kept", "")?;
    host.write("other/f", "other")?;
    host.write("secret", "secret,")?;
    let options = "--build-arg WORD --secret id=s,src=secret --build-context other=other --add-host db:10.1.2.3 app";
    let build = |more: &str| corten_build(&host, &format!("{more} {options}")).env("WORD", "word");
    let first = build("-t app:1 --target a --iidfile id").output()?;
    assert_eq!((first.code, first.stdout.as_str()), (0, ""), "{}", first.stderr);
    let id = fs::read_to_string(host.work_dir().join("id"))?;
    assert_contains(&first.stderr, &[" word secret,other kept 10.1.2.3 db\n", " DONE ", &format!("Built {id}\n")]);
    assert_eq!(run_in(&host, "app:1", "cat /f")?, "other");
    assert_eq!(build("-q --target a").output()?.all(), format!("{id}\n"));
    let live = build("--target a").env("TERM", "xterm").in_terminal().run()?;
    assert_contains(&live, &["Finished ", " => CACHED [a 2/4] COPY . /app", "\x1b["]);
    let reproducible = || build("-q --no-cache --target a").env("SOURCE_DATE_EPOCH", "1000").run();
    assert_eq!(reproducible()?, reproducible()?);

    let error = build("-q --iidfile id").fail()?;
    assert_contains(&error, &["\nreason\n", "error: app/Dockerfile:7: process ", "   8 |   exit 2\n"]);
    assert!(!host.work_dir().join("id").exists());
    for (arguments, message) in [
        ("missing", "cannot open the build context missing"),
        ("other", "cannot read other/Dockerfile"),
        ("-t A app", "must be lowercase"),
        ("--add-host db app", "invalid extra host \"db\""),
        ("--run-dir missing app", "no cluster is running"),
    ] {
        assert_contains(&corten_build(&host, arguments).fail()?, &[message]);
    }
    Ok(())
}

#[test]
fn an_interrupted_build_leaves_no_step_running() -> Result<()> {
    let Some(host) = Host::start()? else { return Ok(()) };
    // The name of the sandbox tells this test's process from all others on the machine.
    let marker = format!("step-of-{}", host.sandbox.name());
    host.write("app/Dockerfile", &format!("FROM busybox\nRUN sleep 600; echo {marker}\n"))?;
    let wait_for_step = |is_running: bool| {
        eventually("the step starts or ends", TIMEOUT, || {
            ensure!(find_process(&marker)?.is_some() == is_running, "running: {}", !is_running);
            Ok(())
        })
    };
    let output = host.work_dir().join("output");
    for (client, signal) in [
        (corten_build(&host, "app"), Signal::INT),
        (host.docker(["build", "app"]).env("DOCKER_BUILDKIT", "0"), Signal::KILL),
        (host.program([host.tools.join("cli-plugins/docker-buildx")]).args(["build", "app"]), Signal::INT),
        (host.program([host.tools.join("cli-plugins/docker-buildx")]).args(["build", "app"]), Signal::KILL),
    ] {
        let client = host.sandbox.in_background(&client, &output)?;
        wait_for_step(true)?;
        kill_process(Pid::from_raw(client.pid().cast_signed()).unwrap(), signal)?;
        assert_ne!(client.wait(TIMEOUT)?, 0);
        wait_for_step(false)?;
    }

    let curl = format!("curl -sS --unix-socket {}", host.socket().display());
    let script = format!("tar c -C app . | {curl} --data-binary @- 'http://docker/build?buildid=a'");
    let client = host.sandbox.in_background(&host.program(["sh", "-c", &script]), &output)?;
    wait_for_step(true)?;
    host.sh(&format!("{curl} -X POST 'http://docker/build/cancel?id=a'"))?;
    client.wait(TIMEOUT)?;
    assert_contains(&fs::read_to_string(&output)?, &["the build was cancelled"]);
    wait_for_step(false)?;

    let client = host.sandbox.in_background(&corten_build(&host, "app"), &output)?;
    wait_for_step(true)?;
    host.sandbox.kill()?;
    assert_eq!(client.wait(TIMEOUT)?, 1);
    host.sandbox.start()?;
    wait_for_step(false)
}
