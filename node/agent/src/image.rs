//! Merges image configuration with container overrides. Pure.

use std::path::PathBuf;

use crate::ports::{Image, PortError};
use crate::signals;

/// `PATH` if neither the image nor the pod sets it.
const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
const SIGTERM: i32 = 15;

impl Image {
    /// Returns the command line. `command` overrides the image's entrypoint and cmd; `args` overrides only its cmd.
    ///
    /// # Errors
    /// If neither the container nor the image specifies a command.
    pub fn command(&self, command: Vec<String>, args: Vec<String>) -> Result<Vec<String>, PortError> {
        let all = match (command.is_empty(), args.is_empty()) {
            (false, _) => [command, args].concat(),
            (true, false) => [self.entrypoint.clone(), args].concat(),
            (true, true) => [self.entrypoint.clone(), self.cmd.clone()].concat(),
        };
        if all.is_empty() {
            return Err(PortError { reason: "CreateContainerError", message: "no command specified".to_owned() });
        }
        Ok(all)
    }

    /// Returns the environment as `NAME=value`: the defaults, then the image's variables, then `overrides`. The last
    /// value of a name wins.
    #[must_use]
    pub fn environment(&self, overrides: &[(String, String)], hostname: &str, tty: bool) -> Vec<String> {
        let mut list: Vec<(&str, &str)> = vec![("PATH", DEFAULT_PATH), ("HOSTNAME", hostname)];
        if tty {
            list.push(("TERM", "xterm"));
        }
        let image = self.env.iter().map(|variable| variable.split_once('=').unwrap_or((variable, "")));
        let overrides = overrides.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        for (name, value) in image.chain(overrides) {
            match list.iter_mut().find(|(existing, _)| *existing == name) {
                Some((_, existing)) => *existing = value,
                None => list.push((name, value)),
            }
        }
        list.into_iter().map(|(name, value)| format!("{name}={value}")).collect()
    }

    /// Returns the working directory: `requested`, or the image's if that is empty.
    #[must_use]
    pub fn resolve_working_dir(&self, requested: &str) -> PathBuf {
        PathBuf::from("/").join(if requested.is_empty() { self.working_dir.as_str() } else { requested })
    }

    /// Returns the number of the stop signal.
    #[must_use]
    pub fn signal(&self) -> i32 {
        signals::number(&self.stop_signal).unwrap_or(SIGTERM)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_value_of_a_variable_wins() {
        let overrides = [("A".to_owned(), "pod".to_owned()), ("B".to_owned(), "1=2".to_owned())];
        let env = ["A=image", "PATH=/bin", "ODD"].map(str::to_owned).to_vec();
        let all = Image { env, ..Image::default() }.environment(&overrides, "web", true);
        assert_eq!(all, ["PATH=/bin", "HOSTNAME=web", "TERM=xterm", "A=pod", "ODD=", "B=1=2"]);
    }

    #[test]
    fn working_directory_is_resolved() {
        let dir = |image: &str, requested: &str| {
            Image { working_dir: image.to_owned(), ..Image::default() }
                .resolve_working_dir(requested)
                .display()
                .to_string()
        };
        assert_eq!([dir("", ""), dir("/srv", ""), dir("/srv", "own")], ["/", "/srv", "/own"]);
    }
}
