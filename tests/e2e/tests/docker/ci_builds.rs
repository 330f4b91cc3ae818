//! The build features that pipelines use.

use anyhow::Result;
use corten_testkit::Sandbox;

use crate::build::{assert_contains, corten_build, failure, log, run_in};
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
