//! Checks that any text parses either as a key ring of valid size or as an error with a message.
#![no_main]

use libfuzzer_sys::fuzz_target;
use watchfire_wire::keys::KeyRing;
use watchfire_wire::limits::KEYS;

fuzz_target!(|text: &str| {
    match KeyRing::parse(text) {
        Ok(ring) => assert!((1..=KEYS).contains(&ring.ids().count())),
        Err(error) => assert!(!error.to_string().is_empty()),
    }
});
