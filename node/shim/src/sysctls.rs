//! Namespaced sysctls.

use std::path::Path;

use crate::user_namespace::UserNamespace;

/// Sets sysctls in this process's namespaces, as root of the user namespace if there is one.
pub(crate) fn set(sysctls: &[(String, String)], users: Option<&UserNamespace>) -> Result<(), String> {
    let set = || {
        sysctls.iter().try_for_each(|(name, value)| {
            let path = Path::new("/proc/sys").join(name);
            std::fs::write(&path, value).map_err(|error| format!("cannot set {} to {value:?}: {error}", path.display()))
        })
    };
    match users {
        Some(users) if !sysctls.is_empty() => users.run(set),
        _ => set(),
    }
}
