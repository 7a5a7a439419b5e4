//! Builds DNS queries, and parses the header, question and answers of a response (RFC 1035).
//! Parsing takes bounded time for any counts, lengths and compression pointers.

use core::fmt::Write as _;
use core::net::{Ipv4Addr, Ipv6Addr};

use crate::limits::{DNS_ANSWER_BYTES, DNS_JUMPS, DNS_RECORDS, LABEL_BYTES};

/// The maximum length of a name in wire format, in bytes.
const NAME_BYTES: usize = 255;

/// The class `IN`, which all queries use.
const INTERNET: u16 = 1;

/// The record types that a check can query.
pub(super) const TYPES: [(&str, u16); 9] = [
    ("A", 1),
    ("AAAA", 28),
    ("CNAME", CNAME),
    ("MX", 15),
    ("NS", 2),
    ("PTR", 12),
    ("SOA", 6),
    ("SRV", 33),
    ("TXT", TXT),
];
const CNAME: u16 = 5;
const TXT: u16 = 16;

/// Response codes that a check can expect.
pub(super) const RCODES: [(&str, u8); 6] = [
    ("NOERROR", 0),
    ("FORMERR", 1),
    ("SERVFAIL", 2),
    ("NXDOMAIN", 3),
    ("NOTIMP", 4),
    ("REFUSED", 5),
];

/// A DNS name in uncompressed wire format, in lower case.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct DnsName(pub(super) Vec<u8>);

impl DnsName {
    /// Parses a dotted name. Returns `None` if `text` is not a valid DNS name.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let mut name = Vec::new();
        let text = text.strip_suffix('.').unwrap_or(text);
        for label in text.split('.').filter(|_| !text.is_empty()) {
            let is_plain = |byte: u8| byte.is_ascii_graphic() && byte != b'\\';
            if !(1..=LABEL_BYTES).contains(&label.len()) || !label.bytes().all(is_plain) {
                return None;
            }
            name.push(label.len() as u8);
            name.extend(label.bytes().map(|byte| byte.to_ascii_lowercase()));
        }
        name.push(0);
        (name.len() <= NAME_BYTES).then_some(Self(name))
    }

    /// Reads the name at offset `at` of `message`, and advances `at` past it. Compression pointers
    /// must point backwards.
    pub(super) fn decode(message: &[u8], at: &mut usize) -> Option<Self> {
        let mut name = Vec::new();
        let (mut offset, mut before, mut jumps) = (*at, *at, 0);
        loop {
            let length = usize::from(*message.get(offset)?);
            match length >> 6 {
                0 => {
                    let label = message.get(offset..=offset + length)?;
                    if name.len() + label.len() > NAME_BYTES {
                        return None;
                    }
                    name.extend(label.iter().map(u8::to_ascii_lowercase));
                    offset += label.len();
                    if length == 0 {
                        break;
                    }
                }
                3 => {
                    let to = (length & 0x3f) << 8 | usize::from(*message.get(offset + 1)?);
                    jumps += 1;
                    if to >= before || jumps > DNS_JUMPS {
                        return None;
                    }
                    if jumps == 1 {
                        *at = offset + 2;
                    }
                    (offset, before) = (to, to);
                }
                _ => return None,
            }
        }
        if jumps == 0 {
            *at = offset;
        }
        Some(Self(name))
    }

    /// Returns the name in dotted form, without the trailing dot.
    pub(super) fn to_dotted(&self) -> String {
        let mut text = String::new();
        let mut rest = &self.0[..];
        while let Some((&length, after)) = rest.split_first()
            && length > 0
        {
            let (label, further) = after.split_at(usize::from(length).min(after.len()));
            if !text.is_empty() {
                text.push('.');
            }
            for &byte in label {
                match byte {
                    b'.' => text.push_str("\\."),
                    byte => text.extend(core::ascii::escape_default(byte).map(char::from)),
                }
            }
            rest = further;
        }
        if text.is_empty() {
            text.push('.');
        }
        text
    }
}

