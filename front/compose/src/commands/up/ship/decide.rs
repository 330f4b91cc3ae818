//! Decides what takes the place of a bind mount. Pure.
//!
//! Invariant: a wrong guess loses no data. Copies are read-only, and a volume that exists stays in use.

use std::path::Path;

use crate::commands::up::binds::is_system_path;

/// The key of a mount that overrides the decision.
pub(super) const KEY: &str = "x-corten-mount";

const TIME_ZONE_PATHS: [&str; 3] = ["/etc/localtime", "/etc/timezone", "/usr/share/zoneinfo"];
/// Besides the system directories, the paths that a container mounts to see its machine.
const MACHINE_PATHS: [&str; 7] = [
    "/",
    "/etc",
    "/lib/modules",
    "/var/log",
    "/var/lib/docker",
    "/var/lib/docker/containers",
    "/var/lib/docker/volumes",
];
const DATA_TARGETS: [&str; 4] = ["/var/lib", "/var/log", "/var/opt", "/bitnami"];
const DATA_WORDS: [&str; 14] = [
    "backup",
    "backups",
    "cache",
    "db",
    "downloads",
    "letsencrypt",
    "log",
    "logs",
    "media",
    "state",
    "storage",
    "tmp",
    "upload",
    "uploads",
];
/// Directories that are read although their source or parent may look like data.
const INPUT_TARGETS: [&str; 4] = ["docker-entrypoint-initdb.d", "conf.d", "dashboards", "migrations"];
const DATA_FILES: [&str; 4] = [".db", ".sqlite", ".sqlite3", "acme.json"];
const FILE_EXTENSIONS: [&str; 15] =
    ["cfg", "cnf", "conf", "config", "crt", "env", "ini", "json", "key", "pem", "sh", "sql", "toml", "yaml", "yml"];

/// The state of a source on this machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Local {
    Missing,
    File,
    EmptyDirectory,
    Directory,
}

pub(super) struct Facts<'a> {
    pub(super) source: &'a Path,
    pub(super) target: &'a str,
    pub(super) choice: Option<&'a str>,
    pub(super) local: Local,
    pub(super) is_writable: bool,
    /// It is in the project directory or its Git working tree.
    pub(super) is_in_project: bool,
    pub(super) is_build_context: bool,
    /// The project has a volume for it, or is about to.
    pub(super) has_volume: bool,
    /// The running service has a copy at the target.
    pub(super) was_copied: bool,
    pub(super) is_on_node: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    Bind,
    Files,
    Volume,
    Omit(&'static str),
    Refuse(&'static str),
}

pub(super) fn decide(facts: &Facts<'_>) -> Decision {
    let Facts { source, local, is_writable, .. } = *facts;
    let text = source.to_string_lossy();
    let is_data_file = DATA_FILES.iter().any(|suffix| text.ends_with(suffix));
    let has_extension = source.extension().is_some_and(|found| FILE_EXTENSIONS.iter().any(|known| found == *known));
    let is_file = local == Local::File || (local == Local::Missing && (has_extension || is_data_file));
    match facts.choice {
        Some("omit") => Decision::Omit("the file says so"),
        Some("files") if local == Local::Missing => Decision::Refuse("does not exist"),
        Some("files") => Decision::Files,
        Some(_) if local == Local::File => {
            Decision::Refuse("is a file, but a volume is a directory: mount its directory")
        }
        Some(_) => Decision::Volume,
        None if facts.has_volume => Decision::Volume,
        None if facts.is_on_node => Decision::Bind,
        None if TIME_ZONE_PATHS.iter().any(|path| source.starts_with(path)) => {
            Decision::Omit("it is this machine's time zone; set the variable TZ")
        }
        None if source.ends_with("docker.sock") => Decision::Refuse(
            "gives control of a node: run `up` as root there; `x-corten-ingress` routes a host name without it",
        ),
        None if !facts.is_in_project
            && (is_system_path(&text) || MACHINE_PATHS.iter().any(|it| source == Path::new(it))) =>
        {
            Decision::Refuse("is part of a machine: run `up` on the node that is meant")
        }
        None if facts.is_build_context => Decision::Omit("the image is built from it"),
        None if is_writable && is_file && is_data_file => {
            Decision::Refuse("is a file that the service writes: mount its directory, which can be a volume")
        }
        None if !facts.is_in_project && is_writable && !is_file && !facts.was_copied => Decision::Volume,
        None if !facts.is_in_project => Decision::Refuse("is outside the project, so it is not copied to the cluster"),
        None => match local {
            Local::Missing if is_file || !is_writable => Decision::Refuse("does not exist"),
            Local::Missing | Local::EmptyDirectory if is_writable && facts.was_copied => {
                Decision::Refuse("is empty or missing, but the running service has files from it")
            }
            Local::Missing | Local::EmptyDirectory if is_writable => Decision::Volume,
            Local::Directory if is_writable && is_data(source, Path::new(facts.target)) => Decision::Volume,
            _ => Decision::Files,
        },
    }
}

/// Guesses from its names whether a directory with files holds the data of a local run.
fn is_data(source: &Path, target: &Path) -> bool {
    let has_data_name = |path: &Path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
        name.split(['-', '_', '.']).any(|word| word.ends_with("data") || DATA_WORDS.contains(&word))
    };
    !INPUT_TARGETS.iter().any(|name| target.ends_with(name))
        && (DATA_TARGETS.iter().any(|dir| target.starts_with(dir)) || has_data_name(source) || has_data_name(target))
}

