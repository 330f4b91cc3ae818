//! The build features that pipelines use.

use anyhow::Result;
use corten_testkit::Sandbox;

use crate::build::{assert_contains, corten_build, failure, log, run_in, serve};
use crate::common::Host;
use crate::images::with_registry;

/// Runs the BuildKit in dockerd as the builder's daemon, because the image `moby/buildkit` is only in a registry.
#[test]
fn buildx_runs_a_builder_in_a_container() -> Result<()> {
    let Some((dockerd, host)) = Sandbox::tool("CORTEN_DOCKERD").zip(Host::start()?) else { return Ok(()) };
    host.write(
        "builder/root/bin/buildctl",
        r#"#!/bin/sh
if [ "$1" = debug ]; then exec wget -qO- http://127.0.0.1:2375/info; fi
upgrade() { printf 'POST /grpc HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: h2c\r\n\r\n'; }
mkfifo /ready-$$
(upgrade; cat /ready-$$; exec cat) | nc 127.0.0.1 2375 |
    (while read -r line && [ ${#line} -gt 1 ]; do :; done; : > /ready-$$; exec cat)
"#,
    )?;
    host.write(
        "builder/Dockerfile",
        r#"FROM busybox
COPY root /
ENTRYPOINT ["sh", "-c", "rm -rf /var/run/docker*; exec dockerd -H tcp://127.0.0.1:2375 --tls=false --data-root /var/lib/buildkit \
    --feature containerd-snapshotter --bridge none --iptables=false --ip6tables=false --userland-proxy=false"]
"#,
    )?;
    host.sh(&format!(
        "cd builder/root; chmod +x bin/buildctl; cp -L {}/{{dockerd,containerd*,runc}} bin
         cp -L --parents $(ldd bin/{{dockerd,containerd*,runc}} | grep -o '[[:space:]]/[^ ]*' | sort -u) .",
        dockerd.display()
    ))?;
    host.write("app/Dockerfile", "FROM scratch\nADD root.tar /\nRUN --network=none echo built > /f\n")?;
    log(
        &host,
        "docker build -t localhost/builder builder; docker export $(docker create busybox) -o app/root.tar
         docker buildx create --name ci --driver docker-container --driver-opt image=localhost/builder --bootstrap
         docker buildx build --builder ci --load -t localhost/app app",
    )?;
    assert_eq!(run_in(&host, "localhost/app", "cat /f")?, "built\n");
    assert_eq!(host.sh("docker buildx rm ci 2> /dev/null; docker ps -q; docker volume ls -q")?, "");
    Ok(())
}

#[test]
fn secrets_open_private_repositories() -> Result<()> {
    let Some(host) = Host::start()? else { return Ok(()) };
    let Some(_server) = serve(&host)? else { return Ok(()) };
    let url = "http://127.0.0.1:8000/private.git#main";
    host.write("app/Dockerfile", "FROM busybox\nCOPY Dockerfile /\n")?;
    host.write("add/Dockerfile", &format!("FROM busybox\nADD --keep-git-dir {url} /a\n"))?;
    host.sh("cd app; git init -qb main; git add .; git -c user.name=a -c user.email=a@example.test commit -qm one
             git clone -q --bare . ../private.git; git -C ../private.git update-server-info")?;
    let build = |secrets: &str| {
        format!("T=secret BAD=other H='Basic amFuZTpzZWNyZXQ=' LINES=$'a\\nb' docker build {secrets} '{url}'")
    };
    log(&host, &build("--secret id=GIT_AUTH_TOKEN,env=T"))?;
    log(&host, &build("--secret id=GIT_AUTH_TOKEN,env=BAD --secret id=GIT_AUTH_HEADER,env=H"))?;
    log(&host, &build("--secret id=GIT_AUTH_HEADER,env=BAD --secret id=GIT_AUTH_TOKEN.127.0.0.1:8000,env=T"))?;
    for (secrets, message) in [
        ("--secret id=GIT_AUTH_TOKEN.example.test,env=T", "needs a valid secret GIT_AUTH_TOKEN"),
        ("--secret id=GIT_AUTH_HEADER,env=LINES", "must be a single line"),
    ] {
        assert_contains(&failure(&host, &build(secrets))?, &[message]);
    }
    corten_build(&host, "-t add --secret id=GIT_AUTH_TOKEN add").env("GIT_AUTH_TOKEN", "secret\n").run()?;
    assert_eq!(run_in(&host, "add", "ls -A /a; ! grep -ri authorization /a")?, ".git\nDockerfile\n");
    Ok(())
}

#[test]
fn another_platform_is_built_without_touching_the_names_of_base_images() -> Result<()> {
    let Some((host, _registry)) = with_registry(false)? else { return Ok(()) };
    host.sh("R=localhost:5000/base; docker tag busybox $R:native; docker push $R:native
             echo foreign > origin; tar c origin | docker import --platform linux/s390x - $R:s390x; docker push $R:s390x
             crane index append -t $R:both -m $R:native -m $R:s390x; docker rmi $R:s390x; docker pull $R:both")?;
    host.write(
        "app/Dockerfile",
        "FROM --platform=$BUILDPLATFORM localhost:5000/base:both AS compile\nARG TARGETARCH\nRUN echo $TARGETARCH > /program\n\
         FROM localhost:5000/base:both AS result\nCOPY --from=compile /program /\nFROM result\nRUN true\n",
    )?;
    log(&host, "docker build --platform linux/s390x --target result -t app -o out -o type=image app")?;
    assert_eq!(
        host.sh("cat out/origin out/program; docker inspect -f '{{.Architecture}}' app")?,
        "foreign\ns390x\ns390x"
    );
    let id = corten_build(&host, "-q --pull --platform linux/s390x --target result app").run()?;
    assert_eq!(host.sh("docker inspect -f '{{.Id}}' app")?, id.trim());
    for name in ["localhost:5000/base:both", "localhost:5000/base@$(crane digest localhost:5000/base:both)"] {
        assert_eq!(host.sh(&format!("docker run --rm --pull never {name} echo native"))?, "native");
    }
    let error = failure(&host, "docker build --platform linux/s390x app")?;
    assert_contains(&error, &["Dockerfile:7", "cannot run a command for linux/s390x"]);
    assert_contains(
        &failure(&host, "docker build --platform linux/riscv64 --target result app")?,
        &["no match for platform"],
    );
    Ok(())
}

#[test]
fn an_inline_cache_moves_through_a_registry() -> Result<()> {
    let Some((host, _registry)) = with_registry(false)? else { return Ok(()) };
    host.write(
        "app/Dockerfile",
        "FROM busybox\nWORKDIR /app\nCOPY a .\nRUN cat /proc/sys/kernel/random/uuid > run\nCOPY b .\n",
    )?;
    host.sh("echo 1 > app/a; echo 1 > app/b")?;
    let name = "localhost:5000/app:cache";
    let forget = "docker image prune -f; docker builder prune -f";
    let build = |options: &str| log(&host, &format!("docker build --iidfile id -t {name} {options} app; cat id"));
    let id = |output: &str| output.lines().last().map(str::to_owned);
    for (write, read) in [
        ("--cache-to type=inline", format!("--cache-to type=inline --cache-from {name}")),
        (
            "--build-arg BUILDKIT_INLINE_CACHE=1 --build-arg SOURCE_DATE_EPOCH=1",
            format!("--cache-to type=inline --cache-from type=registry,ref={name} --build-arg SOURCE_DATE_EPOCH=1"),
        ),
    ] {
        let first = build(&format!("{write} --push"))?;
        host.sh(&format!("docker rmi {name}; {forget}"))?;
        let second = build(&read)?;
        assert_eq!((second.matches("CACHED").count(), id(&second)), (4, id(&first)), "{second}");
    }
    let value = run_in(&host, name, "cat run")?;
    host.sh(&format!("echo 2 > app/b; {forget}"))?;
    let from = format!("-t changed --cache-from {name} app");
    corten_build(&host, &from).env("SOURCE_DATE_EPOCH", "1").run()?;
    assert_eq!(run_in(&host, "changed", "cat run b")?, format!("{value}2\n"));

    host.sh(forget)?;
    let output =
        build(&format!("--cache-from {name} --cache-from localhost:5000/none --cache-from localhost/testbox:v1"))?;
    assert_contains(
        &output,
        &["another SOURCE_DATE_EPOCH", "cache of localhost:5000/none is not used", "type=inline or"],
    );
    assert!(!output.contains("CACHED"), "{output}");
    Ok(())
}

#[test]
fn steps_reach_the_host_by_its_gateway_name() -> Result<()> {
    let Some(host) = Host::start()? else { return Ok(()) };
    host.write("app/Dockerfile", "FROM busybox\nRUN ping -c 1 machine\n")?;
    let gateway = host.sh("docker network inspect bridge -f '{{(index .IPAM.Config 0).Gateway}}'")?;
    let options = "--no-cache --add-host machine:host-gateway app";
    for output in [
        log(&host, &format!("docker build {options}"))?,
        log(&host, &format!("DOCKER_BUILDKIT=0 docker build {options}"))?,
        corten_build(&host, options).output()?.all(),
    ] {
        assert_contains(&output, &[&format!("64 bytes from {gateway}:")]);
    }
    Ok(())
}

#[test]
fn layers_are_pushed_with_zstd() -> Result<()> {
    let Some((host, _registry)) = with_registry(false)? else { return Ok(()) };
    host.sh("docker tag busybox localhost:5000/base; docker push localhost:5000/base; docker rmi localhost:5000/base busybox")?;
    host.write("app/Dockerfile", "FROM localhost:5000/base\nRUN seq 3 > /f\n")?;
    let name = "localhost:5000/app";
    for (options, expected) in [("", "gzip zstd"), (",compression-level=9,force-compression=true", "zstd zstd")] {
        log(&host, &format!("docker build -t {name} -o type=image,push=true,compression=zstd{options} app"))?;
        assert_eq!(host.sh(&format!("crane manifest {name} | grep -o 'tar+[a-z]*' | cut -c 5- | xargs"))?, expected);
        assert_eq!(host.sh(&format!("crane export {name} | tar -xO f"))?, "1\n2\n3");
    }
    host.sh(&format!("docker image prune -af; docker builder prune -f; docker pull {name}"))?;
    assert_eq!(run_in(&host, name, "cat /f")?, "1\n2\n3\n");
    Ok(())
}

#[test]
fn builds_are_listed_in_the_history() -> Result<()> {
    let Some(host) = Host::start()? else { return Ok(()) };
    host.write("app/Dockerfile", "FROM busybox AS good\nRUN true\nFROM good\nRUN false\n")?;
    let list =
        |filter: &str| host.sh(&format!("docker buildx history ls {filter} --format '{{{{.Name}}}} {{{{.Status}}}}'"));
    assert_eq!(list("")?, "");
    log(&host, "docker build --target good --metadata-file metadata app")?;
    failure(&host, "docker build app")?;
    assert_eq!(list("")?, "app Error\napp (good) Completed");
    assert_eq!(list("--filter status=error")?, "app Error");
    assert_contains(&host.sh("docker buildx history ls --format json | head -1")?, &["\"cached_steps\":1,"]);
    assert_contains(&failure(&host, "docker buildx history logs")?, &["keeps no logs"]);
    assert_eq!(host.sh("docker buildx history rm --all").and_then(|_| list(""))?, "");
    Ok(())
}