/// Builds a query for `name` and `record_type` with the transaction id `id`.
pub(super) fn build_query(id: u16, name: &DnsName, record_type: u16) -> Vec<u8> {
    let mut message = id.to_be_bytes().to_vec();
    // Set the RD (recursion desired) flag, which resolvers expect, and a question count of 1.
    message.extend_from_slice(&[1, 0, 0, 1, 0, 0, 0, 0, 0, 0]);
    message.extend_from_slice(&name.0);
    message.extend_from_slice(&record_type.to_be_bytes());
    message.extend_from_slice(&INTERNET.to_be_bytes());
    message
}

/// Returns a copy of the query `question` with a new `id` and an EDNS record that advertises
/// [`DNS_ANSWER_BYTES`].
pub(super) fn with_edns(question: &[u8], id: u16) -> Vec<u8> {
    let mut message = question.to_vec();
    message[..2].copy_from_slice(&id.to_be_bytes());
    // Add one OPT record for the root name. Its class is the payload size, and it has version 0, no
    // flags and no options.
    message[11] = 1;
    message.extend_from_slice(&[0, 0, 41]);
    message.extend_from_slice(&DNS_ANSWER_BYTES.to_be_bytes());
    message.extend_from_slice(&[0; 6]);
    message
}

/// A parsed DNS message.
#[derive(Debug)]
pub(super) struct Message {
    pub(super) id: u16,
    pub(super) is_response: bool,
    /// Whether the message is truncated (the TC flag).
    pub(super) is_truncated: bool,
    pub(super) rcode: u8,
    /// The name and record type of the question, if there is one.
    pub(super) question: Option<(DnsName, u16)>,
    /// The records of the answer section, up to the limit.
    pub(super) records: Vec<DnsRecord>,
}

/// A resource record from the answer section.
#[derive(Debug)]
pub(super) struct DnsRecord {
    owner: DnsName,
    record_type: u16,
    /// The record data in presentation format, or `None` if it is unsupported or malformed.
    pub(super) data: Option<String>,
}

impl Message {
    /// Parses a message. Returns `None` if it is malformed or its opcode is not QUERY.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (header, _) = bytes.split_first_chunk::<12>()?;
        let word = |at: usize| u16::from_be_bytes([header[at], header[at + 1]]);
        let (flags, questions, answers) = (word(2), word(4), word(6));
        let mut at = header.len();
        let question = match questions {
            0 => None,
            1 => {
                let name = DnsName::decode(bytes, &mut at)?;
                let (record_type, class) = (read_u16(bytes, &mut at)?, read_u16(bytes, &mut at)?);
                (class == INTERNET).then_some((name, record_type))
            }
            _ => return None,
        };
        let is_truncated = flags & 0x0200 != 0;
        let mut records = Vec::new();
        for _ in 0..usize::from(answers).min(DNS_RECORDS) {
            match DnsRecord::decode(bytes, &mut at) {
                Some(record) => records.push(record),
                None if is_truncated => break,
                None => return None,
            }
        }
        let is_query = flags & 0x7800 == 0;
        is_query.then_some(Self {
            id: word(0),
            is_response: flags & 0x8000 != 0,
            is_truncated,
            rcode: (flags & 0x0f) as u8,
            question,
            records,
        })
    }

    /// Returns the data of the `record_type` records of `name`, following CNAME records. Records of
    /// unrelated names are ignored.
    pub(super) fn answer_data(&self, name: &DnsName, record_type: u16) -> Vec<&str> {
        let mut name = name;
        let mut aliases = Vec::new();
        // Each step uses one record, so the number of records bounds a CNAME loop.
        for _ in 0..self.records.len() {
            let of_name = |record: &&DnsRecord| record.owner == *name;
            let found = self.records.iter().filter(of_name);
            let data: Vec<&str> = found
                .filter(|record| record.record_type == record_type)
                .filter_map(|record| record.data.as_deref())
                .collect();
            if !data.is_empty() {
                return data;
            }
            let is_alias = |record: &&DnsRecord| of_name(record) && record.record_type == CNAME;
            let alias = self.records.iter().find(is_alias);
            let Some(next) = alias.and_then(|it| DnsName::parse(it.data.as_deref()?)) else {
                break;
            };
            aliases.push(next);
            name = &aliases[aliases.len() - 1];
        }
        Vec::new()
    }

    /// Formats the message as lines of text for display.
    pub(super) fn to_text(&self) -> String {
        let word = |words: &[(&'static str, u16)], code: u16| {
            let known = words.iter().find(|(_, number)| *number == code);
            known.map_or_else(|| format!("{code}"), |(word, _)| (*word).to_owned())
        };
        let rcodes = RCODES.map(|(word, code)| (word, u16::from(code)));
        let mut text = format!("id {}", self.id);
        if self.is_response {
            let cut = if self.is_truncated { ", truncated" } else { "" };
            let rcode = word(&rcodes, self.rcode.into());
            let _ = write!(text, ", {rcode}, {} answers{cut}", self.records.len());
        }
        if let Some((name, record_type)) = &self.question {
            let _ = write!(
                text,
                "\n{}? {}",
                word(&TYPES, *record_type),
                name.to_dotted()
            );
        }
        for record in &self.records {
            let record_type = word(&TYPES, record.record_type);
            let data = record.data.as_deref().unwrap_or("(not decoded)");
            let _ = write!(text, "\n{} {record_type} {data}", record.owner.to_dotted());
        }
        text
    }
}

