//! The syntax of paths. Those of the user's machine may have drives and backslashes; those of containers never do.

use std::path::{MAIN_SEPARATOR, Path};

/// The default separator of the files in `COMPOSE_FILE`.
pub(crate) const LIST_SEPARATOR: &str = if cfg!(windows) { ";" } else { ":" };

/// Whether the source of a mount is a path rather than the name of a volume.
pub(crate) fn is_path(source: &str) -> bool {
    source.starts_with(['.', '~']) || Path::new(source).has_root()
}

/// Splits `[SOURCE:]TARGET[:OPTIONS]`.
pub(crate) fn split_mount(text: &str) -> Vec<&str> {
    split(text, cfg!(windows))
}

fn split(text: &str, has_drives: bool) -> Vec<&str> {
    let mut parts: Vec<&str> = text.split(':').collect();
    // Without another absolute path, `c:/data` mounts the volume `c`.
    if let [drive, path, target, ..] = parts[..]
        && has_drives
        && matches!(drive.trim_start_matches(r"\\?\").as_bytes(), [letter] if letter.is_ascii_alphabetic())
        && path.starts_with(['/', '\\'])
        && target.starts_with('/')
    {
        parts.remove(0);
        parts[0] = &text[..=drive.len() + path.len()];
    }
    parts
}

/// Returns a path with the separators of Linux.
pub(crate) fn with_slashes(path: impl AsRef<Path>) -> String {
    path.as_ref().to_string_lossy().replace(MAIN_SEPARATOR, "/")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drive_belongs_to_the_source_only_on_windows() {
        for (text, expected) in [
            (r"C:\My Site:/srv:ro", r"C:\My Site|/srv|ro"),
            ("c:/site:/srv", "c:/site|/srv"),
            (r"\\?\C:\site:/srv", r"\\?\C:\site|/srv"),
            (r"\\server\share:/srv", r"\\server\share|/srv"),
            ("c:/srv:ro", "c|/srv|ro"),
        ] {
            assert_eq!(split(text, true).join("|"), expected);
            assert_eq!(split(text, false).join("|"), text.replace(':', "|"));
        }
    }
}
