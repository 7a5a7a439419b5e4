//! The state that each thread keeps for itself, so that the threads of a busy pool rarely write to shared memory.

use std::cell::Cell;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// The number of pools for which a thread can reserve turns.
const RESERVATIONS: usize = 32;

/// The number of picks within one tick of the coarse clock from which a thread reserves turns.
const BUSY_PICKS: u32 = 32;

/// The number of turns that it then reserves at once.
const RESERVED_TURNS: u32 = 256;

/// The time without a pick after which another pool can replace a reservation. If that were possible at once, two
/// alternating pools could always lose the same turns, and with them the same servers.
const IDLE_NS: u64 = 100_000_000;

struct ThreadState {
    reservations: [Cell<Reservation>; RESERVATIONS],
    random: Cell<u64>,
}

/// The number of turns that threads have taken from a pool's rotation.
#[derive(Debug)]
#[repr(C)]
pub(super) struct Cursor {
    taken: AtomicU64,
    /// Identifies the cursor in this process. An address could belong to a pool that has been dropped.
    serial: u64,
}

/// Consecutive turns of one pool's rotation.
#[derive(Clone, Copy)]
struct Reservation {
    serial: u64,
    /// The coarse time of the last pick, and the number of picks at that time.
    picked_ns: u64,
    picks: u32,
    remaining: u32,
    next: u64,
}

const UNUSED: Reservation = Reservation {
    serial: 0,
    picked_ns: 0,
    picks: 0,
    remaining: 0,
    next: 0,
};

thread_local! {
    static STATE: ThreadState = const {
        ThreadState {
            reservations: [const { Cell::new(UNUSED) }; RESERVATIONS],
            random: Cell::new(0),
        }
    };
}

impl Cursor {
    pub(super) fn new() -> Self {
        static NEXT_SERIAL: AtomicU64 = AtomicU64::new(1);
        Self {
            taken: AtomicU64::new(0),
            serial: NEXT_SERIAL.fetch_add(1, Relaxed),
        }
    }

    pub(super) fn taken(&self) -> u64 {
        self.taken.load(Relaxed)
    }

    /// Returns an unused turn. `now_ns` is the coarse time.
    #[inline]
    pub(super) fn take_turn(&self, now_ns: u64) -> u64 {
        STATE.with(|state| {
            let cell = &state.reservations[self.serial as usize % RESERVATIONS];
            let mut own = cell.get();
            if own.serial != self.serial {
                if now_ns < own.picked_ns + IDLE_NS {
                    return self.taken.fetch_add(1, Relaxed);
                }
                own = UNUSED;
            }
            own.picks = own.picks * u32::from(own.picked_ns == now_ns) + 1;
            if own.remaining == 0 {
                own.remaining = match own.picks {
                    ..BUSY_PICKS => 1,
                    _ => RESERVED_TURNS,
                };
                own.next = self.taken.fetch_add(own.remaining.into(), Relaxed);
            }
            cell.set(Reservation {
                serial: self.serial,
                picked_ns: now_ns,
                remaining: own.remaining - 1,
                next: own.next + 1,
                ..own
            });
            own.next
        })
    }
}

/// Returns a pseudorandom number. `salt` distinguishes threads that draw only a few.
#[inline]
pub(super) fn draw_random(salt: u64) -> u64 {
    STATE.with(|state| {
        state
            .random
            .update(|last| last.wrapping_add(0xa076_1d64_78bd_642f));
        mix(state.random.get().wrapping_add(salt))
    })
}

#[inline]
fn mix(value: u64) -> u64 {
    let product = u128::from(value) * u128::from(value ^ 0xe703_7ed1_a0b4_28db);
    (product >> 64) as u64 ^ product as u64
}
