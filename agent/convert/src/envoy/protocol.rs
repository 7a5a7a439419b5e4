//! The protocols of an Envoy health check.

use toml::Value as Toml;

use super::field::Field;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Protocol {
    Tcp,
    SendExpect,
    Http1,
    Http2,
    Grpc,
}

impl Protocol {
    pub(super) fn kind(self, has_tls: bool) -> &'static str {
        let kinds = match self {
            Self::Tcp => ["tcp", "tls"],
            Self::SendExpect => ["send-expect", "send-expect-tls"],
            Self::Http1 => ["http", "https"],
            Self::Http2 => ["h2", "h2-tls"],
            Self::Grpc => ["grpc", "grpc-tls"],
        };
        kinds[usize::from(has_tls)]
    }
}

/// Returns the `alpn_protocols` of `owner`, unless there are none.
pub(super) fn read_alpn(owner: Field<'_>) -> Option<Toml> {
    let items = owner.list("alpn_protocols").into_iter();
    // Envoy joins the items with commas and splits them again, so "h2,http/1.1" is two protocols.
    let names = items
        .filter_map(Field::as_text)
        .flat_map(|it| it.split(','));
    let names: Vec<&str> = names.filter(|name| !name.is_empty()).collect();
    (!names.is_empty()).then(|| names.into())
}

/// Returns the version in a `ProxyProtocolConfig`.
pub(super) fn read_proxy_version(config: Field<'_>) -> &'static str {
    // A health check has no downstream connection whose TLVs it could pass through.
    config.ignore("pass_through_tlvs");
    match config.choice("version", &["V1", "V2"]) {
        Some("V2") => "v2",
        _ => "v1",
    }
}
