//! Decoded YAML is always representable as JSON.
#![no_main]

use corten_api::codec;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| {
    let Ok((value, _)) = codec::yaml(input) else { return };
    let (again, errors) = codec::json(value.to_string().as_bytes()).expect("a value is JSON");
    assert_eq!((again, errors.is_empty()), (value, true));
});
