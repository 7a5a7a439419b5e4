//! A protocol-independent network, which gives every compared implementation the same delays,
//! packet loss and slow members.

mod deprecated;

pub use self::deprecated::*;

use watchfire_testkit::{EventQueue, SeededRng};

/// The size of the IP and UDP headers of a datagram.
pub const UDP_HEADER_BYTES: u64 = 28;

/// An output of a member: a datagram to send or a change in its view.
#[derive(Debug)]
pub enum PeerEffect<M> {
    /// Sends a datagram to another member.
    Send {
        /// The index of the recipient.
        to: usize,
        /// The payload of the datagram.
        message: M,
        /// The size of the payload, in bytes.
        bytes: usize,
    },
    /// The member has declared the member with this index dead.
    Died(usize),
    /// The member suspects the member with this index.
    Suspected(usize),
    /// The member considers the member with this index alive.
    Alive(usize),
}

/// A cluster member that runs one of the compared membership implementations (Watchfire or foca) in
/// virtual time.
pub trait ContestMember {
    /// The payload type of the implementation's datagrams.
    type Message;

    /// Handles `message` from the member `from`, and appends the resulting effects to `out`.
    fn receive(
        &mut self,
        now_us: u64,
        from: usize,
        message: Self::Message,
        out: &mut Vec<PeerEffect<Self::Message>>,
    );

    /// Handles the timers that have expired by `now_us`, and appends the resulting effects to
    /// `out`.
    #[doc(alias = "handle_timeout")]
    fn wake(&mut self, now_us: u64, out: &mut Vec<PeerEffect<Self::Message>>);

    /// Returns the time of the member's next timer, or `u64::MAX` if it has none.
    #[doc(alias = "next_timeout_us")]
    fn next_us(&self) -> u64;
}

/// The delay and the packet loss of the network.
#[derive(Clone, Copy, Debug)]
pub struct LinkQuality {
    /// The minimum one-way delay, in microseconds.
    pub delay_us: u64,
    /// The mean of the exponentially distributed extra delay, in microseconds.
    pub jitter_us: u64,
    /// The fraction of datagrams that are dropped.
    pub loss: f64,
}

impl Default for LinkQuality {
    /// Returns a lossless network with a round-trip time of 0.2 ms.
    fn default() -> Self {
        Self {
            delay_us: 95,
            jitter_us: 5,
            loss: 0.0,
        }
    }
}

/// The traffic that one member has sent.
#[derive(Clone, Copy, Debug, Default)]
pub struct MemberTraffic {
    /// The number of packets sent.
    pub packets: u64,
    /// The number of bytes sent, including headers.
    pub bytes: u64,
}

/// A change in one member's view of another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Observation {
    /// The virtual time of the change, in microseconds.
    pub at_us: u64,
    /// The index of the member whose view has changed.
    pub observer: usize,
    /// The index of the member that the change is about.
    pub subject: usize,
    /// The new state of `subject` in the view of `observer`.
    #[doc(alias = "state")]
    pub what: ObservedState,
}

/// The state of a member in another member's view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObservedState {
    /// The member is considered alive.
    Alive,
    /// The member is suspected of having failed.
    Suspect,
    /// The member has been declared dead.
    Dead,
}

/// A set of members on one simulated network.
pub struct Cluster<T: ContestMember> {
    members: Vec<Option<T>>,
    blocked_until_us: Vec<u64>,
    woken_for_us: Vec<u64>,
    queue: EventQueue<ClusterEvent<T::Message>>,
    impairment: LinkQuality,
    rng: SeededRng,
    now_us: u64,
    traffic: Vec<MemberTraffic>,
    observations: Vec<Observation>,
    out: Vec<PeerEffect<T::Message>>,
}

enum ClusterEvent<M> {
    Wake(usize),
    Arrive { to: usize, from: usize, message: M },
}

impl<T: ContestMember> Cluster<T> {
    /// Creates a cluster in which all `members` are running at time zero.
    #[must_use]
    pub fn new(members: Vec<T>, impairment: LinkQuality, rng: SeededRng) -> Self {
        let n = members.len();
        let mut cluster = Self {
            members: members.into_iter().map(Some).collect(),
            blocked_until_us: vec![0; n],
            woken_for_us: vec![u64::MAX; n],
            queue: EventQueue::default(),
            impairment,
            rng,
            now_us: 0,
            traffic: vec![MemberTraffic::default(); n],
            observations: Vec::new(),
            out: Vec::new(),
        };
        for i in 0..n {
            cluster.schedule_wakeup(i);
        }
        cluster
    }

    /// Returns the current virtual time, in microseconds.
    #[must_use]
    pub fn now_us(&self) -> u64 {
        self.now_us
    }

