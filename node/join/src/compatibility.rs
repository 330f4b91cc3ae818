//! Limits on the difference between a worker's and the server's versions, epochs and clocks. Pure.

use corten_base::Timestamp;

use crate::{Error, ServerUrl};

pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");
/// Certificates are valid from five minutes before they are issued, and two workers may deviate in opposite directions.
const MAX_CLOCK_SKEW_SECONDS: i64 = 120;

/// A worker must have the server's minor version or the one before.
pub(crate) fn check_version(worker: &str, server: &str) -> Result<(), Error> {
    let minor = |version: &str| {
        let mut numbers = version.split('.').map(str::parse::<u32>);
        Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
    };
    let remedy = match (minor(worker), minor(server)) {
        (Some(worker), Some(server)) if worker > server => "upgrade the server first",
        (Some(worker), Some(server)) if worker.0 == server.0 && server.1 - worker.1 <= 1 => return Ok(()),
        _ => "install the server's version on this machine",
    };
    Err(Error::new("VersionSkew", format!("this machine has corten {worker:?}, and the server has {server:?}"), remedy))
}

pub(crate) fn check_epoch(known: u64, server: u64, url: &ServerUrl) -> Result<(), Error> {
    if server >= known {
        return Ok(());
    }
    let message = format!(
        "{url} was left behind by a restore or a recovery (it has epoch {server}, and this machine has seen {known})"
    );
    let remedy =
        "use a server of the restored or recovered cluster, or `corten join --force` to follow this one anyway";
    Err(Error::new("AbandonedCluster", message, remedy))
}

pub(crate) fn passive_copy(url: &ServerUrl) -> Error {
    let remedy = "if the copy replaces the original, run `corten config unset passive` on it";
    Error::new("PassiveCopy", format!("{url} is a passive copy of this node's cluster"), remedy)
}

pub(crate) fn check_clock(worker: Timestamp, server: Timestamp) -> Result<(), Error> {
    let skew = worker.as_second() - server.as_second();
    if skew.abs() <= MAX_CLOCK_SKEW_SECONDS {
        return Ok(());
    }
    // Rounded, so that the message does not change with every response.
    let (minutes, direction) = ((skew.abs() + 30) / 60, if skew < 0 { "behind" } else { "ahead of" });
    let message = format!("this machine's clock is {minutes} minutes {direction} the server's");
    Err(Error::new("ClockSkew", message, "synchronize both clocks, for example with `timedatectl set-ntp true`"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worker_may_be_one_minor_version_older() {
        for (worker, server, remedy) in [
            ("1.4.9", "1.4.0", ""),
            ("1.3.0", "1.4.0-rc.1", ""),
            ("1.5.0", "1.4.0", "upgrade the server first"),
            ("2.0.0", "1.4.0", "upgrade the server first"),
            ("1.2.0", "1.4.0", "install the server's version on this machine"),
            ("1.9.0", "2.0.0", "install the server's version on this machine"),
            ("1.4.0", "dev", "install the server's version on this machine"),
        ] {
            assert_eq!(check_version(worker, server).err().map(|error| error.remedy).unwrap_or_default(), remedy);
        }
    }

    #[test]
    fn clocks_may_differ_by_two_minutes() {
        let check = |skew: i64| {
            let [worker, server] = [skew, 0].map(|offset| Timestamp::from_second(1_000_000 + offset).unwrap());
            check_clock(worker, server).map_err(|error| error.message)
        };
        assert_eq!([check(120), check(-120)], [Ok(()), Ok(())]);
        assert_eq!(check(-3599).unwrap_err(), "this machine's clock is 60 minutes behind the server's");
        assert_eq!(check(121).unwrap_err(), "this machine's clock is 2 minutes ahead of the server's");
    }
}
