//! The programs for the tests of builds, the Docker API, the registry and compose.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;
use serde_json::json;

use crate::download::{debian, python};
use crate::requirements::{BUILDS, Client, DOCKER, E2E, HA};
use crate::run::{output, replace_link, target};
use crate::testbox::{self, Item};
use crate::{base_images, clients};

/// The clients of the main tests.
pub(crate) const CLIENTS: &[Client] = &[
    Client {
        variable: "CORTEN_DOCKER",
        description: "Docker's clients",
        tests: &[
            (DOCKER, ""),
            (E2E, "monitoring::dashboard::"),
            (HA, "ca_rotation::application::"),
            (HA, "cluster_backup::"),
            (HA, "maintenance::application::"),
            (HA, "maintenance::upgrade::"),
            (HA, "recovery::"),
        ],
        fetch: client_tools,
    },
    Client { variable: "CORTEN_BUSYBOX", description: "BusyBox", tests: &[(BUILDS, "")], fetch: busybox },
    Client {
        variable: "CORTEN_DOCKERD",
        description: "dockerd",
        tests: &[
            (DOCKER, "ci_builds::buildx_runs"),
            (DOCKER, "comparison::"),
            (DOCKER, "compose_commands::daily_use"),
            (DOCKER, "socket::the_default_socket_is_left"),
            (DOCKER, "compose_behaviour::the_volumes"),
            (DOCKER, "compose_comparison::"),
            (DOCKER, "networks::links_"),
        ],
        fetch: dockerd,
    },
    Client {
        variable: "CORTEN_DOCKER_PYTHON",
        description: "Docker's Python SDK and Testcontainers",
        tests: &[
            (DOCKER, "build::base_images_are_pulled_with_identity"),
            (DOCKER, "build::repositories"),
            (DOCKER, "build::steps_reach_the_ssh"),
            (DOCKER, "ci_builds::secrets"),
            (DOCKER, "comparison::python_"),
        ],
        fetch: || python::environment("docker"),
    },
    Client {
        variable: base_images::VARIABLE,
        description: "the base images of the examples",
        tests: &[(DOCKER, "examples::")],
        fetch: base_images::build,
    },
    Client {
        variable: "CORTEN_APPLICATION_IMAGES",
        description: "the packages of WordPress and Prometheus",
        tests: &[(DOCKER, "compose_applications::")],
        fetch: base_images::build_for_compose,
    },
];

/// Fetches the clients, dockerd and a registry, and returns their environment variables.
pub(crate) fn programs() -> Result<[(&'static str, PathBuf); 3]> {
    Ok([("CORTEN_DOCKER", client_tools()?), ("CORTEN_DOCKERD", dockerd()?), ("CORTEN_REGISTRY", clients::registry()?)])
}

/// Returns a static BusyBox.
pub(crate) fn busybox() -> Result<PathBuf> {
    debian::file("busybox-static", "bookworm", "bin/busybox")
}

/// Returns a directory with docker, crane, oras and kubectl in `bin`, buildx and compose in `cli-plugins`, and the
/// image `busybox.tar`.
pub(crate) fn client_tools() -> Result<PathBuf> {
    let dir = target().join("clients/docker");
    for (package, program, link) in [
        ("docker-cli", "usr/bin/docker", "bin/docker"),
        ("crane", "usr/bin/crane", "bin/crane"),
        ("oras", "usr/bin/oras", "bin/oras"),
        ("docker-buildx", "usr/libexec/docker/cli-plugins/docker-buildx", "cli-plugins/docker-buildx"),
        ("docker-compose", "usr/libexec/docker/cli-plugins/docker-compose", "cli-plugins/docker-compose"),
    ] {
        replace_link(&debian::file(package, "sid", program)?, &dir.join(link))?;
    }
    replace_link(&clients::kubectl()?, &dir.join("bin/kubectl"))?;
    fs::write(dir.join("busybox.tar"), busybox_image()?)?;
    Ok(dir)
}

fn busybox_image() -> Result<Vec<u8>> {
    let program = busybox()?;
    let (binary, applets) = (fs::read(&program)?, output(Command::new(&program).arg("--list"))?);
    let links: Vec<String> =
        applets.lines().filter(|name| *name != "busybox").map(|name| format!("bin/{name}")).collect();
    let mut items = vec![
        Item::Dir("bin/", 0o755),
        Item::File("bin/busybox", &binary, 0o755),
        Item::Dir("etc/", 0o755),
        Item::File(
            "etc/passwd",
            b"root:x:0:0:root:/root:/bin/sh\nnobody:x:65534:65534:nobody:/home:/bin/false\n",
            0o644,
        ),
        Item::File("etc/group", b"root:x:0:\nnogroup:x:65534:\n", 0o644),
        Item::Dir("root/", 0o755),
        Item::Dir("tmp/", 0o1777),
    ];
    items.extend(links.iter().map(|link| Item::Link(link, "busybox")));
    let config = json!({"Env": ["PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"], "Cmd": ["sh"]});
    testbox::image_archive("busybox:latest", &items, &config)
}

/// Returns a directory with dockerd and every program that it runs.
fn dockerd() -> Result<PathBuf> {
    let dir = target().join("clients/dockerd");
    for (package, suite, program, link) in [
        ("docker.io", "sid", "usr/sbin/dockerd", "dockerd"),
        ("docker.io", "sid", "usr/sbin/docker-proxy", "docker-proxy"),
        ("containerd", "sid", "usr/bin/containerd", "containerd"),
        ("containerd", "sid", "usr/bin/containerd-shim-runc-v2", "containerd-shim-runc-v2"),
        ("tini-static", "sid", "usr/bin/tini-static", "docker-init"),
        // The newer one needs a newer C library.
        ("runc", "bookworm", "usr/sbin/runc", "runc"),
    ] {
        replace_link(&debian::file(package, suite, program)?, &dir.join(link))?;
    }
    // iptables runs with the libraries that it was unpacked with.
    let root = clients::firewalls()?;
    let (root, libraries) = (root.display(), root.join("usr/lib/x86_64-linux-gnu").display().to_string());
    for name in ["iptables", "ip6tables"] {
        let script = format!(
            "#!/bin/sh\nXTABLES_LIBDIR='{libraries}/xtables' exec '{libraries}/ld-linux-x86-64.so.2' --library-path \
             '{libraries}' --argv0 {name} '{root}/usr/sbin/xtables-nft-multi' \"$@\"\n"
        );
        fs::write(dir.join(name), script)?;
        fs::set_permissions(dir.join(name), fs::Permissions::from_mode(0o755))?;
    }
    Ok(dir)
}
