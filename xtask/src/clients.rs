//! Fetches real clients from Debian, conda-forge, PyPI and npm without installing them into the system.
//!
//! A private apt configuration (lists, cache and state under target/clients/apt) selects one Debian suite, independent
//! of the machine's. `apt-get download` and `dpkg-deb -x` unpack a package under target/clients/NAME. The mirror comes
//! from the machine's apt sources.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};

use crate::requirements::{BUILDS, DOCKER, E2E, HA, NETWORK, Tests};
use crate::run::{find, is_on_path, run, step, target};
use crate::{docker, extensions};

/// Python packages that the tests import.
const PYTHON_PACKAGES: &[&str] = &["kubernetes==37.0.2", "schemathesis==4.32.5"];

/// The JavaScript client. 2.x needs a newer Node.js than stable distributions have.
const NODE_PACKAGE: &str = "@kubernetes/client-node@1.4.0";

/// A client that some tests need. They find it through an environment variable.
pub(crate) struct Client {
    /// Name of the environment variable.
    pub(crate) variable: &'static str,
    /// Description for messages.
    pub(crate) description: &'static str,
    /// The tests that need it.
    pub(crate) tests: &'static [Tests],
    /// Returns the client's path, downloading it if necessary.
    pub(crate) fetch: fn() -> Result<PathBuf>,
}

/// The clients of the tests that need root.
pub(crate) const CLIENTS: &[Client] = &[
    Client {
        // It supports only SPDY.
        variable: "CORTEN_KUBECTL_OLD",
        description: "kubectl 1.20, the oldest that Debian has",
        tests: &[
            (E2E, "kubectl::sessions_with_oldest_kubectl"),
            (E2E, "old_kubectl::"),
            (E2E, "resource_usage::usage_drives_top_autoscaling_and_eviction"),
        ],
        fetch: || debian("kubernetes-client", "bookworm", "usr/bin/kubectl"),
    },
    Client {
        variable: "CORTEN_KUBECTL_STABLE",
        description: "kubectl 1.32 of Debian 13",
        tests: &[(E2E, "kubectl::sessions_with_stable_kubectl")],
        fetch: stable_kubectl,
    },
    Client {
        variable: "CORTEN_KUBECTL_NEW",
        description: "the newest kubectl that Debian has",
        tests: &[(E2E, "kubectl::sessions_with_newest_kubectl")],
        fetch: || debian("kubectl", "sid", "usr/bin/kubectl"),
    },
    Client {
        variable: "CORTEN_CONTAINERD",
        description: "containerd",
        tests: &[
            (E2E, "container_runtime::containerd_"),
            (E2E, "images::layers::containerd_"),
            (E2E, "images::pulls::containerd_"),
        ],
        fetch: containerd,
    },
    Client {
        variable: "CORTEN_REGISTRY",
        description: "docker-registry",
        tests: &[(E2E, "images::distribution::"), (DOCKER, "images::"), (DOCKER, "cli::")],
        fetch: registry,
    },
    Client {
        variable: "CORTEN_DOCKER",
        description: "Docker's clients",
        tests: &[(DOCKER, ""), (E2E, "monitoring::dashboard::"), (HA, "recovery::")],
        fetch: docker::client_tools,
    },
    Client { variable: "CORTEN_BUSYBOX", description: "BusyBox", tests: &[(BUILDS, "")], fetch: docker::busybox },
    Client {
        variable: "CORTEN_PYTHON",
        description: "Kubernetes' Python client and schemathesis",
        tests: &[(E2E, "python::"), (E2E, "schemathesis::")],
        fetch: || virtual_environment("python", PYTHON_PACKAGES),
    },
    Client {
        variable: "CORTEN_NODE",
        description: "Kubernetes' JavaScript client",
        tests: &[(E2E, "javascript::")],
        fetch: || npm_packages("node", &[NODE_PACKAGE]),
    },
    Client {
        variable: "CORTEN_FIREWALLS",
        description: "iptables, ufw and firewalld of Debian 13",
        tests: &[(NETWORK, "firewalls::")],
        fetch: firewalls,
    },
    Client {
        variable: "CORTEN_HELM",
        description: "Helm",
        tests: &[(E2E, "extensions::helm::")],
        fetch: || conda("kubernetes-helm=4.2.0", "helm"),
    },
    Client {
        variable: "CORTEN_KOPF_IMAGE",
        description: "Python and kopf",
        tests: &[(E2E, "extensions::helm::"), (E2E, "extensions::kopf::")],
        fetch: extensions::kopf_image,
    },
    Client {
        variable: "CORTEN_TRAEFIK",
        description: "Traefik",
        tests: &[(E2E, "extensions::traefik::")],
        fetch: traefik,
    },
];

