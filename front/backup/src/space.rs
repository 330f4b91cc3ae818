//! Sizes the image that receives a volume's files.

use corten_api::local_volume;
use corten_cli::{format_size, printable};
use serde_json::Value;

use crate::json;

/// Returns the capacity that an image needs for files that take `disk_bytes`, unless its own is enough.
pub(crate) fn needed_capacity(volume: &Value, disk_bytes: u64) -> Option<u64> {
    local_volume::larger_capacity(disk_bytes, json::image_bytes(volume)?)
}

/// Raises the capacity of a volume to what its files need, or to `at_least`. Returns the new capacity.
pub(crate) fn enlarge(volume: &mut Value, what: &str, disk_bytes: u64, at_least: Option<u64>) -> Option<u64> {
    let before = json::capacity(volume);
    let capacity = needed_capacity(volume, disk_bytes).max(at_least).filter(|capacity| *capacity > before)?;
    json::set_capacity(volume, capacity);
    let [files, before, after] = [disk_bytes, before, capacity].map(format_size);
    say!("The files of {} take {files}, and its volume gets {after} instead of {before}.", printable(what));
    Some(capacity)
}
