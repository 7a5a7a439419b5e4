//! Stores many checks compactly. Checks usually differ only in their address and names, so a
//! packed check consists of a shared template and the values that differ from it.

use core::hash::BuildHasher;
use core::net::{SocketAddr, SocketAddrV6};
use core::time::Duration;
use std::sync::{Arc, Weak};

use super::{Addresses, CheckDraft, CheckSpec, HealthRule, HostName};
use crate::egress::Egress;
use crate::kind::http::{self, status::StatusSet};
use crate::kind::{Kind, grpc};
use crate::stream::TlsSpec;
use crate::stream::proxy::ProxyHeader;
use crate::weak_cache::WeakCache;

// The first byte of a difference lists the values that follow it, in this order.
const TARGET_V4: u8 = 1;
const TARGET_V6: u8 = 2;
const NAME: u8 = 4;
const NAME_IS_TRUSTED: u8 = 8;
/// The flag bits that mark a packed check as having its own `Host` header, path and TLS server
/// name, in the order of [`varying_texts`].
const TEXTS: [u8; 3] = [16, 32, 64];

/// The byte that terminates a string in a packed check. UTF-8 never contains this byte.
const END_OF_TEXT: u8 = 0xff;

/// A check in compact form, created by a [`CheckPacker`].
#[derive(Clone, Debug)]
pub struct PackedCheck {
    template: Arc<CheckSpec>,
    difference: Box<[u8]>,
}

impl PackedCheck {
    /// Returns the check that was packed.
    #[must_use]
    pub fn unpack(&self) -> Arc<CheckSpec> {
        if self.difference.is_empty() {
            return Arc::clone(&self.template);
        }
        let draft = apply_difference(&self.template, &self.difference)
            .expect("the packer writes only valid differences");
        Arc::new(CheckSpec(draft))
    }

    /// Returns a check that equals this one, except possibly in its target, its host name, its
    /// `Host` header, its path and its TLS server name.
    #[must_use]
    pub const fn template(&self) -> &Arc<CheckSpec> {
        &self.template
    }

    /// Returns the check's target, without unpacking the check.
    #[must_use]
    pub fn target(&self) -> SocketAddr {
        let input = &mut &*self.difference;
        let own = read_array(input).and_then(|[flags]| read_target(flags, input));
        own.flatten().unwrap_or(self.template.target)
    }

    /// Returns the encoded values in which this check differs from its template, for
    /// [`CheckSpec::with_difference`]. The encoding may change in any version, so it must not be
    /// persisted.
    #[must_use]
    pub fn difference(&self) -> &[u8] {
        &self.difference
    }
}

impl From<Arc<CheckSpec>> for PackedCheck {
    /// Packs `spec` with itself as the template. This suits a check whose full form stays in memory
    /// anyway.
    fn from(spec: Arc<CheckSpec>) -> Self {
        Self {
            template: spec,
            difference: Box::default(),
        }
    }
}

impl CheckSpec {
    /// Rebuilds a packed check from its [template](PackedCheck::template) and its
    /// [difference](PackedCheck::difference). Returns `None` if the result is not a valid check.
    #[must_use]
    pub fn with_difference(self: &Arc<Self>, difference: &[u8]) -> Option<Arc<Self>> {
        if difference.is_empty() {
            return Some(Arc::clone(self));
        }
        let spec = apply_difference(self, difference)?.build();
        spec.ok().map(Arc::new)
    }
}

/// Stores checks compactly, as a shared template plus the values that differ from it. The first
/// check with a given set of settings becomes the template for later checks with those settings.
#[derive(Debug, Default)]
pub struct CheckPacker {
    /// The template checks, keyed by the hash of their shared settings.
    templates: WeakCache<u64, CheckSpec>,
    /// The template of the last check. Most checks share it, and comparing is faster than hashing.
    last: Weak<CheckSpec>,
}

