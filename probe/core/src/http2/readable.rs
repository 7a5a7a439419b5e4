//! Converts HTTP/2 frames into text in the style of HTTP/1, for display.

use watchfire_wire::Reason;

use super::connection::{PREFACE, TABLE_BYTES};
use super::frame::{self, FrameHeader, HEAD_BYTES};
use super::hpack::Decoder;
use crate::limits::HTTP2_FRAME_BYTES;

/// Converts the first `bytes` of one direction of a connection into text. It shows headers, data,
/// GOAWAY and RST_STREAM, and skips other frames. Input that is not HTTP/2 is returned unchanged.
pub(crate) fn to_readable(bytes: &[u8]) -> Vec<u8> {
    // Skip any bytes before the preface, such as a PROXY header.
    let preface = bytes
        .windows(PREFACE.len())
        .position(|part| part == PREFACE);
    let mut rest = preface.map_or(bytes, |at| &bytes[at + PREFACE.len()..]);
    let first = FrameHeader::parse(rest);
    if first.is_none_or(|head| head.kind > frame::CONTINUATION || head.length > HTTP2_FRAME_BYTES) {
        return bytes.to_vec();
    }
    let mut text = Vec::new();
    let mut decoder = Decoder::new(TABLE_BYTES);
    let mut block = Vec::new();
    let mut in_body = false;
    while let Some(head) = FrameHeader::parse(rest) {
        let after = &rest[HEAD_BYTES..];
        let (payload, next) = after.split_at_checked(head.length).unwrap_or((after, &[]));
        rest = next;
        match head.kind {
            frame::HEADERS | frame::CONTINUATION => {
                let mut piece = payload;
                if head.kind == frame::HEADERS {
                    piece = head.strip_padding(payload).unwrap_or_default();
                    if head.has_flag(frame::WITH_PRIORITY) {
                        piece = piece.get(5..).unwrap_or_default();
                    }
                }
                block.extend_from_slice(piece);
                // If the input ends within the block, show the fields that are complete.
                if head.has_flag(frame::END_HEADERS) || rest.is_empty() {
                    write_fields(&mut decoder, &block, &mut text);
                    block.clear();
                }
            }
            frame::DATA => {
                if !core::mem::replace(&mut in_body, true) {
                    text.extend(b"\r\n");
                }
                text.extend_from_slice(head.strip_padding(payload).unwrap_or_default());
            }
            frame::GOAWAY => write_error_frame("GOAWAY", payload.get(4..8), in_body, &mut text),
            frame::RST_STREAM => {
                write_error_frame("RST_STREAM", payload.get(..4), in_body, &mut text)
            }
            _ => {}
        }
    }
    text
}

/// Appends a header `block` to `text` in HTTP/1 syntax. Bytes that cannot be decoded are omitted,
/// because they might contain a secret.
fn write_fields(decoder: &mut Decoder, block: &[u8], text: &mut Vec<u8>) {
    let (mut first, mut host) = ([&b""[..]; 3].map(<[u8]>::to_vec), Vec::new());
    let mut begun = false;
    let mut begin = |first: &[Vec<u8>; 3], host: &[u8], text: &mut Vec<u8>| {
        if core::mem::replace(&mut begun, true) {
            return;
        }
        let [method, path, status] = first;
        if !status.is_empty() {
            write_line(&[b"HTTP/2 ", status], text);
        } else if !method.is_empty() {
            write_line(&[method, b" ", path, b" HTTP/2"], text);
            write_line(&[b"host: ", host], text);
        }
    };
    let _ = decoder.decode(block, |name, value| {
        match name {
            b":method" => first[0] = value.to_vec(),
            b":path" => first[1] = value.to_vec(),
            b":status" => first[2] = value.to_vec(),
            b":authority" => host = value.to_vec(),
            [b':', ..] => {}
            _ => {
                begin(&first, &host, text);
                write_line(&[name, b": ", value], text);
            }
        }
        // Stop here, because longer text is never displayed.
        if text.len() > HTTP2_FRAME_BYTES {
            return Err(Reason::HeadersTooLarge);
        }
        Ok(())
    });
    begin(&first, &host, text);
}

/// Appends `parts` to `text` as one line, replacing CR and LF with spaces.
fn write_line(parts: &[&[u8]], text: &mut Vec<u8>) {
    let bytes = parts.iter().flat_map(|part| part.iter());
    text.extend(bytes.map(|byte| match byte {
        b'\r' | b'\n' => &b' ',
        other => other,
    }));
    text.extend_from_slice(b"\r\n");
}

fn write_error_frame(message: &str, error: Option<&[u8]>, in_body: bool, text: &mut Vec<u8>) {
    if in_body {
        text.extend_from_slice(b"\r\n");
    }
    let error = error.and_then(|error| error.first_chunk::<4>());
    let error = error.map_or(0, |error| u32::from_be_bytes(*error));
    text.extend_from_slice(format!("{message} with error {error}\r\n").as_bytes());
}

#[cfg(test)]
mod tests {
    use super::super::Http2Request;
    use super::*;

    #[test]
    fn a_request_and_a_response_read_like_those_of_http_1() {
        let request = Http2Request {
            method: "GET",
            tls: true,
            path: "/health",
            authority: "shop.test",
            user_agent: "test",
            plain: &[],
            own: &[("X-Key".to_owned(), "s3cret".to_owned())],
            body: b"ask",
        };
        let built = request.build();
        let sent = to_readable(&built);
        // A preceding PROXY header does not change the output.
        let proxied = [&b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0"[..], &built].concat();
        assert_eq!(to_readable(&proxied), sent);
        assert_eq!(
            String::from_utf8_lossy(&sent),
            "GET /health HTTP/2\r\nhost: shop.test\r\nuser-agent: test\r\ncontent-length: 3\r\n\
             x-key: s3cret\r\n\r\nask"
        );
        let mut received = b"\0\0\0\x04\0\0\0\0\0".to_vec();
        let block = b"\x88\x0f\x28\x03a=b";
        frame::write_frame(frame::HEADERS, frame::END_HEADERS, 1, block, &mut received);
        frame::write_frame(frame::DATA, frame::END_STREAM, 1, b"ok", &mut received);
        frame::write_frame(frame::GOAWAY, 0, 0, b"\0\0\0\x01\0\0\0\x02", &mut received);
        let text = to_readable(&received);
        let text = String::from_utf8_lossy(&text);
        assert_eq!(
            text,
            "HTTP/2 200\r\nset-cookie: a=b\r\n\r\nok\r\nGOAWAY with error 2\r\n"
        );
        // Truncated input must not cause a panic.
        for end in 0..received.len() {
            to_readable(&received[..end]);
        }
        assert_eq!(
            to_readable(b"HTTP/1.1 400 Bad Request\r\n"),
            b"HTTP/1.1 400 Bad Request\r\n"
        );
        assert_eq!(to_readable(b""), b"");
    }
}
