//! CPU sets in the kernel's list format: `0-3,7`.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// A set of CPU IDs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct CpuSet(pub BTreeSet<u32>);

/// More CPUs than any kernel supports. A larger range is a mistake and would exhaust memory.
const MAX_CPUS: u32 = 1 << 16;

impl FromStr for CpuSet {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = |part: &str| format!("{part:?} is not a CPU number or range; expected a list such as 0-3,7");
        let number = |digits: &str, part: &str| {
            digits.trim().parse::<u32>().ok().filter(|number| *number < MAX_CPUS).ok_or_else(|| invalid(part))
        };
        let mut all = BTreeSet::new();
        for part in text.trim().split(',').filter(|_| !text.trim().is_empty()) {
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            let (first, last) = (number(first, part)?, number(last, part)?);
            if first > last {
                return Err(invalid(part));
            }
            all.extend(first..=last);
        }
        Ok(Self(all))
    }
}

impl TryFrom<String> for CpuSet {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<CpuSet> for String {
    fn from(set: CpuSet) -> Self {
        set.to_string()
    }
}

impl fmt::Display for CpuSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut rest = self.0.iter().copied().peekable();
        let mut separator = "";
        while let Some(first) = rest.next() {
            let mut last = first;
            while let Some(next) = rest.next_if(|next| *next == last + 1) {
                last = next;
            }
            write!(f, "{separator}{first}")?;
            if last > first {
                write!(f, "-{last}")?;
            }
            separator = ",";
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_and_formats_the_kernel_list_format() {
        for (text, written) in [("0", "0"), ("0-3,7", "0-3,7"), ("2,1,0", "0-2"), ("", ""), (" 5 - 6 \n", "5-6")] {
            assert_eq!(text.parse::<CpuSet>().map(|set| set.to_string()).as_deref(), Ok(written), "{text:?}");
        }
        for wrong in ["a", "3-1", "1-", "-1", "1,,2", "0-4000000000"] {
            assert!(wrong.parse::<CpuSet>().is_err(), "{wrong:?}");
        }
    }
}
