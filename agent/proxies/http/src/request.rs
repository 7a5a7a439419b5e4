//! Extracts the server from the path and the headers of a health request.

use http::HeaderMap;
use percent_encoding::percent_decode_str;
use serde_json::{Map, Value};
use watchfire_table::Server;
use watchfire_table::limits::NAME_BYTES;

/// The names by which a health request identifies a proxy's server. A field is empty if the request
/// omits it.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ServerId {
    pub(crate) pool: Vec<u8>,
    pub(crate) name: Vec<u8>,
    pub(crate) address: Vec<u8>,
    pub(crate) origin: Vec<u8>,
}

impl ServerId {
    pub(crate) fn as_server(&self) -> Server<'_> {
        Server::new(&self.pool, &self.name, &self.address).with_origin(&self.origin)
    }

    /// Returns the non-empty fields as a JSON object.
    pub(crate) fn to_json(&self) -> Value {
        let parts = [
            ("pool", &self.pool),
            ("server", &self.name),
            ("address", &self.address),
            ("origin", &self.origin),
        ];
        let present = parts.into_iter().filter(|(_, part)| !part.is_empty());
        let fields = present.map(|(key, part)| (key.into(), String::from_utf8_lossy(part).into()));
        Map::from_iter(fields).into()
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct HealthRequest {
    pub(crate) server: ServerId,
    /// Whether the client can give a degraded server a lower priority.
    pub(crate) supports_try_last: bool,
}

impl HealthRequest {
    /// Parses a health request from its `headers` and from `encoded_name`, the possibly empty name
    /// at the end of its path.
    pub(crate) fn parse(encoded_name: &str, headers: &HeaderMap) -> Result<Self, String> {
        let in_path: Vec<u8> = percent_decode_str(encoded_name).collect();
        check_length("the name in the path", &in_path)?;
        let in_header = read_single_header(headers, "Watchfire-Origin")?;
        if !in_path.is_empty() && !in_header.is_empty() {
            return Err("both the path and Watchfire-Origin name an origin; remove one".into());
        }
        let server = ServerId {
            pool: read_single_header(headers, "Watchfire-Pool")?,
            name: read_single_header(headers, "Watchfire-Server")?,
            address: read_single_header(headers, "Watchfire-Address")?,
            origin: [in_path, in_header].concat(),
        };
        if server.origin.is_empty() && server.name.is_empty() && server.address.is_empty() {
            return Err("the request names no server; request /v1/up/NAME, or send \
                        Watchfire-Origin, Watchfire-Server or Watchfire-Address"
                .into());
        }
        let supports_try_last = match &read_single_header(headers, "Watchfire-Try-Last")?[..] {
            b"true" => true,
            b"false" | b"" => false,
            _ => return Err("Watchfire-Try-Last is invalid; set it to true or false".into()),
        };
        Ok(Self {
            server,
            supports_try_last,
        })
    }
}

fn read_single_header(headers: &HeaderMap, name: &str) -> Result<Vec<u8>, String> {
    let mut values = headers.get_all(name).iter();
    let value = values.next().map_or(&[][..], |it| it.as_bytes());
    if values.next().is_some() {
        return Err(format!("{name} occurs more than once; send it once"));
    }
    check_length(name, value)?;
    Ok(value.to_vec())
}

fn check_length(parameter: &str, value: &[u8]) -> Result<(), String> {
    if value.len() > NAME_BYTES {
        return Err(format!(
            "{parameter} has {} bytes; use a name of at most {NAME_BYTES} bytes",
            value.len()
        ));
    }
    Ok(())
}