#[cfg(test)]
mod tests {
    use super::Local::{Directory, EmptyDirectory, File, Missing};
    use super::*;

    #[test]
    fn project_files_are_copied_and_data_gets_a_volume() {
        for (mount, local, expected) in [
            ("./nginx.conf /etc/nginx/nginx.conf", File, "Files"),
            ("./nginx.conf /etc/nginx/nginx.conf", Missing, "does not exist"),
            ("./prometheus /etc/prometheus", Directory, "Files"),
            ("./prometheus /etc/prometheus node", Directory, "Bind"),
            ("./db /docker-entrypoint-initdb.d", Directory, "Files"),
            ("./mysql /var/lib/mysql", Directory, "Volume"),
            ("./_postgres_data /pg", Directory, "Volume"),
            ("./data /data ro", Directory, "Files"),
            ("./data /data files claim", Directory, "Files"),
            ("./config /config", EmptyDirectory, "Volume"),
            ("./config /config claim", Directory, "Volume"),
            ("./config /config claim node", Directory, "Volume"),
            ("./dist /html copied", Missing, "has files from it"),
            ("./app.sqlite /app.sqlite", File, "mount its directory"),
            (". /app context", Directory, "built from it"),
            ("/html /html copied", Missing, "outside the project"),
            ("/srv/gitea /data", Missing, "Volume"),
            ("/home/a/.ssh /keys ro", Directory, "outside the project"),
            ("/etc/localtime /etc/localtime ro", File, "time zone"),
            ("/var/run/docker.sock /var/run/docker.sock", Missing, "control of a node"),
            ("/proc /host/proc", Directory, "part of a machine"),
        ] {
            let words: Vec<&str> = mount.split(' ').collect();
            let facts = Facts {
                source: Path::new(words[0]),
                target: words[1],
                choice: words.contains(&"files").then_some("files"),
                local,
                is_writable: !words.contains(&"ro"),
                is_in_project: mount.starts_with('.'),
                is_build_context: words.contains(&"context"),
                has_volume: words.contains(&"claim"),
                was_copied: words.contains(&"copied"),
                is_on_node: words.contains(&"node"),
            };
            let decision = format!("{:?}", decide(&facts));
            assert!(decision.contains(expected), "{mount}: {decision}");
        }
    }
}
