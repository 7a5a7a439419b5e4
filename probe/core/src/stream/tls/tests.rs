//! In-memory handshakes, which show that the cache accepts nothing that verification rejects.

use openssl::stack::Stack;
use openssl::x509::X509StoreContext;
use openssl::x509::verify::X509VerifyParam;
use rustls::pki_types::PrivateKeyDer;
use rustls::server::ServerConnection;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{ServerConfig, SupportedProtocolVersion};
use watchfire_wire::{CheckId, Time};

use super::fixtures::{DAY_S, Draft, Issued, NOW_S};
use super::verify_hook::CachedVerification;
use super::*;
use crate::keys::{KeyValue, Keys};

/// A root, an intermediate and a certificate for `a.test`.
struct Pki([Issued; 3]);

impl Pki {
    fn new() -> Self {
        Self::with_periods([(-9, 9); 3])
    }

    fn with_periods([root, intermediate, leaf]: [(i64, i64); 3]) -> Self {
        let root = Draft::certificate_authority("root")
            .valid_for_days(root.0, root.1)
            .sign(None);
        let draft = Draft::certificate_authority("intermediate")
            .valid_for_days(intermediate.0, intermediate.1);
        let intermediate = draft.sign(Some(&root));
        let draft = Draft::leaf("a.test").valid_for_days(leaf.0, leaf.1);
        let leaf = draft.sign(Some(&intermediate));
        Self([root, intermediate, leaf])
    }

    fn new_client(&self) -> TlsClient {
        let context = TlsContext::new([self.0[0].to_der()].into(), NOW_S as u64);
        TlsClient::new(Arc::new(context))
    }

    fn ca_file_key(&self) -> (&'static str, KeyValue) {
        let pem = String::from_utf8(self.0[0].certificate.to_pem().unwrap());
        ("ca_file", KeyValue::Text(pem.unwrap()))
    }

    fn server_credentials(&self) -> CertifiedKey {
        let [_, intermediate, leaf] = &self.0;
        let key = PrivateKeyDer::Pkcs8(leaf.key.private_key_to_pkcs8().unwrap().into());
        let key = rustls::crypto::aws_lc_rs::sign::any_supported_type(&key).unwrap();
        CertifiedKey::new(vec![leaf.to_der(), intermediate.to_der()], key)
    }

    fn server_config(&self) -> Arc<ServerConfig> {
        build_server_config(self.server_credentials(), &TLS13)
    }
}

fn build_server_config(
    key: CertifiedKey,
    version: &'static SupportedProtocolVersion,
) -> Arc<ServerConfig> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder = ServerConfig::builder_with_provider(provider);
    let builder = builder.with_protocol_versions(&[version]).unwrap();
    let resolver = Arc::new(SingleCertAndKey::from(key));
    Arc::new(builder.with_no_client_auth().with_cert_resolver(resolver))
}

