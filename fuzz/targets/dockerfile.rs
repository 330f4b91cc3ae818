//! A Dockerfile is planned or refused in bounded time and memory, and so is the same text as an ignore file.
#![no_main]

use std::path::Path;

use corten_build::{check_dockerfile, parse_ignore_file};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| {
    if let Some(location) = check_dockerfile(input).err().and_then(|error| error.location) {
        assert!((1..=location.end_line).contains(&location.line), "{location:?}");
    }
    if let Ok(patterns) = parse_ignore_file(input) {
        assert!(!patterns.matches(Path::new("")), "the context itself is never ignored");
        let _ = patterns.matches(Path::new("src/é/main.rs"));
    }
});
