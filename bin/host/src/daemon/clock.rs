//! Detects that the wall clock was set back.
//!
//! The certificates, service account tokens and deadlines of the process then lie in the future. A restart replaces all
//! of them.

use std::time::Duration;

use corten_base::Clock;

const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The effects of a smaller step pass soon enough.
const MIN_STEP: Duration = Duration::from_secs(120);

/// Waits until the clock is set back.
pub(super) async fn set_back(clock: Clock) {
    loop {
        let before = clock.now();
        tokio::time::sleep(CHECK_INTERVAL).await;
        if clock.now() + MIN_STEP < before {
            tracing::warn!(from = %before, "the clock was set back; restarting to renew certificates and tokens");
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_large_step_back_is_reported() {
        let clock = Clock::virtual_from(corten_base::Timestamp::UNIX_EPOCH);
        let mut detected = std::pin::pin!(set_back(clock.clone()));
        for (seconds, expected) in [(0, false), (86_400, false), (-60, false), (-3600, true)] {
            clock.jump(seconds);
            assert_eq!(tokio::time::timeout(2 * CHECK_INTERVAL, &mut detected).await.is_ok(), expected, "{seconds}");
        }
    }
}
