//! The normal form of an accepted path is stable, has no dot segments, and means the same to a lenient backend.
#![no_main]

use corten_routes::path::{loose, strict, validate};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|path: &str| {
    let normal = strict(path);
    let lenient = loose(path);
    if validate(path).is_ok() {
        assert_eq!(strict(&normal), normal);
        assert_eq!(loose(&normal), lenient);
        assert!(!normal.split('/').any(|segment| matches!(segment, "." | "..")), "{normal}");
    }
});
