//! AppArmor profiles. The kernel applies a profile at the next exec.

use std::io::{self, Write};
use std::path::Path;

/// Attribute files that select the profile. The second is for kernels before 5.8 and is shared with other security
/// modules.
const PLACES: [&str; 2] = ["apparmor/exec", "exec"];

/// Sets the profile for this process's next exec. Must be called while the host's /proc is still mounted, because a
/// container can mount anything over it.
pub(crate) fn confine(profile: Option<&str>) -> Result<(), String> {
    profile.map_or(Ok(()), |profile| confine_by(Path::new("/proc/self/attr"), profile))
}

fn confine_by(attributes: &Path, profile: &str) -> Result<(), String> {
    let places = PLACES.map(|place| attributes.join(place));
    let without = "this machine has no AppArmor";
    let place = places.iter().find(|place| place.exists()).ok_or(without)?;
    let told = std::fs::OpenOptions::new().write(true).open(place).and_then(|mut file| {
        // The kernel requires a single write.
        file.write_all(format!("exec {profile}").as_bytes())
    });
    told.map_err(|error| match error.kind() {
        // The file also exists with other security modules, and when AppArmor is disabled.
        io::ErrorKind::InvalidInput => without.to_owned(),
        io::ErrorKind::NotFound => format!("the AppArmor profile {profile:?} is not loaded on this machine"),
        _ => format!("cannot apply the AppArmor profile {profile:?}: {error}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernel_is_told_in_its_words() {
        let folder = std::env::temp_dir().join(format!("corten-app-armor-{}", std::process::id()));
        let read = |place: &str| std::fs::read_to_string(folder.join(place)).expect("written");
        std::fs::create_dir_all(folder.join("apparmor")).expect("made");
        let without = confine_by(&folder, "strict");
        std::fs::write(folder.join("exec"), "").expect("written");
        let old = confine_by(&folder, "strict").map(|()| read("exec"));
        std::fs::write(folder.join("apparmor/exec"), "").expect("written");
        let new = confine_by(&folder, "own//child").map(|()| read("apparmor/exec"));
        std::fs::remove_dir_all(&folder).expect("removed");
        assert!(without.is_err_and(|why| why.contains("no AppArmor")));
        assert_eq!((old, new), (Ok("exec strict".to_owned()), Ok("exec own//child".to_owned())));
        assert_eq!(confine(None), Ok(()));
    }
}
