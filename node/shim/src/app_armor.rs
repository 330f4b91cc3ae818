//! AppArmor profiles. The kernel applies a profile at the next exec.

use std::io::{self, Write};
use std::path::Path;

/// Attribute files that select the profile. The second is for kernels before 5.8 and is shared with other security
/// modules.
const ATTR_FILES: [&str; 2] = ["apparmor/exec", "exec"];

/// Sets the profile for this process's next exec. Must be called while the host's /proc is still mounted, because a
/// container can mount anything over it.
pub(crate) fn apply_on_exec(profile: Option<&str>) -> Result<(), String> {
    profile.map_or(Ok(()), |profile| write_exec_attr(Path::new("/proc/self/attr"), profile))
}

fn write_exec_attr(attributes: &Path, profile: &str) -> Result<(), String> {
    let paths = ATTR_FILES.map(|name| attributes.join(name));
    let unavailable = "this machine has no AppArmor";
    let path = paths.iter().find(|path| path.exists()).ok_or(unavailable)?;
    let written = std::fs::OpenOptions::new().write(true).open(path).and_then(|mut file| {
        // The kernel requires a single write.
        file.write_all(format!("exec {profile}").as_bytes())
    });
    written.map_err(|error| match error.kind() {
        // The file also exists with other security modules, and when AppArmor is disabled.
        io::ErrorKind::InvalidInput => unavailable.to_owned(),
        io::ErrorKind::NotFound => format!("the AppArmor profile {profile:?} is not loaded on this machine"),
        _ => format!("cannot apply the AppArmor profile {profile:?}: {error}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn profile_is_written_to_the_exec_attribute() {
        let dir = std::env::temp_dir().join(format!("corten-app-armor-{}", std::process::id()));
        let read = |name: &str| std::fs::read_to_string(dir.join(name)).expect("written");
        std::fs::create_dir_all(dir.join("apparmor")).expect("created");
        let without = write_exec_attr(&dir, "strict");
        std::fs::write(dir.join("exec"), "").expect("written");
        let old = write_exec_attr(&dir, "strict").map(|()| read("exec"));
        std::fs::write(dir.join("apparmor/exec"), "").expect("written");
        let new = write_exec_attr(&dir, "own//child").map(|()| read("apparmor/exec"));
        std::fs::remove_dir_all(&dir).expect("removed");
        assert!(without.is_err_and(|why| why.contains("no AppArmor")));
        assert_eq!((old, new), (Ok("exec strict".to_owned()), Ok("exec own//child".to_owned())));
        assert_eq!(apply_on_exec(None), Ok(()));
    }
}
