//! Checks that arbitrary bytes never authenticate under a key, and that opening and decoding them
//! never panics.
#![no_main]

use libfuzzer_sys::fuzz_target;
use watchfire_wire::frame::{self, FrameBuf, Seal};
use watchfire_wire::keys::{Key, KeyId};
use watchfire_wire::message::{Message, Packet};

const KEY: KeyId = KeyId::new(1).expect("not 0");

fuzz_target!(|bytes: &[u8]| {
    let key = Key::from_bytes(&[7; 32]);
    let mut sealed = FrameBuf::from_slice(bytes);
    assert!(frame::decrypt(sealed.as_mut_slice(), Seal::Keyed(KEY, &key)).is_err());
    let mut checked = FrameBuf::from_slice(bytes);
    if let Ok(body) = frame::decrypt(checked.as_mut_slice(), Seal::Checksum) {
        let _ = Packet::decode(body);
    }
});
