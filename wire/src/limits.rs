//! Limits of the gossip protocol.

/// Default maximum size of a gossip datagram that an agent sends, in bytes. A larger message is
/// split or sent over TCP.
pub const DATAGRAM_BYTES: usize = 1_400;

/// Maximum size of a gossip datagram that an agent receives, in bytes. The kernel truncates a
/// larger datagram, which then fails authentication.
pub const DATAGRAM_READ_BYTES: usize = 9_000;

/// Required alignment of a buffer in which a frame is decoded, in bytes. A frame in a misaligned
/// buffer is rejected.
pub const BUFFER_ALIGN: usize = 16;

/// Maximum number of members in a POP. Further join requests are rejected, counted and logged.
pub const MEMBERS: usize = 1_024;

/// Maximum length of a member's name, in bytes. A configuration with a longer name is rejected.
pub const NODE_NAME_BYTES: usize = 64;

/// Maximum number of gossip keys in the key ring. A key file with more keys is rejected, and so is
/// a request to add another key.
pub const KEYS: usize = 8;

/// Maximum size of the gossip key file, in bytes. A larger file is rejected.
pub const KEY_FILE_BYTES: usize = 4_096;

/// Maximum nesting depth of a gossip message. Valid messages need three levels, and a message that
/// exceeds the limit is rejected.
pub const MESSAGE_DEPTH: usize = 8;

/// Maximum number of membership updates that an agent reads from one packet. It ignores the rest,
/// which gossip delivers again later.
pub const RUMORS_PER_PACKET: usize = 128;

/// Maximum length of an origin name in an override, in bytes. A message with a longer name is
/// dropped.
pub const ORIGIN_NAME_BYTES: usize = 255;

/// Maximum length of an override's author (the user and the member name), in bytes. A longer value
/// is truncated.
pub const AUTHOR_BYTES: usize = 100;

/// Maximum length of the reason that an operator gives for an override, in bytes. An override with
/// a longer reason is rejected.
pub const REASON_BYTES: usize = 200;

const _: () = assert!(DATAGRAM_BYTES <= DATAGRAM_READ_BYTES);