impl CheckPacker {
    /// Returns `spec` in compact form.
    pub fn pack(&mut self, spec: &Arc<CheckSpec>) -> PackedCheck {
        let settings = Settings::from_spec(spec);
        let fits = |template: &Arc<CheckSpec>| Settings::from_spec(template) == settings;
        let template = self.last.upgrade().filter(fits).unwrap_or_else(|| {
            let hash = self.templates.hasher().hash_one(&settings);
            let template = self.templates.get(&hash).filter(fits).unwrap_or_else(|| {
                self.templates.insert(hash, spec);
                Arc::clone(spec)
            });
            self.last = Arc::downgrade(&template);
            template
        });
        PackedCheck {
            difference: encode_difference(&template, spec),
            template,
        }
    }
}

/// The fields that a check shares with its template. The constructors destructure exhaustively,
/// so that a new field cannot be omitted by accident.
#[derive(PartialEq, Eq, Hash)]
struct Settings<'a> {
    reuses_http2: bool,
    avoids: bool,
    tenant_uid: Option<core::num::NonZeroU32>,
    has_name: bool,
    addresses: &'a Addresses,
    kind: KindSettings<'a>,
    tls: Option<TlsSpec>,
    proxy: Option<ProxyHeader>,
    egress: Option<&'a Egress>,
    durations: [Option<Duration>; 5],
    rule: HealthRule,
}

