//! The programs for the tests of the ingress proxy, Gateway API, ACME and sign-in.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;

use crate::download::{cached, conda, debian, npm};
use crate::requirements::{Client, E2E};
use crate::run::{root, run, step, target};
use crate::{base_images, clients, extensions, setup};

/// The clients of the main tests.
pub(crate) const CLIENTS: &[Client] = &[
    Client {
        variable: "CORTEN_PEBBLE",
        description: "Pebble",
        tests: &[
            (E2E, "ingress::acme::"),
            (E2E, "ingress::deploy::"),
            (E2E, "ingress::gateway::every_"),
            (E2E, "ingress::tutorial::"),
            (E2E, "ingress::wildcards::"),
        ],
        fetch: || debian::file("pebble", "bookworm", "usr/bin/pebble"),
    },
    Client {
        variable: "CORTEN_OIDC_PROVIDER",
        description: "oidc-provider",
        tests: &[
            (E2E, "ingress::id_tokens::"),
            (E2E, "ingress::login::"),
            (E2E, "ingress::oauth2_proxy::"),
            (E2E, "ingress::sign_in::"),
        ],
        fetch: || npm::packages("oidc-provider"),
    },
    extensions::KUBE_APISERVER,
    Client {
        variable: base_images::VARIABLE,
        description: "the base images of the examples",
        tests: &[(E2E, "ingress::deploy::long_examples")],
        fetch: base_images::build,
    },
    Client {
        variable: "CORTEN_DJANGO_IMAGES",
        description: "the packages of Django, Celery, Redis and PostgreSQL",
        tests: &[(E2E, "ingress::deploy::long_a_month")],
        fetch: base_images::build_for_django,
    },
    Client { variable: "CORTEN_KNOT", description: "Knot DNS", tests: &[(E2E, "ingress::wildcards::")], fetch: knot },
    Client { variable: "CORTEN_NGINX", description: "nginx", tests: &[(E2E, "ingress::differential::")], fetch: nginx },
    Client {
        variable: "CORTEN_OAUTH2_PROXY",
        description: "oauth2-proxy",
        tests: &[(E2E, "ingress::oauth2_proxy::")],
        fetch: || conda::program("oauth2-proxy"),
    },
    Client {
        variable: "CORTEN_SOCKET_IO",
        description: "Socket.IO",
        tests: &[(E2E, "ingress::socket_io::")],
        fetch: || npm::packages("socket.io"),
    },
    Client {
        variable: "CORTEN_SHOP",
        description: "the shop's packages",
        tests: &[(E2E, "ingress::tutorial::")],
        fetch: shop,
    },
    Client {
        variable: "CORTEN_SHOP_IMAGES",
        description: "the shop's base images",
        tests: &[(E2E, "ingress::socket_io::"), (E2E, "ingress::tutorial::")],
        fetch: base_images::build_for_shop,
    },
];

/// Fetches the programs of the benchmark, and returns their environment variables.
pub(crate) fn peers() -> Result<[(&'static str, PathBuf); 2]> {
    setup::programs(&[("wrk", "wrk")])?;
    Ok([("CORTEN_NGINX", nginx()?), ("CORTEN_TRAEFIK", clients::traefik()?)])
}

fn nginx() -> Result<PathBuf> {
    debian::file("nginx", "bookworm", "usr/sbin/nginx")
}

/// Returns a root directory with Knot and its libraries.
fn knot() -> Result<PathBuf> {
    cached("debian/knot", "knot", |root| {
        step("download Knot DNS");
        debian::unpack_with_dependencies(&["knot"], "bookworm", root)
    })
}

/// Returns a copy of examples/shop with its npm packages, because builds in tests have no network.
fn shop() -> Result<PathBuf> {
    let copy = target().join("clients/shop");
    if copy.exists() {
        fs::remove_dir_all(&copy)?;
    }
    fs::create_dir_all(target().join("clients"))?;
    run(Command::new("cp").arg("-r").arg(root().join("examples/shop")).arg(&copy))?;
    for package in ["identity", "services"] {
        npm::install(&copy.join(package))?;
    }
    Ok(copy)
}
