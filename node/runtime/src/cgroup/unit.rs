//! A delegated systemd scope for the runtime's cgroups.
//!
//! In cgroup v2 each cgroup has a single writer, and at the top that is systemd, which may disable controllers and so
//! remove limits. The runtime therefore asks for a scope with `Delegate=yes`. It is a separate unit from Corten's own,
//! so containers survive `systemctl restart corten`. A sleeping process keeps it alive while there are no pods.
//! Settings of the scope itself must go through systemd.
//!
//! Spec: <https://systemd.io/CGROUP_DELEGATION/>

use std::ffi::OsStr;
use std::fs;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Component, Path, PathBuf};
use std::process::Command;

use parking_lot::Mutex;

use super::settings::Settings;
use super::{Cgroups, Hierarchy};

/// Mount point of cgroup v2 in unified mode. On a hybrid host it contains the hierarchies, and systemd does not remove
/// v1 limits.
const UNIFIED_MOUNT: &str = "/sys/fs/cgroup";
/// By convention, this directory exists if systemd is the host's init.
const SYSTEMD_RUN_DIR: &str = "/run/systemd/system";
/// Keeps a scope alive, since systemd removes a scope when its last process exits.
const KEEPALIVE_COMMAND: &str = "sleep infinity >/dev/null 2>&1 &";

/// Serializes the creation of scopes.
static SCOPE_CREATION: Mutex<()> = Mutex::new(());

/// Returns the cgroup root to use for a configured path: a systemd scope if systemd manages that path, otherwise the
/// path itself.
#[must_use]
pub fn cgroup_root(configured: &Path) -> PathBuf {
    let top = Path::new(UNIFIED_MOUNT);
    let systemd = Path::new(SYSTEMD_RUN_DIR).is_dir() && top.join("cgroup.controllers").exists();
    choose_root(configured, systemd, |path| {
        let dir = top.join(path.strip_prefix("/").unwrap_or(path));
        // Pods that an earlier version put here stay until they are stopped.
        is_delegated(&dir) || dir.join("pods").is_dir()
    })
}

fn choose_root(configured: &Path, systemd: bool, is_owned: impl Fn(&Path) -> bool) -> PathBuf {
    // The top cgroup never counts: in a container it is delegated to the systemd inside.
    let owned = || configured.ancestors().any(|path| path.parent().is_some() && is_owned(path));
    let scope = if systemd && !owned() { scope(configured) } else { None };
    scope.unwrap_or_else(|| configured.to_owned())
}

/// Returns the scope that corresponds to a cgroup path: in the same slices, and named after the rest of the path.
fn scope(configured: &Path) -> Option<PathBuf> {
    let mut parts = configured.components();
    parts.next().filter(|first| *first == Component::RootDir)?;
    let names = parts.map(|part| match part {
        Component::Normal(name) => name.to_str(),
        _ => None,
    });
    let names: Vec<&str> = names.collect::<Option<_>>()?;
    let slices = names.iter().take_while(|name| is_kind(name, "slice")).count();
    let (slices, rest) = names.split_at(slices);
    let name = match rest {
        [] if slices.is_empty() => return None,
        [] => "corten".to_owned(),
        // Units cannot nest under a scope, so the path is flattened.
        _ => rest.join(":"),
    };
    let mut path = PathBuf::from("/");
    path.extend(slices);
    path.push(if is_kind(&name, "scope") { name } else { format!("{name}.scope") });
    Some(path)
}

fn is_kind(name: &str, kind: &str) -> bool {
    Path::new(name).extension() == Some(OsStr::new(kind))
}

/// Returns whether systemd has delegated a cgroup's subtree.
fn is_delegated(dir: &Path) -> bool {
    // Older systemd versions set only the first; in some containers only the second is readable.
    ["trusted.delegate", "user.delegate"].iter().any(|name| {
        let mut value = [0_u8; 8];
        let length = rustix::fs::getxattr(dir, *name, &mut value[..]);
        length.is_ok_and(|length| value[..length] == *b"1")
    })
}

/// A systemd scope and its parent slice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Unit<'a> {
    slice: &'a str,
    name: &'a str,
}

impl<'a> Unit<'a> {
    /// Returns the scope whose cgroup is `path`, relative to the mount point, or `None` if it is not a scope's own
    /// cgroup.
    pub(super) fn from_path(path: &'a Path) -> Option<Self> {
        let name = path.file_name()?.to_str().filter(|name| is_kind(name, "scope"))?;
        let slice = match path.parent().and_then(Path::file_name) {
            Some(parent) => parent.to_str().filter(|name| is_kind(name, "slice"))?,
            None => "-.slice",
        };
        Some(Self { slice, name })
    }

    /// Returns the arguments of `systemd-run`, which exits once the scope exists.
    fn start_args(self) -> Vec<String> {
        let Self { slice, name } = self;
        let options = [
            "--scope",
            "--quiet",
            "--collect",
            &format!("--unit={name}"),
            &format!("--slice={slice}"),
            "--description=Containers of corten",
            "--property=Delegate=yes",
            // The default would limit all pods together to a few thousand tasks.
            "--property=TasksMax=infinity",
            // Otherwise host shutdown would kill the pods while `corten shutdown` is stopping them gracefully.
            "--property=DefaultDependencies=no",
        ];
        options.into_iter().chain(["--", "sh", "-c", KEEPALIVE_COMMAND]).map(str::to_owned).collect()
    }