#[derive(PartialEq, Eq, Hash)]
enum KindSettings<'a> {
    Http(HttpSettings<'a>),
    H2(HttpSettings<'a>),
    Grpc(&'a str, &'a [(String, String)], Option<Duration>, bool),
    Other(&'a Kind),
}

#[derive(PartialEq, Eq, Hash)]
struct HttpSettings<'a>(http::Method, &'a StatusSet, bool, Option<&'a http::Extra>);

impl<'a> Settings<'a> {
    fn from_spec(spec: &'a CheckSpec) -> Self {
        let CheckDraft {
            target: _,
            name,
            addresses,
            kind,
            tls,
            proxy,
            egress,
            interval,
            timeout,
            fast_interval,
            down_interval,
            rule,
            reuses_http2,
            connect_timeout,
            avoids,
            tenant_uid,
        } = &**spec;
        Self {
            reuses_http2: *reuses_http2,
            avoids: *avoids,
            tenant_uid: *tenant_uid,
            has_name: name.is_some(),
            addresses,
            kind: match kind {
                Kind::Http(spec) => KindSettings::Http(HttpSettings::from_spec(spec)),
                Kind::H2(spec) => KindSettings::H2(HttpSettings::from_spec(&spec.http)),
                Kind::Grpc(grpc::Spec {
                    service,
                    host: _,
                    headers,
                    degraded_after,
                    close_fin,
                }) => KindSettings::Grpc(service, headers, *degraded_after, *close_fin),
                other => KindSettings::Other(other),
            },
            tls: tls.as_ref().map(|tls| TlsSpec {
                server_name: String::new(),
                verify: tls.verify,
                options: tls.options.clone(),
            }),
            proxy: *proxy,
            egress: egress.as_deref(),
            durations: [
                Some(*interval),
                Some(*timeout),
                *fast_interval,
                *down_interval,
                *connect_timeout,
            ],
            rule: *rule,
        }
    }
}

impl<'a> HttpSettings<'a> {
    fn from_spec(spec: &'a http::Spec) -> Self {
        let http::Spec {
            method,
            path: _,
            host: _,
            expect,
            reuse,
            extra,
        } = spec;
        Self(*method, expect, *reuse, extra.as_deref())
    }
}

/// Returns the `Host` header, the path and the TLS server name.
fn varying_texts(draft: &CheckDraft) -> [Option<&String>; 3] {
    let (host, path) = match &draft.kind {
        Kind::Http(spec) => (Some(&spec.host), Some(&spec.path)),
        Kind::H2(spec) => (Some(&spec.http.host), Some(&spec.http.path)),
        Kind::Grpc(spec) => (Some(&spec.host), None),
        _ => (None, None),
    };
    [host, path, draft.tls.as_ref().map(|tls| &tls.server_name)]
}

fn varying_texts_mut(draft: &mut CheckDraft) -> [Option<&mut String>; 3] {
    let (host, path) = match &mut draft.kind {
        Kind::Http(spec) => (Some(&mut spec.host), Some(&mut spec.path)),
        Kind::H2(spec) => (Some(&mut spec.http.host), Some(&mut spec.http.path)),
        Kind::Grpc(spec) => (Some(&mut spec.host), None),
        _ => (None, None),
    };
    let server_name = draft.tls.as_mut().map(|tls| &mut tls.server_name);
    [host, path, server_name]
}

/// Encodes the values in which `draft` differs from `template`, which has the same settings.
fn encode_difference(template: &CheckDraft, draft: &CheckDraft) -> Box<[u8]> {
    let mut out = Vec::with_capacity(128);
    out.push(0);
    match draft.target {
        target if target == template.target => {}
        SocketAddr::V4(target) => {
            out[0] |= TARGET_V4;
            out.extend(target.ip().octets());
            out.extend(target.port().to_le_bytes());
        }
        SocketAddr::V6(target) => {
            out[0] |= TARGET_V6;
            out.extend(target.ip().octets());
            out.extend(target.port().to_le_bytes());
            out.extend(target.flowinfo().to_le_bytes());
            out.extend(target.scope_id().to_le_bytes());
        }
    }
    if let Some(name) = draft.name.as_ref().filter(|_| draft.name != template.name) {
        let trust = if name.is_trusted() {
            NAME_IS_TRUSTED
        } else {
            0
        };
        out[0] |= NAME | trust;
        write_text(&mut out, &name.to_key(), "");
    }
    for ((flag, text), shared) in TEXTS
        .into_iter()
        .zip(varying_texts(draft))
        .zip(varying_texts(template))
    {
        if let Some((text, shared)) = text.zip(shared).filter(|_| text != shared) {
            out[0] |= flag;
            write_text(&mut out, text, shared);
        }
    }
    match out[0] {
        0 => Box::default(),
        _ => out.as_slice().into(),
    }
}

/// Reads the target from `input`, if `flags` lists one. Returns `None` if `input` is malformed.
fn read_target(flags: u8, input: &mut &[u8]) -> Option<Option<SocketAddr>> {
    let mut target = None;
    if flags & TARGET_V4 != 0 {
        let ip: [u8; 4] = read_array(input)?;
        target = Some((ip, u16::from_le_bytes(read_array(input)?)).into());
    }
    if flags & TARGET_V6 != 0 {
        let ip: [u8; 16] = read_array(input)?;
        target = Some(SocketAddr::V6(SocketAddrV6::new(
            ip.into(),
            u16::from_le_bytes(read_array(input)?),
            u32::from_le_bytes(read_array(input)?),
            u32::from_le_bytes(read_array(input)?),
        )));
    }
    Some(target)
}

/// Reverses [`encode_difference`]. Returns `None` if `input` is malformed.
fn apply_difference(template: &CheckDraft, mut input: &[u8]) -> Option<CheckDraft> {
    let input = &mut input;
    let [flags] = read_array(input)?;
    let mut draft = template.clone();
    draft.target = read_target(flags, input)?.unwrap_or(draft.target);
    if flags & NAME != 0 {
        let name = HostName::from_key(&read_text(input, "")?)?;
        draft.name = Some(name.with_trust(flags & NAME_IS_TRUSTED != 0));
    }
    for (flag, text) in TEXTS.into_iter().zip(varying_texts_mut(&mut draft)) {
        if flags & flag != 0 {
            let text = text?;
            *text = read_text(input, text)?;
        }
    }
    input.is_empty().then_some(draft)
}

fn read_array<const N: usize>(input: &mut &[u8]) -> Option<[u8; N]> {
    let (array, rest) = input.split_first_chunk()?;
    *input = rest;
    Some(*array)
}

/// Writes the lengths of the prefix and suffix that `text` has in common with `shared`, and then
/// the rest of `text`.
fn write_text(out: &mut Vec<u8>, text: &str, shared: &str) {
    fn count_common_bytes<'a>(pairs: impl Iterator<Item = (&'a u8, &'a u8)>) -> u8 {
        let equal = pairs.take_while(|(one, other)| one == other).count();
        u8::try_from(equal).unwrap_or(u8::MAX)
    }
    let (text, shared) = (text.as_bytes(), shared.as_bytes());
    let prefix = count_common_bytes(text.iter().zip(shared));
    let rest = &text[usize::from(prefix)..];
    let suffix = count_common_bytes(rest.iter().rev().zip(shared.iter().rev()));
    out.extend([prefix, suffix]);
    out.extend_from_slice(&rest[..rest.len() - usize::from(suffix)]);
    out.push(END_OF_TEXT);
}

fn read_text(input: &mut &[u8], shared: &str) -> Option<String> {
    let [prefix, suffix] = read_array::<2>(input)?.map(usize::from);
    let (middle, rest) = input.split_at(input.iter().position(|&byte| byte == END_OF_TEXT)?);
    *input = &rest[1..];
    let shared = shared.as_bytes();
    let suffix = &shared[shared.len().checked_sub(suffix)?..];
    String::from_utf8([shared.get(..prefix)?, middle, suffix].concat()).ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::kind::h2;

    fn any_check() -> impl Strategy<Value = Arc<CheckSpec>> {
        let target = prop::sample::select(vec![
            "192.0.2.1:80",
            "192.0.2.2:8080",
            "[2001:db8::1]:80",
            "[2001:db8::2%3]:443",
        ]);
        let name = prop::option::of(("_?[ab]\\.example", any::<bool>()));
        let texts = (
            "[ab]\\.example",
            "/[ab]{0,4}",
            prop::option::of("[ab]\\.test"),
        );
        let all = (target, name, texts, 0..4, 1..3_u64);
        all.prop_filter_map("invalid", |(target, name, texts, kind, seconds)| {
            let (target, (host, path, server_name)) = (target.parse().unwrap(), texts);
            let http = http::Spec {
                host: host.clone(),
                ..http::Spec::get(&target, &path)
            };
            let draft = CheckDraft {
                name: name.map(|(name, trust)| HostName::parse(&name).unwrap().with_trust(trust)),
                kind: match kind {
                    0 => CheckDraft::tcp(target).kind,
                    1 => Kind::Http(http),
                    2 => Kind::H2(h2::Spec::new(http)),
                    _ => Kind::Grpc(grpc::Spec {
                        host,
                        ..grpc::Spec::whole_server(&target)
                    }),
                },
                tls: server_name.map(|server_name| TlsSpec {
                    server_name,
                    verify: true,
                    options: None,
                }),
                interval: Duration::from_secs(seconds),
                ..CheckDraft::tcp(target)
            };
            draft.build().ok().map(Arc::new)
        })
    }

    proptest! {
        #[test]
        fn unpacking_returns_the_packed_check(specs in prop::collection::vec(any_check(), 1..60)) {
            let mut packer = CheckPacker::default();
            for spec in &specs {
                let packed = packer.pack(spec);
                prop_assert_eq!(&packed.unpack(), spec);
                let rebuilt = packed.template().with_difference(packed.difference());
                prop_assert_eq!(rebuilt.as_ref(), Some(spec));
            }
        }
    }

    #[test]
    fn checks_that_differ_in_address_and_host_share_a_template() {
        let [first, second] = [1, 2].map(|last| {
            let draft = CheckDraft::http(([192, 0, 2, last], 80).into(), "/health");
            Arc::new(draft.build().unwrap())
        });
        let mut packer = CheckPacker::default();
        let packed = [&first, &second].map(|spec| packer.pack(spec));
        assert!(Arc::ptr_eq(packed[1].template(), &first));
        let difference = packed[1].difference();
        assert!(difference.len() < 24, "{difference:?}");
        assert_eq!(first.with_difference(&difference[..5]), None);
        assert_eq!(first.with_difference(b"\x20\0\0no slash\xff"), None);
    }
}