impl DnsRecord {
    fn decode(message: &[u8], at: &mut usize) -> Option<Self> {
        let owner = DnsName::decode(message, at)?;
        let (record_type, class) = (read_u16(message, at)?, read_u16(message, at)?);
        // Skip the TTL.
        *at += 4;
        let length = usize::from(read_u16(message, at)?);
        let (from, until) = (*at, *at + length);
        message.get(from..until)?;
        *at = until;
        let data = if class == INTERNET {
            format_record_data(record_type, &message[..until], from)
        } else {
            None
        };
        Some(Self {
            owner,
            record_type,
            data,
        })
    }
}

/// Reads the big-endian integer at offset `at`, and advances `at` past it.
fn read_u16(message: &[u8], at: &mut usize) -> Option<u16> {
    let bytes = message.get(*at..*at + 2)?;
    *at += 2;
    Some(u16::from_be_bytes([bytes[0], bytes[1]]))
}

/// Converts the record data from offset `at` to the end of `message` into presentation format.
fn format_record_data(record_type: u16, message: &[u8], mut at: usize) -> Option<String> {
    let name = |at: &mut usize| Some(DnsName::decode(message, at)?.to_dotted());
    let rest = &message[at..];
    match TYPES.iter().find(|(_, code)| *code == record_type)?.0 {
        "A" => Some(Ipv4Addr::from(<[u8; 4]>::try_from(rest).ok()?).to_string()),
        "AAAA" => Some(Ipv6Addr::from(<[u8; 16]>::try_from(rest).ok()?).to_string()),
        "MX" => {
            let preference = read_u16(message, &mut at)?;
            Some(format!("{preference} {}", name(&mut at)?))
        }
        "SRV" => {
            let mut number = || read_u16(message, &mut at);
            let (priority, weight, port) = (number()?, number()?, number()?);
            Some(format!("{priority} {weight} {port} {}", name(&mut at)?))
        }
        "TXT" => {
            let mut text = String::new();
            let mut rest = rest;
            while let Some((&length, after)) = rest.split_first() {
                let (part, further) = after.split_at_checked(usize::from(length))?;
                text.push_str(&part.escape_ascii().to_string());
                rest = further;
            }
            Some(text)
        }
        // The remaining types start with a name. For SOA, this is the primary name server.
        _ => name(&mut at),
    }
}

/// Normalizes the expected answer `text` to the format of [`Message::answer_data`]. Returns `None`
/// if it is invalid for `record_type`.
pub(super) fn normalize_answer(record_type: u16, text: &str) -> Option<String> {
    match TYPES.iter().find(|(_, code)| *code == record_type)?.0 {
        "A" => Some(text.parse::<Ipv4Addr>().ok()?.to_string()),
        "AAAA" => Some(text.parse::<Ipv6Addr>().ok()?.to_string()),
        "TXT" => Some(text.as_bytes().escape_ascii().to_string()),
        _ => {
            let text = text.to_ascii_lowercase();
            Some(text.strip_suffix('.').unwrap_or(&text).to_owned())
        }
    }
}
