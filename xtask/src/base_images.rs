//! Makes the base images of examples/ from Debian packages, because the tests have no registry.
//!
//! Packages are only unpacked. The few effects of their installation scripts that matter are in [`SETUP`].

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use serde_json::json;

use crate::download::{cached, debian, node};
use crate::run::{output, run, step};

/// The environment variable through which tests and the demo get the directory.
pub(crate) const VARIABLE: &str = "CORTEN_BASE_IMAGES";

const SUITE: &str = "bookworm";
/// The image of PostgreSQL has this database too.
const SQLITE: &str = "sqlite3";
const COMMON_PACKAGES: [&str; 3] = ["base-passwd", "coreutils", "dash"];
/// The name of a public image, the Debian packages with the same major version, and the default command. The archive is
/// named after the first package.
type Image = (&'static str, &'static str, &'static [&'static str]);
const NGINX: Image = ("nginx:1.22", "nginx", &["nginx", "-g", "daemon off;"]);
/// Debian lacks this version of Node.js, so the one that builds the dashboard is added.
const NODE: Image = ("node:26", "libc6 libatomic1 libstdc++6", &["node"]);
const IMAGES: [Image; 4] = [
    ("eclipse-temurin:17-jdk", "openjdk-17-jdk-headless", &["jshell"]),
    ("eclipse-temurin:17-jre", "openjdk-17-jre-headless", &["sh"]),
    NODE,
    NGINX,
];
const POSTGRES: Image = ("postgres:15", "postgresql-15", &["sh", "-euc", POSTGRES_COMMAND]);
/// What the applications of the compose tests are built from.
const APPLICATIONS: [Image; 2] = [
    ("localhost/wordpress-packages", "wordpress php-fpm php-mysql nginx mariadb-server grep hostname sed", &["sh"]),
    ("localhost/prometheus-packages", "prometheus prometheus-node-exporter", &["sh"]),
];
/// What the Django project of the deployment tests runs on, beside PostgreSQL.
const DJANGO: [Image; 2] = [
    (
        "localhost/django-packages",
        "python3-django python3-celery celery python3-redis python3-psycopg2 gunicorn",
        &["sh"],
    ),
    ("localhost/redis:7", "redis-server", &["redis-server"]),
];
/// The part of the public image's entry point that the shop uses.
const POSTGRES_COMMAND: &str = r#"PATH=/usr/lib/postgresql/15/bin:$PATH
if [ ! -e "$PGDATA/PG_VERSION" ]; then
    echo "$POSTGRES_PASSWORD" > /tmp/password
    initdb --encoding=UTF8 --pwfile=/tmp/password
    echo "host all all all scram-sha-256" >> "$PGDATA/pg_hba.conf"
fi
exec postgres -h '*' -k /tmp"#;
/// A script that completes the root directory `$1`, and removes large files that the examples do not need.
const SETUP: &str = r#"cd "$1"
mkdir -p opt/java root run tmp
chmod 1777 tmp
cp usr/share/base-passwd/passwd.master etc/passwd
cp usr/share/base-passwd/group.master etc/group
for home in usr/lib/jvm/java-17-*; do if [ -d "$home" ]; then ln -s "/$home" opt/java/openjdk; fi; done
rm -rf usr/include usr/share/doc usr/share/info usr/share/locale usr/share/man usr/lib/jvm/*/jmods
if [ -d usr/lib/postgresql ]; then
    rm -rf usr/lib/*/libLLVM* usr/lib/*/libz3* usr/lib/*/perl* usr/share/perl* usr/share/i18n
    rm -rf usr/lib/postgresql/*/lib/bitcode usr/lib/postgresql/*/lib/llvmjit*
fi"#;
/// A script that copies Node.js, the libraries that it brings along, and npm into the root directory `$1`.
const ADD_NODE: &str = r#"node=$(node --print process.execPath)
cp "$node" "$1/usr/bin/node"
ldd "$node" | grep -o '/.*/bin/\.\./lib/[^ ]*' | while read -r library; do cp "$library" "$1/usr/lib"; done
cp -a "$(dirname "$(realpath "$(command -v npm)")")/.." "$1/usr/lib/npm"
ln -s ../lib/npm/bin/npm-cli.js "$1/usr/bin/npm""#;
const PATH: &str = "PATH=/opt/java/openjdk/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Returns a directory with one unpacked docker archive for each image, making them if necessary.
pub(crate) fn build() -> Result<PathBuf> {
    build_in("base-images", &IMAGES)
}