    /// Returns the `systemctl` arguments that apply these settings to the scope, or `None` if there is nothing to set.
    fn set_property_args(self, settings: &Settings) -> Option<Vec<String>> {
        let properties = settings.iter().filter_map(|(file, value)| {
            let property = match *file {
                "cpu.weight" => "CPUWeight",
                "memory.min" => "MemoryMin",
                "memory.low" => "MemoryLow",
                _ => return None,
            };
            Some(format!("{property}={value}"))
        });
        let properties: Vec<String> = properties.collect();
        let command = ["set-property", "--runtime", self.name].map(str::to_owned);
        (!properties.is_empty()).then(|| command.into_iter().chain(properties).collect())
    }

    /// Has systemd apply the settings that differ from the current values. Failures are only logged.
    pub(super) fn set(self, dir: &Path, mut settings: Settings) {
        settings
            .retain(|(file, value)| fs::read_to_string(dir.join(file)).is_ok_and(|current| current.trim() != value));
        if let Some(command) = self.set_property_args(&settings)
            && let Err(error) = run("systemctl", &command)
        {
            tracing::warn!(unit = self.name, ?settings, %error, "cannot set a limit");
        }
    }
}

impl Cgroups {
    /// Has systemd create the root if it is a missing scope: at the first start, or after the scope was stopped.
    pub(super) fn ensure_scope(&self) {
        let Some(unit) = Unit::from_path(&self.root) else { return };
        let _guard = SCOPE_CREATION.lock();
        let is_missing =
            |hierarchy: &Hierarchy| matches!(hierarchy, Hierarchy::V2(mount) if !mount.join(&self.root).exists());
        if self.hierarchies.iter().any(is_missing)
            && let Err(error) = run("systemd-run", &unit.start_args())
        {
            // The caller creates the cgroup directly, which works unless systemd interferes.
            tracing::warn!(unit = unit.name, %error, "cannot create a systemd scope for pods");
        }
    }

    /// Stops the root's scope, if systemd created it.
    pub(super) fn stop_scope(&self) -> io::Result<()> {
        let has_delegated_root =
            |hierarchy: &Hierarchy| matches!(hierarchy, Hierarchy::V2(mount) if is_delegated(&mount.join(&self.root)));
        match Unit::from_path(&self.root) {
            Some(unit) if self.hierarchies.iter().any(has_delegated_root) => {
                run("systemctl", &["stop".into(), unit.name.into()])
            }
            _ => Ok(()),
        }
    }
}

fn run(program: &str, arguments: &[String]) -> io::Result<()> {
    // Use a separate process group, so that Ctrl-C does not kill the scope's keepalive process.
    let output = Command::new(program).args(arguments).process_group(0).output()?;
    if output.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(format!("{program} failed with {}: {}", output.status, stderr.trim())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_managed_by_systemd_map_to_a_scope() {
        let owned = ["/corten", "/system.slice/own.service", "/given.scope"].map(Path::new);
        for (configured, with_systemd) in [
            ("/other", "/other.scope"),
            ("/other.scope", "/other.scope"),
            ("/a/b", "/a:b.scope"),
            ("/a.slice/a-b.slice/pods", "/a.slice/a-b.slice/pods.scope"),
            ("/a.slice", "/a.slice/corten.scope"),
            // Roots used by an earlier version, and delegated ones.
            ("/corten", "/corten"),
            ("/given.scope", "/given.scope"),
            ("/system.slice/own.service/pods", "/system.slice/own.service/pods"),
            // These are rejected later.
            ("/", "/"),
            ("/a/../b", "/a/../b"),
            ("corten", "corten"),
        ] {
            let found = |systemd| choose_root(Path::new(configured), systemd, |path| owned.contains(&path));
            assert_eq!((found(true), found(false)), (with_systemd.into(), configured.into()), "{configured}");
        }
    }

    #[test]
    fn scopes_are_recognized_by_name_and_parent() {
        let unit = |path| Unit::from_path(Path::new(path)).map(|found| (found.slice, found.name));
        assert_eq!(unit("corten.scope"), Some(("-.slice", "corten.scope")));
        assert_eq!(unit("a.slice/a-b.slice/corten.scope"), Some(("a-b.slice", "corten.scope")));
        for other in ["corten", "corten.scope/pods", "own.service/corten.scope", "a.slice", ""] {
            assert_eq!(unit(other), None, "{other:?}");
        }
    }

    #[test]
    fn systemd_commands_have_the_expected_arguments() {
        let unit = Unit { slice: "-.slice", name: "corten.scope" };
        assert_eq!(
            unit.start_args().join(" "),
            "--scope --quiet --collect --unit=corten.scope --slice=-.slice --description=Containers of corten \
             --property=Delegate=yes --property=TasksMax=infinity --property=DefaultDependencies=no \
             -- sh -c sleep infinity >/dev/null 2>&1 &"
        );
        let setting = |file, value: &str| (file, value.to_owned());
        let settings = vec![setting("cpu.weight", "174"), setting("memory.min", "0"), setting("memory.low", "23")];
        let command = unit.set_property_args(&settings).map(|words| words.join(" "));
        let expected = "set-property --runtime corten.scope CPUWeight=174 MemoryMin=0 MemoryLow=23";
        assert_eq!(command.as_deref(), Some(expected));
        assert_eq!(unit.set_property_args(&Settings::new()), None);
    }
}
