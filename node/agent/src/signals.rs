//! Parsing of signal names, as used in image configs.

use corten_api::api::core::v1::Container;

/// Names of signals 1 to 31.
const NAMES: [&str; 31] = [
    "HUP", "INT", "QUIT", "ILL", "TRAP", "ABRT", "BUS", "FPE", "KILL", "USR1", "SEGV", "USR2", "PIPE", "ALRM", "TERM",
    "STKFLT", "CHLD", "CONT", "STOP", "TSTP", "TTIN", "TTOU", "URG", "XCPU", "XFSZ", "VTALRM", "PROF", "WINCH", "IO",
    "PWR", "SYS",
];
/// Real-time signals as programs number them; the C library reserves the first two.
const FIRST_REAL_TIME: i32 = 34;
const LAST_SIGNAL: i32 = 64;

/// A container's `lifecycle.stopSignal`, which overrides its image's.
pub(crate) fn of_container(container: &Container) -> Option<i32> {
    number(container.lifecycle.as_ref()?.stop_signal.as_deref()?)
}

/// The number of `SIGQUIT`, `QUIT` or `3`; `None` for an empty or unknown name.
pub(crate) fn number(name: &str) -> Option<i32> {
    let valid = |number: i32| Some(number).filter(|number| (1..=LAST_SIGNAL).contains(number));
    if let Ok(number) = name.parse::<i32>() {
        return valid(number);
    }
    let name = name.to_uppercase();
    let name = name.strip_prefix("SIG").unwrap_or(&name);
    let real_time = |prefix: &str, base: i32| {
        let offset = name.strip_prefix(prefix)?;
        let offset = if offset.is_empty() { Some(0) } else { offset.parse::<i32>().ok() };
        valid(base + offset?)
    };
    let aliases = [("IOT", 6), ("CLD", 17), ("POLL", 29)];
    let plain = NAMES.iter().zip(1..).chain(aliases.iter().map(|(name, number)| (name, *number)));
    plain
        .into_iter()
        .find_map(|(candidate, number)| (*candidate == name).then_some(number))
        .or_else(|| real_time("RTMIN", FIRST_REAL_TIME))
        .or_else(|| real_time("RTMAX", LAST_SIGNAL))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_numbers() {
        let numbers = ["SIGQUIT", "quit", "3", "", "SIGNONE", "0", "SIGRTMIN+3", "SIGRTMAX-1", "SIGPWR"].map(number);
        assert_eq!(numbers, [Some(3), Some(3), Some(3), None, None, None, Some(37), Some(63), Some(30)]);
    }
}