/// Like [`build`], for the images of examples/shop.
pub(crate) fn build_for_shop() -> Result<PathBuf> {
    build_in("shop-images", &[NGINX, NODE, POSTGRES])
}

/// Like [`build`], for the applications of the compose tests.
pub(crate) fn build_for_compose() -> Result<PathBuf> {
    build_in("application-images", &APPLICATIONS)
}

/// Like [`build`], for the Django project of the deployment tests.
pub(crate) fn build_for_django() -> Result<PathBuf> {
    build_in("django-images", &[DJANGO[0], DJANGO[1], ("localhost/postgres:15", POSTGRES.1, POSTGRES.2)])
}

/// Returns the image `localhost/postgres:15`, as an unpacked docker archive.
pub(crate) fn postgres() -> Result<PathBuf> {
    let (_, package, command) = POSTGRES;
    Ok(build_in("postgres-image", &[("localhost/postgres:15", package, command)])?.join(package))
}

fn build_in(name: &str, list: &[Image]) -> Result<PathBuf> {
    let recipe = format!("{SUITE} {COMMON_PACKAGES:?} {list:?} {SQLITE} {PATH}\n{SETUP}\n{ADD_NODE}");
    let fill = |directory: &Path| list.iter().try_for_each(|image| make(image, directory));
    Ok(cached(name, &recipe, fill)?.join("images"))
}

fn make(&(name, packages, command): &Image, directory: &Path) -> Result<()> {
    step(format!("make the base image {name}"));
    let root = directory.join("root");
    let packages: Vec<&str> = packages.split(' ').chain((packages == POSTGRES.1).then_some(SQLITE)).collect();
    let package = packages[0];
    unpack_packages(&packages, &root)?;
    if name == NODE.0 {
        run(node::command("sh")?.args(["-euc", ADD_NODE, "sh"]).arg(&root))?;
    } else if package == POSTGRES.1 {
        fs::write(root.join("etc/passwd"), "root:x:0:0::/root:/bin/sh\npostgres:x:999:999::/tmp:/bin/sh\n")?;
    }
    write_archive(&root, name, command, &directory.join("images").join(package))?;
    Ok(fs::remove_dir_all(root)?)
}

/// Fills the root directory of an image with packages and their dependencies.
pub(crate) fn unpack_packages(packages: &[&str], root: &Path) -> Result<()> {
    debian::unpack_with_dependencies(&[&COMMON_PACKAGES[..], packages].concat(), SUITE, root)?;
    run(Command::new("sh").args(["-euc", SETUP, "sh"]).arg(root))
}

/// Writes an image with one layer as an unpacked docker archive.
pub(crate) fn write_archive(root: &Path, name: &str, command: &[&str], archive: &Path) -> Result<()> {
    fs::create_dir_all(archive)?;
    let layer = archive.join("layer.tar");
    run(Command::new("tar").args(["--owner=0", "--group=0", "-cf"]).arg(&layer).arg("-C").arg(root).arg("."))?;
    let sum = output(Command::new("sha256sum").arg(&layer))?;
    let digest = sum.split_whitespace().next().context("sha256sum printed nothing")?;
    let config = json!({
        "architecture": "amd64",
        "os": "linux",
        "config": {"Cmd": command, "Env": [PATH]},
        "rootfs": {"type": "layers", "diff_ids": [format!("sha256:{digest}")]},
        "history": [{"created_by": "cargo xtask base-images"}],
    });
    let manifest = json!([{"Config": "config.json", "RepoTags": [name], "Layers": ["layer.tar"]}]);
    fs::write(archive.join("config.json"), config.to_string())?;
    Ok(fs::write(archive.join("manifest.json"), manifest.to_string())?)
}
