//! The default AppArmor profile: containerd's rules, applied under the same conditions.

use std::fs;
use std::io;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use corten_spec::AppArmor;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use tokio::sync::Mutex;

use crate::types::{Error, Result};

const NAME: &str = "corten-default";
const PARSER: &str = "/sbin/apparmor_parser";
const PARSER_TIMEOUT: Duration = Duration::from_secs(60);

/// The name of the profile to run a container under. Loads the default profile if it is needed and missing.
pub(crate) async fn resolve(requested: AppArmor, privileged: bool) -> Result<Option<String>> {
    static LOADING: Mutex<()> = Mutex::const_new(());
    match requested {
        AppArmor::Profile(name) => return Ok(Some(name)),
        AppArmor::Default if !privileged => {}
        AppArmor::Default | AppArmor::Unconfined => return Ok(None),
    }
    let _guard = LOADING.lock().await;
    // Checked at every start, because an administrator can unload profiles.
    let Some(loaded) = loaded_profiles() else { return Ok(None) };
    if !loaded.lines().any(|line| without_mode(line) == NAME) {
        load().await.map_err(Error::io("CreateContainerError", format!("cannot load the AppArmor profile {NAME}")))?;
    }
    Ok(Some(NAME.to_owned()))
}

/// `None` where no profile can be loaded: without AppArmor or its parser, and inside another container.
fn loaded_profiles() -> Option<String> {
    let is_nested = std::env::var_os("container").is_some_and(|name| !name.is_empty());
    let is_usable = !is_nested && Path::new(PARSER).exists();
    is_usable.then(|| fs::read_to_string("/sys/kernel/security/apparmor/profiles").ok())?
}

async fn load() -> io::Result<()> {
    let mut command = Command::new(PARSER);
    command.args(["--replace", "--skip-cache"]).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut parser = command.kill_on_drop(true).spawn()?;
    if let Some(mut stdin) = parser.stdin.take() {
        // A parser that does not read reports why.
        let _ = stdin.write_all(default_app_armor_profile().as_bytes()).await;
    }
    let output = tokio::time::timeout(PARSER_TIMEOUT, parser.wait_with_output()).await??;
    if output.status.success() {
        return Ok(());
    }
    Err(io::Error::other(format!("{PARSER}: {}", String::from_utf8_lossy(&output.stderr).trim())))
}

/// The source text of the default profile for this host.
#[must_use]
pub fn default_app_armor_profile() -> String {
    // Pins the meaning of the rules, so that a newer kernel does not deny what they never mention.
    let abi = if Path::new("/etc/apparmor.d/abi/3.0").exists() { "abi <abi/3.0>," } else { "" };
    let label = fs::read_to_string("/proc/self/attr/apparmor/current").unwrap_or_else(|_| "unconfined".to_owned());
    let rules = include_str!("app_armor.profile").replace("$NAME", NAME).replace("$CORTEN", without_mode(&label));
    format!("{abi}\n{rules}")
}

/// Strips the ` (enforce)` that the kernel appends to a profile's name.
fn without_mode(label: &str) -> &str {
    label.rsplit_once(" (").map_or(label.trim_end(), |(name, _)| name)
}
