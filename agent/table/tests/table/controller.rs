//! Tests the controller with a real table, and an agent that only lists its converted checks.

use std::io::Write as _;
use std::os::unix::net::{UnixListener, UnixStream};

use tempfile::TempDir;
use watchfire_table::controller::{Control, Controller, Observation};
use watchfire_table::link::{ConvertedCheck, Link, socket_path};
use watchfire_table::{
    Entry, Flags, ProbedAddress, Reader, Server, TableVerdict, TryState, Writer, monotonic_ns,
};

use crate::common::{open_fresh_writer, temp_table};

const NAMES: [&[u8]; 2] = [b"web0", b"web1"];
const SECOND_NS: u64 = 1_000_000_000;

struct Proxy {
    controller: Controller,
    link: Link,
    writer: Writer,
    reader: Reader,
    observations: [Observation; 2],
    controls: [Control; 2],
    now_ns: u64,
    _agent: (UnixStream, TempDir),
}

impl Proxy {
    /// Returns a proxy whose two servers have passed their check on both sides.
    fn new(weight: Option<u32>) -> Self {
        let (folder, path) = temp_table();
        let writer = open_fresh_writer(&path);
        let listener = UnixListener::bind(socket_path(&path)).unwrap();
        let mut link = Link::new(&path, "varnish", "test", "");
        link.poll(0);
        let (mut agent, _) = listener.accept().unwrap();
        let check = ConvertedCheck {
            rise_ms: 30_000,
            ..ConvertedCheck::default()
        };
        write!(agent, "welcome\t\ttrue\nchecks\t\t\ncheck\tweb0\t{check}\ncheck\tweb1\t{check}\napplied\t\t\n\0").unwrap();
        let mut controller = Controller::new(1);
        for (id, name) in NAMES.into_iter().enumerate() {
            let server = Server::new(b"", name, b"192.0.2.1:80");
            controller.add(id, 0, &server, b"probe", weight);
        }
        let mut proxy = Self {
            controller,
            link,
            writer,
            reader: Reader::open(&path).unwrap(),
            observations: [Observation::default(); 2],
            controls: [Control::Unmatched; 2],
            now_ns: monotonic_ns(),
            _agent: (agent, folder),
        };
        for id in 0..2 {
            proxy.write(id, TableVerdict::Up, Flags::NONE);
        }
        assert_eq!(proxy.poll(), [Control::Unproven; 2]);
        for observation in &mut proxy.observations {
            observation.own_result = Some(true);
            observation.is_up = true;
        }
        assert_eq!(proxy.poll(), [Control::Up; 2]);
        proxy
    }

    fn write(&mut self, id: usize, verdict: TableVerdict, flags: Flags) {
        let entry = Entry {
            verdict,
            flags,
            ..Entry::default()
        };
        let address = ProbedAddress::Fixed {
            ip: [192, 0, 2, 1].into(),
            port: Some(80),
        };
        self.writer
            .set_with_address(NAMES[id], &entry, address)
            .unwrap();
    }

    /// Polls one second later, and applies the controls as a proxy would.
    fn poll(&mut self) -> [Control; 2] {
        self.poll_after(SECOND_NS)
    }

    fn poll_after(&mut self, delay_ns: u64) -> [Control; 2] {
        self.now_ns += delay_ns;
        let observe = |id: usize| self.observations[id];
        let apply = |id: usize, control| self.controls[id] = control;
        self.controller.poll(
            &mut self.link,
            Some(&self.reader),
            self.now_ns,
            observe,
            apply,
        );
        for (observation, control) in self.observations.iter_mut().zip(self.controls) {
            if matches!(control, Control::Up | Control::Avoided | Control::Down) {
                observation.own_result = None;
                observation.is_up = control != Control::Down;
            }
            observation.is_up &= control != Control::Verify;
        }
        self.controls
    }
}

#[test]
fn an_empty_pool_is_verified_and_then_left_to_the_probe() {
    let mut proxy = Proxy::new(None);
    proxy.write(0, TableVerdict::Down, Flags::NONE);
    assert_eq!(proxy.poll(), [Control::Down, Control::Up]);
    proxy.write(1, TableVerdict::Down, Flags::NONE);
    assert_eq!(proxy.poll(), [Control::Verify; 2]);
    proxy.observations[0].own_result = Some(false);
    proxy.observations[1].own_result = Some(true);
    assert_eq!(proxy.poll(), [Control::Down, Control::Unproven]);
}

#[test]
fn only_an_override_outlasts_a_stale_table() {
    for (verdict, control) in [
        (TableVerdict::Up, Control::Up),
        (TableVerdict::Down, Control::Down),
    ] {
        let mut proxy = Proxy::new(None);
        proxy.write(0, verdict, Flags::FORCED);
        proxy.now_ns += 100 * SECOND_NS;
        assert_eq!(proxy.poll(), [control, Control::Own]);
    }
}

#[test]
fn a_weighted_server_is_avoided_while_its_pool_can_spare_it() {
    for (weight, control) in [
        (Some(1), Control::Avoided),
        (Some(0), Control::Up),
        (None, Control::Up),
    ] {
        let mut proxy = Proxy::new(weight);
        proxy.writer.set_avoided(NAMES[0], true);
        assert_eq!(proxy.poll(), [control, Control::Up]);
        proxy.write(1, TableVerdict::Down, Flags::NONE);
        assert_eq!(proxy.poll(), [Control::Up, Control::Down]);
    }
}

#[test]
fn an_avoided_server_returns_with_the_next_poll_after_its_peer_is_disabled() {
    let mut proxy = Proxy::new(Some(1));
    proxy.writer.set_avoided(NAMES[0], true);
    assert_eq!(proxy.poll(), [Control::Avoided, Control::Up]);
    proxy.observations[1].is_disabled = true;
    assert_eq!(proxy.poll_after(1), [Control::Up; 2]);
}

#[test]
fn an_avoided_server_returns_while_its_peer_is_strained() {
    let mut proxy = Proxy::new(Some(1));
    proxy.writer.set_avoided(NAMES[0], true);
    // The avoided server's own tries do not count.
    proxy.observations[0].try_state = TryState::Failing;
    assert_eq!(proxy.poll(), [Control::Avoided, Control::Up]);
    for (state, control, returns) in [
        (TryState::MildlyStrained, Control::Up, &[(0, 1)][..]),
        (TryState::Normal, Control::Avoided, &[]),
        (TryState::Strained, Control::Up, &[(0, 1)]),
    ] {
        proxy.observations[1].try_state = state;
        assert_eq!(proxy.poll_after(1), [control, Control::Up], "{state:?}");
        assert_eq!(Vec::from_iter(proxy.controller.returns()), returns);
    }
    proxy.write(0, TableVerdict::Down, Flags::NONE);
    assert_eq!(proxy.poll(), [Control::Down, Control::Up]);
    assert_eq!(proxy.controller.returns().count(), 0);
}
