//! The file in which a backup records the containers that it has frozen. It is empty between pauses.

use std::path::Path;
use std::time::Duration;

use crate::Timestamp;

/// Name of the file in the agent's run directory.
pub const FILE: &str = "paused";
/// No pause lasts longer.
pub const MAX_DURATION: Duration = Duration::from_secs(60);
/// Time in which a thawed program catches up.
const RECOVERY: Duration = Duration::from_secs(1);

/// Whether containers of this node were frozen at some time since `start`. A failed probe then says nothing.
#[must_use]
pub fn overlaps(file: &Path, start: Timestamp, now: Timestamp) -> bool {
    let Ok(metadata) = file.metadata() else { return false };
    let changed = metadata.modified().ok().and_then(|time| Timestamp::try_from(time).ok());
    changed.is_some_and(|changed| is_relevant(metadata.len() > 0, changed, start, now))
}

fn is_relevant(is_paused: bool, changed: Timestamp, start: Timestamp, now: Timestamp) -> bool {
    // The clock may have been set back, or the record left behind.
    changed <= now && changed + RECOVERY + if is_paused { MAX_DURATION } else { Duration::ZERO } >= start
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_current_or_recent_pause_excuses_a_probe() {
        let at = |seconds| Timestamp::UNIX_EPOCH + Duration::from_secs(seconds);
        for (is_paused, changed, expected) in [
            (true, 995, true),
            (false, 1001, true),
            (false, 999, true),
            (false, 995, false),
            (true, 900, false),
            (false, 5000, false),
        ] {
            assert_eq!(is_relevant(is_paused, at(changed), at(1000), at(1002)), expected, "{is_paused} {changed}");
        }
    }
}
