//! The path of every entry of a layer stays inside the layer.
#![no_main]

use std::path::Component;

use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| {
    let mut blob = input.to_vec();
    // Otherwise nearly every mutation of a header would stop at its checksum.
    for header in blob.chunks_exact_mut(512).filter(|block| block[257..].starts_with(b"ustar")) {
        header[148..156].fill(b' ');
        let sum: u32 = header.iter().copied().map(u32::from).sum();
        header[148..155].copy_from_slice(format!("{sum:06o}\0").as_bytes());
    }
    for path in corten_image::list_layer(blob.as_slice()).unwrap_or_default() {
        assert!(path.components().all(|component| matches!(component, Component::Normal(_))), "{path:?}");
    }
});
