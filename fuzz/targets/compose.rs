//! A Compose file is loaded, or refused with a message, in bounded time and memory.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &str| {
    if let Err(error) = corten_compose::check_file(input) {
        assert!(!format!("{error:#}").is_empty());
    }
});