/// The kubectl that tests use: the one on the PATH, else Debian's.
pub(crate) fn kubectl() -> Result<PathBuf> {
    find("kubectl").map_or_else(stable_kubectl, Ok)
}

/// The kubectl of Debian 13.
pub(crate) fn stable_kubectl() -> Result<PathBuf> {
    debian("kubectl", "trixie", "usr/bin/kubectl")
}

/// Fetches the runtimes that the runtime benchmark compares against, and returns their environment variables.
pub(crate) fn runtimes() -> Result<[(&'static str, PathBuf); 4]> {
    let fetch = |package, path| debian(package, "bookworm", path);
    Ok([
        ("CORTEN_RUNC", fetch("runc", "usr/sbin/runc")?),
        ("CORTEN_CRUN", fetch("crun", "usr/bin/crun")?),
        ("CORTEN_SECCOMP", fetch("golang-github-containers-common", "usr/share/containers/seccomp.json")?),
        // Needed by crun.
        ("LD_LIBRARY_PATH", fetch("libyajl2", "usr/lib/x86_64-linux-gnu")?),
    ])
}

pub(crate) fn traefik() -> Result<PathBuf> {
    conda("traefik=3.7.1", "traefik")
}

/// Returns the reference implementation of a registry.
pub(crate) fn registry() -> Result<PathBuf> {
    debian("docker-registry", "bookworm", "usr/bin/docker-registry")
}

/// Returns the interpreter of a Python virtual environment with these packages.
pub(crate) fn virtual_environment(name: &str, requirements: &[&str]) -> Result<PathBuf> {
    let dir = target().join("clients").join(name);
    let program = dir.join("bin/python");
    let stamp = dir.join("packages");
    let packages = requirements.join(" ");
    if fs::read_to_string(&stamp).is_ok_and(|installed| installed == packages) {
        return Ok(program);
    }
    step(format!("download {packages}"));
    run(Command::new("python3").args(["-m", "venv"]).arg(&dir))?;
    run(Command::new(&program).args(["-m", "pip", "install", "-q"]).args(requirements))?;
    fs::write(&stamp, packages)?;
    Ok(program)
}

/// Installs a conda-forge package, given as `NAME` or `NAME=VERSION`, and returns one of its programs.
pub(crate) fn conda(package: &str, program: &str) -> Result<PathBuf> {
    let dir = target().join("clients").join(package.replace('=', "-"));
    let path = dir.join("bin").join(program);
    if !path.exists() {
        ensure!(is_on_path("micromamba"), "micromamba is not on the PATH");
        step(format!("download {package}"));
        let create = ["create", "--yes", "--quiet", "--override-channels", "--channel", "conda-forge", "--prefix"];
        run(Command::new("micromamba").args(create).arg(&dir).arg(package))?;
    }
    Ok(path)
}

/// Returns a directory with containerd and its helpers in `bin`, and its CNI plugins in `cni`.
fn containerd() -> Result<PathBuf> {
    const SUITE: &str = "bookworm";
    let dir = target().join("clients/containerd");
    for (package, program, subdir) in [
        ("containerd", "usr/bin/containerd", "bin"),
        ("containerd", "usr/bin/containerd-shim-runc-v2", "bin"),
        ("containerd", "usr/bin/ctr", "bin"),
        ("runc", "usr/sbin/runc", "bin"),
        ("apparmor", "sbin/apparmor_parser", "bin"),
        ("containernetworking-plugins", "usr/lib/cni/loopback", "cni"),
    ] {
        let program = debian(package, SUITE, program)?;
        let link = dir.join(subdir).join(program.file_name().context("a program has a name")?);
        docker::replace_link(&program, &link)?;
    }
    Ok(dir)
}

/// Returns a directory whose node_modules contains these packages.
pub(crate) fn npm_packages(name: &str, packages: &[&str]) -> Result<PathBuf> {
    let (dir, list) = (target().join("clients").join(name), packages.join(" "));
    let stamp = dir.join("package");
    if fs::read_to_string(&stamp).is_ok_and(|installed| installed == list) {
        return Ok(dir);
    }
    step(format!("download {list}"));
    if !is_on_path("node") || !is_on_path("npm") {
        let install = ["install", "-q", "-y", "--no-install-recommends", "nodejs", "npm"];
        run(Command::new("apt-get").env("DEBIAN_FRONTEND", "noninteractive").args(install))?;
    }
    fs::create_dir_all(&dir)?;
    let quiet = ["--no-audit", "--no-fund", "--no-save", "--ignore-scripts"];
    run(Command::new("npm").args(["install", "--prefix"]).arg(&dir).args(quiet).args(packages))?;
    fs::write(&stamp, list)?;
    Ok(dir)
}

/// Unpacks a Debian package of `suite` and returns the path of `program` in it.
pub(crate) fn debian(package: &str, suite: &str, program: &str) -> Result<PathBuf> {
    let dir = target().join("clients").join(format!("{package}-{suite}"));
    let path = dir.join(program);
    if path.exists() {
        return Ok(path);
    }
    step(format!("download {package} from Debian {suite}"));
    let apt = target().join("clients/apt").join(suite);
    let options = configure(&apt, suite)?;
    let apt_get = || {
        let mut command = Command::new("apt-get");
        command.args(options.iter().flat_map(|option| ["-o", option.as_str()]));
        command
    };
    run(apt_get().arg("update"))?;
    let downloads = apt.join("debs");
    fs::create_dir_all(&downloads)?;
    let script = format!("cd '{}' && exec \"$@\"", downloads.display());
    let mut download = Command::new("sh");
    download.args(["-c", &script, "sh", "apt-get"]).args(options.iter().flat_map(|option| ["-o", option.as_str()]));
    run(download.args(["download", package]))?;
    for entry in fs::read_dir(&downloads)? {
        let deb = entry?.path();
        let name = deb.file_name().and_then(|name| name.to_str()).unwrap_or_default().to_owned();
        if name.starts_with(&format!("{package}_")) {
            run(Command::new("dpkg-deb").arg("-x").arg(&deb).arg(&dir))?;
        }
    }
    if !path.exists() {
        bail!("Debian's package {package} of {suite} does not contain {program}");
    }
    Ok(path)
}

/// A root directory with the firewall programs and all their dependencies, which tests mount over /usr and /etc.
pub(crate) fn firewalls() -> Result<PathBuf> {
    const PACKAGES: [&str; 8] = ["coreutils", "dash", "firewalld", "iproute2", "iptables", "nftables", "sed", "ufw"];
    let directory = target().join("clients/firewalls");
    let (root, apt, stamp) = (directory.join("root"), directory.join("apt"), directory.join("packages"));
    if fs::read_to_string(&stamp).is_ok_and(|unpacked| unpacked == PACKAGES.join(" ")) {
        return Ok(root);
    }
    step("download the firewalls");
    let options = configure(&apt, "trixie")?;
    let options: Vec<&str> = options.iter().flat_map(|option| ["-o", option]).collect();
    run(Command::new("apt-get").args(&options).arg("update"))?;
    let download = ["install", "-qqy", "--download-only", "--no-install-recommends"];
    run(Command::new("apt-get").args(&options).args(download).args(PACKAGES))?;
    for entry in fs::read_dir(apt.join("cache/archives"))? {
        let file = entry?.path();
        if file.extension().is_some_and(|extension| extension == "deb") {
            run(Command::new("dpkg-deb").arg("-x").arg(&file).arg(&root))?;
        }
    }
    fs::remove_dir_all(&apt)?;
    fs::write(&stamp, PACKAGES.join(" "))?;
    Ok(root)
}

/// Prepares a private apt state in `dir` and returns the options that select it.
pub(crate) fn configure(dir: &Path, suite: &str) -> Result<Vec<String>> {
    for part in ["lists/partial", "cache/archives/partial", "etc"] {
        fs::create_dir_all(dir.join(part))?;
    }
    let sources = dir.join("etc/sources.list");
    fs::write(&sources, format!("deb [trusted=yes] {} {suite} main\n", mirror()?))?;
    fs::write(dir.join("status"), "")?;
    let at = |key: &str, path: &str| format!("{key}={}", dir.join(path).display());
    Ok(vec![
        at("Dir::State::lists", "lists"),
        at("Dir::State::status", "status"),
        at("Dir::Cache", "cache"),
        at("Dir::Etc::sourcelist", "etc/sources.list"),
        "Dir::Etc::sourceparts=-".to_owned(),
        "APT::Sandbox::User=root".to_owned(),
    ])
}

/// The Debian mirror that this machine's apt uses.
pub(crate) fn mirror() -> Result<String> {
    let mut files = vec![PathBuf::from("/etc/apt/sources.list")];
    if let Ok(parts) = fs::read_dir("/etc/apt/sources.list.d") {
        files.extend(parts.flatten().map(|entry| entry.path()));
    }
    let text: String = files.iter().filter_map(|file| fs::read_to_string(file).ok()).collect::<Vec<_>>().join("\n");
    let uri = text.lines().find_map(|line| {
        let mut words = line.split_whitespace();
        match words.next()? {
            "URIs:" => words.next(),
            "deb" => words.find(|word| word.starts_with("http")),
            _ => None,
        }
        .filter(|uri| uri.trim_end_matches('/').ends_with("/debian"))
    });
    uri.map(str::to_owned).context("no Debian mirror in /etc/apt: cannot fetch kubectl; put one on the PATH")
}