    /// Processes all events up to `end_us`, and advances the virtual time to `end_us`.
    pub fn run_until(&mut self, end_us: u64) {
        while let Some((at_us, event)) = self.queue.pop_due(end_us) {
            self.now_us = at_us;
            self.handle_event(event);
        }
        self.now_us = end_us;
    }

    /// Kills `member` without notifying the other members.
    pub fn crash_member(&mut self, member: usize) {
        self.members[member] = None;
    }

    /// Delays all traffic to and from `member` until `until_us`, while its timers keep running. The
    /// Lifeguard paper (arXiv 1707.00788) models a CPU-starved member in this way.
    pub fn block_member(&mut self, member: usize, until_us: u64) {
        self.blocked_until_us[member] = until_us;
    }

    /// Sets the delay and the packet loss for all later datagrams.
    pub fn set_impairment(&mut self, impairment: LinkQuality) {
        self.impairment = impairment;
    }

    /// Returns the view changes since the previous call.
    pub fn take_observations(&mut self) -> Vec<Observation> {
        std::mem::take(&mut self.observations)
    }

    /// Returns each member's traffic since the previous call.
    pub fn take_traffic(&mut self) -> Vec<MemberTraffic> {
        let fresh = vec![MemberTraffic::default(); self.traffic.len()];
        std::mem::replace(&mut self.traffic, fresh)
    }

    /// Calls `act` with `member` and executes the resulting effects. Does nothing if the member has
    /// crashed.
    pub fn with_member(
        &mut self,
        member: usize,
        act: impl FnOnce(&mut T, u64, &mut Vec<PeerEffect<T::Message>>),
    ) {
        let Some(it) = &mut self.members[member] else {
            return;
        };
        act(it, self.now_us, &mut self.out);
        self.execute_effects(member);
        self.schedule_wakeup(member);
    }

    fn handle_event(&mut self, event: ClusterEvent<T::Message>) {
        let i = match &event {
            ClusterEvent::Wake(i) => *i,
            ClusterEvent::Arrive { to, .. } => *to,
        };
        let stale = matches!(event, ClusterEvent::Wake(_)) && self.woken_for_us[i] != self.now_us;
        let Some(member) = self.members[i].as_mut().filter(|_| !stale) else {
            return;
        };
        let blocked_until_us = self.blocked_until_us[i];
        if blocked_until_us > self.now_us && matches!(event, ClusterEvent::Arrive { .. }) {
            self.queue.push(blocked_until_us, event);
            return;
        }
        match event {
            ClusterEvent::Wake(_) => {
                self.woken_for_us[i] = u64::MAX;
                member.wake(self.now_us, &mut self.out);
            }
            ClusterEvent::Arrive { from, message, .. } => {
                member.receive(self.now_us, from, message, &mut self.out);
            }
        }
        self.execute_effects(i);
        self.schedule_wakeup(i);
    }

    fn schedule_wakeup(&mut self, i: usize) {
        let Some(member) = &self.members[i] else {
            return;
        };
        let next_us = member.next_us();
        if next_us != u64::MAX && next_us < self.woken_for_us[i] {
            self.woken_for_us[i] = next_us.max(self.now_us);
            self.queue.push(self.woken_for_us[i], ClusterEvent::Wake(i));
        }
    }

    fn execute_effects(&mut self, from: usize) {
        let mut out = std::mem::take(&mut self.out);
        for effect in out.drain(..) {
            match effect {
                PeerEffect::Send { to, message, bytes } => {
                    self.record_traffic(from, 1, bytes as u64 + UDP_HEADER_BYTES);
                    if !self.rng.chance(self.impairment.loss) {
                        let at_us = self.departure_time_us(from) + self.sample_delay_us();
                        self.queue
                            .push(at_us, ClusterEvent::Arrive { to, from, message });
                    }
                }
                PeerEffect::Died(subject) => {
                    self.record_observation(from, subject, ObservedState::Dead)
                }
                PeerEffect::Suspected(subject) => {
                    self.record_observation(from, subject, ObservedState::Suspect)
                }
                PeerEffect::Alive(subject) => {
                    self.record_observation(from, subject, ObservedState::Alive)
                }
            }
        }
        self.out = out;
    }

    /// Returns the departure time of a datagram that the member `from` sends now. The time is later
    /// than now while that member is blocked.
    fn departure_time_us(&self, from: usize) -> u64 {
        self.now_us.max(self.blocked_until_us[from])
    }

    fn sample_delay_us(&mut self) -> u64 {
        self.impairment.delay_us + self.rng.exponential(self.impairment.jitter_us as f64) as u64
    }

    fn record_traffic(&mut self, member: usize, packets: u64, bytes: u64) {
        self.traffic[member].packets += packets;
        self.traffic[member].bytes += bytes;
    }

    fn record_observation(&mut self, observer: usize, subject: usize, what: ObservedState) {
        self.observations.push(Observation {
            at_us: self.now_us,
            observer,
            subject,
            what,
        });
    }
}
