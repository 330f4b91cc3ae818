//! Parses signal names and numbers.

/// Signal names without `SIG`, starting at number 1.
const NAMES: [&str; 31] = [
    "HUP", "INT", "QUIT", "ILL", "TRAP", "ABRT", "BUS", "FPE", "KILL", "USR1", "SEGV", "USR2", "PIPE", "ALRM", "TERM",
    "STKFLT", "CHLD", "CONT", "STOP", "TSTP", "TTIN", "TTOU", "URG", "XCPU", "XFSZ", "VTALRM", "PROF", "WINCH", "IO",
    "PWR", "SYS",
];
/// `SIGRTMIN`, as C libraries define it, and `SIGRTMAX`.
const REAL_TIME: (i32, i32) = (34, 64);

/// Parses a signal such as `15`, `TERM`, `SIGTERM` or `RTMIN+3`.
#[must_use]
pub fn signal(text: &str) -> Option<i32> {
    if let Ok(number) = text.parse() {
        return (0..=REAL_TIME.1).contains(&number).then_some(number);
    }
    let name = text.to_uppercase();
    let name = name.strip_prefix("SIG").unwrap_or(&name);
    if let Some(distance) = name.strip_prefix("RTMIN") {
        let distance: i32 = if distance.is_empty() { 0 } else { distance.strip_prefix('+')?.parse().ok()? };
        return REAL_TIME.0.checked_add(distance).filter(|number| (REAL_TIME.0..=REAL_TIME.1).contains(number));
    }
    NAMES.iter().zip(1..).find(|(candidate, _)| **candidate == name).map(|(_, number)| number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signals_have_names_and_numbers() {
        for (text, expected) in [
            ("9", Some(libc::SIGKILL)),
            ("SIGTERM", Some(libc::SIGTERM)),
            ("winch", Some(libc::SIGWINCH)),
            ("SYS", Some(libc::SIGSYS)),
            ("SIGRTMIN+3", Some(37)),
            ("RTMIN", Some(34)),
            ("RTMIN+31", None),
            ("65", None),
            ("-1", None),
            ("SIG", None),
        ] {
            assert_eq!(signal(text), expected, "{text}");
        }
    }
}
