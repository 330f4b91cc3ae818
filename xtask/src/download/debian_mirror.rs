//! Selects the mirror of Debian's archive.

use std::process::Command;
use std::{env, fs};

use anyhow::{Context, Result};

use crate::run::output;
use crate::setup;

/// The environment variable that overrides the selection.
pub(super) const VARIABLE: &str = "CORTEN_DEBIAN_MIRROR";
/// The suites that identify a source as Debian's while apt has no package lists.
const SUITES: [&str; 7] = ["bookworm", "trixie", "forky", "sid", "stable", "testing", "unstable"];
const DEBOOTSTRAP: &str = "/usr/sbin/debootstrap";

/// Returns the mirror that the machine's apt uses or, on another distribution, the default of debootstrap.
pub(super) fn find() -> Result<String> {
    if let Some(mirror) = env::var_os(VARIABLE) {
        return Ok(mirror.display().to_string());
    }
    // apt parses the sources, so every format and transport works.
    let targets = |options: &[&str]| {
        let format = ["indextargets", "--format", "$(REPO_URI) $(RELEASE) $(COMPONENT) $(LABEL)"];
        output(Command::new("apt-get").args(format).args(options))
    };
    if let Some(mirror) = select(&targets(&[])?, &targets(&["--no-release-info"])?) {
        return Ok(mirror.to_owned());
    }
    let default = setup::files(&[(DEBOOTSTRAP, "debootstrap")]).and_then(|()| {
        let script = fs::read_to_string(DEBOOTSTRAP)?;
        let value = script.lines().find_map(|line| line.strip_prefix("DEF_MIRROR="));
        Ok(value.context("debootstrap has no default mirror")?.trim_matches('"').to_owned())
    });
    default.with_context(|| format!("apt has no source of Debian's packages: set {VARIABLE} to the URL of a mirror"))
}

/// Selects from lines of `URI SUITE COMPONENT LABEL`. Only the downloaded package lists have a label.
fn select<'a>(downloaded: &'a str, configured: &'a str) -> Option<&'a str> {
    let fields = |line: &'a str| <[&str; 4]>::try_from(line.splitn(4, ' ').collect::<Vec<_>>()).ok();
    let is_downloaded = |uri: &str| downloaded.lines().filter_map(fields).any(|[other, ..]| other == uri);
    let by_label = downloaded.lines().filter_map(fields).filter(|[.., label]| *label == "Debian");
    // Many vendors call their only suite `stable`, so a code name is the better sign.
    let by_suite = SUITES.into_iter().flat_map(|name| {
        configured
            .lines()
            .filter_map(fields)
            .filter(move |[uri, suite, component, _]| (*suite, *component) == (name, "main") && !is_downloaded(uri))
    });
    by_label.chain(by_suite).map(|[uri, ..]| uri).find(|uri| !uri.starts_with("cdrom:"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_label_identifies_debian_whatever_the_url() {
        let downloaded = "cdrom://[Debian]/ trixie main Debian\n\
                          https://vendor.test/debian/ trixie main Debian packages of a vendor\n\
                          mirror+file:/etc/apt/mirrors/security.list/ trixie-security main Debian-Security\n\
                          mirror+file:/etc/apt/mirrors/debian.list/ trixie main Debian";
        assert_eq!(select(downloaded, ""), Some("mirror+file:/etc/apt/mirrors/debian.list/"));
    }

    #[test]
    fn without_package_lists_the_suite_identifies_debian() {
        let configured = "https://browser.test/deb/ stable main $(LABEL)\n\
                          https://vendor.test/debian/ bookworm stable $(LABEL)\n\
                          http://proxy.test/security/ bookworm-security main $(LABEL)\n\
                          http://proxy.test/repository/apt/ bookworm main $(LABEL)";
        assert_eq!(select("", configured), Some("http://proxy.test/repository/apt/"));
    }

    #[test]
    fn ubuntu_has_no_mirror_of_debian() {
        let downloaded = "http://mirror.test/ubuntu/ noble main Ubuntu\nhttps://browser.test/deb/ stable main Vendor";
        assert_eq!(select(downloaded, &downloaded.replace("Vendor", "$(LABEL)")), None);
    }
}
