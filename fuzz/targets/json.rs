//! JSON decoding round-trips, and conforming to the schema is idempotent.
#![no_main]

use corten_api::codec::{self, StrictErrors};
use corten_fuzz::{SCHEMA, kind};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| {
    let Some((first, text)) = input.split_first() else { return };
    let Ok((mut value, _)) = codec::json(text) else { return };
    let again = codec::json(value.to_string().as_bytes()).expect("the encoded value is valid JSON");
    assert_eq!((&again.0, again.1.is_empty()), (&value, true));
    let (_, _, root) = kind(*first);
    if codec::conform(&SCHEMA, root, &mut value, &mut StrictErrors::default()).is_err() {
        return;
    }
    let (mut again, mut errors) = (value.clone(), StrictErrors::default());
    codec::conform(&SCHEMA, root, &mut again, &mut errors).expect("a conformed value conforms again");
    assert_eq!((again, errors), (value, StrictErrors::default()));
});