struct TestKeys(Vec<(&'static str, KeyValue)>);

impl Keys for TestKeys {
    fn take(&mut self, key: &'static str) -> Option<KeyValue> {
        let at = self.0.iter().position(|(name, _)| *name == key)?;
        Some(self.0.swap_remove(at).1)
    }
}

fn tls_spec(name: &str, keys: &[(&'static str, KeyValue)]) -> TlsSpec {
    TlsSpec::read(&mut TestKeys(keys.to_vec()), Some(name), [0; 4].into()).unwrap()
}

/// Runs a handshake and receives the session tickets.
fn run_handshake(
    client: &mut TlsClient,
    spec: &TlsSpec,
    memory: &mut TlsMemory,
    server: &Arc<ServerConfig>,
) -> Result<Box<Session>, Outcome> {
    let mut server = ServerConnection::new(Arc::clone(server)).unwrap();
    let mut session = client.connect(spec, None, memory, Time::ZERO)?;
    while !session.outgoing_bytes().is_empty() {
        server.read_tls(&mut session.outgoing_bytes()).unwrap();
        session.on_sent();
        server.process_new_packets().unwrap();
        let mut reply = Vec::new();
        while server.wants_write() {
            server.write_tls(&mut reply).unwrap();
        }
        session.receive(&reply, |_| true)?;
    }
    assert!(!session.is_handshaking());
    if !session.is_resumed() {
        memory.record_full_handshake(Time::ZERO, session.not_after_s());
    }
    Ok(session)
}

fn is_accepted(client: &mut TlsClient, spec: &TlsSpec, server: &Arc<ServerConfig>) -> bool {
    let mut memory = TlsMemory::new(false, CheckId([0; 16]));
    run_handshake(client, spec, &mut memory, server).is_ok()
}

/// Returns a client that has the chain of `pki` in its cache, for the name `a.test`.
fn warm_client(pki: &Pki) -> TlsClient {
    let mut client = pki.new_client();
    for _ in 0..3 {
        assert!(is_accepted(
            &mut client,
            &tls_spec("a.test", &[]),
            &pki.server_config()
        ));
    }
    assert_eq!(client.chains.miss_count(), 1);
    client
}

#[test]
fn a_cached_chain_is_rejected_for_another_name() {
    let pki = Pki::new();
    let (mut client, server) = (warm_client(&pki), pki.server_config());
    let any_name = tls_spec("b.test", &[("verify_name", KeyValue::Flag(false))]);
    assert!(is_accepted(&mut client, &any_name, &server));
    assert!(!is_accepted(&mut client, &tls_spec("b.test", &[]), &server));
}

#[test]
fn a_cached_chain_is_rejected_by_another_trust_store() {
    let (pki, other) = (Pki::new(), Pki::new());
    let mut client = warm_client(&pki);
    let trusts_other = tls_spec("a.test", &[other.ca_file_key()]);
    assert!(!is_accepted(
        &mut client,
        &trusts_other,
        &pki.server_config()
    ));
    assert!(is_accepted(
        &mut client,
        &trusts_other,
        &other.server_config()
    ));
    assert!(!is_accepted(
        &mut client,
        &tls_spec("a.test", &[]),
        &other.server_config()
    ));
}

#[test]
fn a_handshake_without_verification_does_not_fill_the_cache() {
    let (mut client, server) = (Pki::new().new_client(), Pki::new().server_config());
    let unverified = tls_spec("a.test", &[("verify", KeyValue::Flag(false))]);
    assert!(is_accepted(&mut client, &unverified, &server));
    for _ in 0..2 {
        assert!(!is_accepted(&mut client, &tls_spec("a.test", &[]), &server));
    }
}

#[test]
fn a_cached_chain_is_rejected_outside_the_period_of_any_certificate_in_its_path() {
    for shortest in 0..3 {
        let mut periods = [(-9, 9); 3];
        periods[shortest] = (-1, 1);
        let pki = Pki::with_periods(periods);
        let mut client = warm_client(&pki);
        for (offset_s, valid) in [
            (DAY_S, true),
            (DAY_S + 1, false),
            (-DAY_S, true),
            (-DAY_S - 1, false),
        ] {
            client.context.set_wall_s((NOW_S + offset_s) as u64);
            let accepted = is_accepted(&mut client, &tls_spec("a.test", &[]), &pki.server_config());
            assert_eq!(accepted, valid, "certificate {shortest} at {offset_s} s");
        }
    }
}

#[test]
fn a_cached_certificate_is_rejected_without_its_intermediate() {
    let pki = Pki::new();
    let mut credentials = pki.server_credentials();
    credentials.cert.pop();
    let server = build_server_config(credentials, &TLS13);
    assert!(!is_accepted(
        &mut warm_client(&pki),
        &tls_spec("a.test", &[]),
        &server
    ));
}

#[test]
fn another_ocsp_response_causes_another_verification() {
    let pki = Pki::new();
    let mut client = warm_client(&pki);
    for (response, misses) in [(b"one", 2), (b"one", 2), (b"two", 3)] {
        let mut credentials = pki.server_credentials();
        credentials.ocsp = Some(response.to_vec());
        let server = build_server_config(credentials, &TLS13);
        assert!(is_accepted(&mut client, &tls_spec("a.test", &[]), &server));
        assert_eq!(client.chains.miss_count(), misses);
    }
}

#[test]
fn a_cached_chain_is_rejected_if_the_origin_lacks_the_private_key() {
    let pki = Pki::new();
    let mut client = warm_client(&pki);
    for version in [&TLS12, &TLS13] {
        let mut credentials = pki.server_credentials();
        let genuine = build_server_config(credentials.clone(), version);
        assert!(is_accepted(&mut client, &tls_spec("a.test", &[]), &genuine));
        credentials.key = Pki::new().server_credentials().key;
        let impostor = build_server_config(credentials, version);
        assert!(!is_accepted(
            &mut client,
            &tls_spec("a.test", &[]),
            &impostor
        ));
    }
    assert_eq!(client.chains.miss_count(), 1);
}

#[test]
fn checks_share_their_configuration_but_not_their_sessions() {
    let pki = Pki::new();
    for version in [&TLS12, &TLS13] {
        let (mut client, server) = (
            pki.new_client(),
            build_server_config(pki.server_credentials(), version),
        );
        let mut memories = [0, 1].map(|id| TlsMemory::new(true, CheckId([id; 16])));
        for resumed in [false, true, true] {
            for memory in &mut memories {
                let spec = tls_spec("a.test", &[pki.ca_file_key()]);
                let session = run_handshake(&mut client, &spec, memory, &server).unwrap();
                assert_eq!(session.is_resumed(), resumed);
            }
        }
        let [one, two] = memories.map(|memory| memory.profile.unwrap());
        assert!(Arc::ptr_eq(&one, &two));
    }
}

/// Verifies `chain` as an OpenSSL handshake does, `offset_s` after [`NOW_S`].
fn openssl_accepts(
    chains: &Arc<cache::ChainCache>,
    root: &Issued,
    chain: &[&Issued],
    offset_s: i64,
) -> bool {
    let trust = TrustStore::new([root.to_der()].into(), Rules::default());
    let mut store = trust.create_builder().unwrap();
    let mut parameters = X509VerifyParam::new().unwrap();
    parameters.set_time(NOW_S + offset_s);
    store.set_param(&parameters).unwrap();
    let mut untrusted = Stack::new().unwrap();
    for issued in chain {
        untrusted.push(issued.certificate.clone()).unwrap();
    }
    let cached = CachedVerification {
        chains: Arc::clone(chains),
        trust: Arc::new(trust),
        now_s: (NOW_S + offset_s) as u64,
    };
    let ders: Vec<_> = chain
        .iter()
        .map(|issued| issued.to_der().to_vec())
        .collect();
    let verify = |context: &mut _| Ok(cached.verify(context, &ders));
    let mut context = X509StoreContext::new().unwrap();
    let result = context.init(&store.build(), &chain[0].certificate, &untrusted, verify);
    result.unwrap()
}

#[test]
fn the_cache_agrees_with_openssl_at_every_time_and_for_every_root() {
    for shortest in 0..3 {
        let mut periods = [(-9, 9); 3];
        periods[shortest] = (-1, 1);
        let Pki([root, intermediate, leaf]) = &Pki::with_periods(periods);
        let (chains, chain) = (Arc::default(), [leaf, intermediate]);
        for _ in 0..3 {
            assert!(openssl_accepts(&chains, root, &chain, 0));
        }
        assert_eq!(chains.miss_count(), 1);
        assert!(!openssl_accepts(&chains, &Pki::new().0[0], &chain, 0));
        assert!(!openssl_accepts(&chains, root, &[leaf], 0));
        for offset_s in [DAY_S - 1, DAY_S, DAY_S + 1, -DAY_S, -DAY_S - 1] {
            let uncached = openssl_accepts(&Arc::default(), root, &chain, offset_s);
            let cached = openssl_accepts(&chains, root, &chain, offset_s);
            assert_eq!(cached, uncached, "certificate {shortest} at {offset_s} s");
            assert!(!cached || offset_s.abs() <= DAY_S);
        }
    }
}

#[test]
fn a_cached_result_ends_when_openssl_would_choose_another_issuer() {
    let Pki([root, intermediate, leaf]) = &Pki::new();
    // This certificate has the name of the issuer and becomes valid tomorrow.
    let decoy = Draft::certificate_authority("intermediate")
        .valid_for_days(1, 9)
        .sign(Some(root));
    let (chains, chain) = (Arc::default(), [leaf, &decoy, intermediate]);
    assert!(openssl_accepts(&chains, root, &chain, 0));
    assert!(!openssl_accepts(&Arc::default(), root, &chain, 2 * DAY_S));
    assert!(!openssl_accepts(&chains, root, &chain, 2 * DAY_S));
}

#[test]
fn a_prepared_check_finds_its_trusted_certificates_parsed() {
    let (pki, other) = (Pki::new(), Pki::new());
    let is_parsed = |client: &mut TlsClient, spec: &TlsSpec| {
        let mut memory = TlsMemory::new(false, CheckId([0; 16]));
        // This only creates the first flight, which needs no trusted certificate.
        client.connect(spec, None, &mut memory, Time::ZERO).unwrap();
        let profile = memory.profile.unwrap();
        profile.trust.as_ref().unwrap().parsed.get().is_some()
    };
    for (keys, trusted, stranger) in [
        (vec![], &pki, &other),
        (vec![other.ca_file_key()], &other, &pki),
    ] {
        let (mut client, spec) = (pki.new_client(), tls_spec("a.test", &keys));
        assert!(!is_parsed(&mut client, &spec));
        client.context.prepare(&spec);
        assert!(is_parsed(&mut client, &spec));
        assert!(is_accepted(&mut client, &spec, &trusted.server_config()));
        assert!(!is_accepted(&mut client, &spec, &stranger.server_config()));

        let third = tls_spec("a.test", &[Pki::new().ca_file_key()]);
        assert!(!is_accepted(&mut client, &third, &trusted.server_config()));
    }
}

#[test]
fn only_a_check_with_the_hybrid_group_first_has_a_large_hello() {
    let pki = Pki::new();
    let mut provider = rustls::crypto::aws_lc_rs::default_provider();
    provider.kx_groups = vec![rustls::crypto::aws_lc_rs::kx_group::X25519];
    let server = ServerConfig::builder_with_provider(Arc::new(provider));
    let server = server.with_safe_default_protocol_versions().unwrap();
    let resolver = Arc::new(SingleCertAndKey::from(pki.server_credentials()));
    let server = Arc::new(server.with_no_client_auth().with_cert_resolver(resolver));
    for setting in [Some(true), Some(false), None] {
        let keys = Vec::from_iter(setting.map(|it| ("tls_hybrid_first", KeyValue::Flag(it))));
        let (spec, mut client) = (tls_spec("a.test", &keys), pki.new_client());
        let mut memory = TlsMemory::new(false, CheckId([0; 16]));
        let is_large = |client: &mut TlsClient, memory: &mut TlsMemory| {
            let session = client.connect(&spec, None, memory, Time::ZERO).unwrap();
            session.outgoing_bytes().len() > 1_216
        };
        let expected = setting.unwrap_or_else(openssl_backend::has_large_hello);
        assert_eq!(is_large(&mut client, &mut memory), expected);
        // The size stays the same after the origin has selected X25519.
        run_handshake(&mut client, &spec, &mut memory, &server).unwrap();
        assert_eq!(is_large(&mut client, &mut memory), expected);
        memory.fall_back_to_openssl(Time::ZERO);
        let openssl = expected && openssl_backend::has_large_hello();
        assert_eq!(is_large(&mut client, &mut memory), openssl);
    }
}

#[test]
fn the_cheapest_classical_group_gets_the_key_share() {
    let provider = rustls_backend::crypto_provider(handshake::Groups::Classical);
    assert_eq!(provider.kx_groups[0].name(), rustls::NamedGroup::X25519);
}
