//! Limits on the memory that an image from a registry may cost. Anyone who can create a pod chooses its content.
//!
//! Documents are checked when they arrive, never when they are read from the store: a sweep removes unreadable images.

use std::sync::{Condvar, LazyLock, Mutex, PoisonError};

use corten_distribution::{Error, MAX_PULLED_DOCUMENT_BYTES, Result};

use crate::manifest::{Config, RunConfig};

/// JSON values in a manifest or index. Once parsed, each takes about 100 bytes, however short it is.
pub const MAX_MANIFEST_VALUES: usize = 65_536;
/// Enough to expose all TCP and UDP ports.
const MAX_CONFIG_VALUES: usize = 150_000;
/// The environment, command and volumes, which are in memory for all images of a list.
const MAX_RUN_CONFIG_BYTES: usize = 256 << 10;
const STRING_OVERHEAD_BYTES: usize = 48;
/// The zstd window of a layer that is still downloading: 32 MiB. Others are unpacked afterwards.
pub(crate) const STREAMING_WINDOW_LOG: u32 = 25;

static MEMORY: LazyLock<usize> = LazyLock::new(corten_base::memory_limit);
/// For layers that are on disk.
pub(crate) static UNPACKERS: Slots = Slots::new();
/// For layers that are still downloading. Nothing waits for these, because a slow registry can hold one for any time.
pub(crate) static STREAMING_UNPACKERS: Slots = Slots::new();

/// Counts the array items and object fields of a JSON document without parsing it.
#[must_use]
pub fn count_values(json: &[u8]) -> usize {
    let mut bytes = json.iter().filter(|byte| !byte.is_ascii_whitespace()).peekable();
    let mut is_in_string = false;
    let mut count = 0;
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => is_in_string = !is_in_string,
            b'\\' => _ = bytes.next(),
            b',' | b'[' | b'{' if !is_in_string && !matches!(bytes.peek(), Some(b']' | b'}')) => count += 1,
            _ => {}
        }
    }
    count
}

pub(crate) fn check_size(what: &str, bytes: u64) -> Result<()> {
    check(what, bytes, MAX_PULLED_DOCUMENT_BYTES, "bytes")
}

pub(crate) fn check_manifest(what: &str, content: &[u8]) -> Result<()> {
    check(what, count_values(content), MAX_MANIFEST_VALUES, "JSON values")
}

pub(crate) fn check_config(what: &str, content: &[u8]) -> Result<()> {
    check_size(what, content.len() as u64)?;
    check(what, count_values(content), MAX_CONFIG_VALUES, "JSON values")?;
    let RunConfig { entrypoint, cmd, env, working_dir, user, stop_signal, volumes } =
        &Config::parse(what, content)?.config;
    let lists = [entrypoint, cmd, env].into_iter().flatten().flatten();
    let paths = volumes.iter().flat_map(|volumes| volumes.keys());
    let texts = lists.chain(paths).chain([working_dir, user, stop_signal].into_iter().flatten());
    let bytes = texts.map(|text| STRING_OVERHEAD_BYTES + text.len()).sum();
    check(what, bytes, MAX_RUN_CONFIG_BYTES, "bytes of environment, command and volumes")
}

fn check<T: PartialOrd + std::fmt::Display>(what: &str, found: T, max: T, unit: &str) -> Result<()> {
    if found <= max { Ok(()) } else { Err(Error::invalid(what, format!("it has {found} {unit}; the limit is {max}"))) }
}

/// Returns the binary logarithm of the largest zstd window that this process decodes.
pub(crate) fn max_window_log() -> u32 {
    window_log(*MEMORY)
}

fn window_log(memory: usize) -> u32 {
    (memory / 8).clamp(8 << 20, 512 << 20).ilog2()
}

fn slot_count(memory: usize) -> usize {
    (memory >> 31).clamp(2, 16)
}

/// A blocking semaphore whose size depends on the process's memory.
pub(crate) struct Slots {
    used: Mutex<usize>,
    released: Condvar,
}

/// Released on drop.
pub(crate) struct Slot(&'static Slots);

impl Slots {
    const fn new() -> Self {
        Self { used: Mutex::new(0), released: Condvar::new() }
    }

    pub(crate) fn acquire(&'static self) -> Slot {
        let used = self.used.lock().unwrap_or_else(PoisonError::into_inner);
        let used = self.released.wait_while(used, |used| *used >= slot_count(*MEMORY));
        *used.unwrap_or_else(PoisonError::into_inner) += 1;
        Slot(self)
    }

    pub(crate) fn try_acquire(&'static self) -> Option<Slot> {
        let mut used = self.used.lock().unwrap_or_else(PoisonError::into_inner);
        (*used < slot_count(*MEMORY)).then(|| {
            *used += 1;
            Slot(self)
        })
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        *self.0.used.lock().unwrap_or_else(PoisonError::into_inner) -= 1;
        self.0.released.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_counted_outside_strings() {
        for (json, count) in [("{ }", 0), ("[[[1]]]", 3), (r#"{"a,\"[":{},"b\\":[1,2]}"#, 4)] {
            assert_eq!(count_values(json.as_bytes()), count, "{json}");
        }
    }

    #[test]
    fn zstd_windows_take_at_most_a_quarter_of_the_memory() {
        for memory in (1..300).map(|count| count << 28) {
            assert!(slot_count(memory) << window_log(memory) <= memory / 4, "{memory}");
        }
    }
}
