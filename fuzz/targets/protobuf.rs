//! Decoded protobuf objects round-trip through encoding and decoding.
#![no_main]

use corten_fuzz::{PROTOBUF, kind};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| {
    let Some((first, body)) = input.split_first() else { return };
    let (version, kind_name, _) = kind(*first);
    let Ok(decoded) = PROTOBUF.decode(body, Some((version, kind_name))) else { return };
    let text = |name: &str| decoded.value[name].as_str().unwrap_or_default().to_owned();
    let (version, kind) = (text("apiVersion"), text("kind"));
    let json = decoded.value.to_string();
    // Encoding rejects values that the type cannot hold.
    let Ok(written) = PROTOBUF.encode(&version, &kind, json.as_bytes()) else { return };
    let again = PROTOBUF.decode(&written, None).expect("the encoded object decodes");
    assert_eq!(again.value, decoded.value);
});
