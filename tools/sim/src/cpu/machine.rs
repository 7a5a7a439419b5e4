//! A round-robin scheduler that runs threads on cores in time slices. The scheduler tracks only how
//! much CPU time each thread still needs.

use std::collections::VecDeque;
use std::fmt;
use std::str::FromStr;

use super::costs::Nanos;

/// The index of a simulated thread. The gossip and probe threads of all hosts come first, followed
/// by the busy-looping threads that compete for CPU time.
pub(crate) type Task = usize;

/// The assignment of cores to nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cores {
    /// Each node has a dedicated core.
    Own,
    /// All nodes share this number of cores.
    Shared(usize),
}

impl fmt::Display for Cores {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Own => f.write_str("own"),
            Self::Shared(cores) => write!(f, "{cores}"),
        }
    }
}

impl FromStr for Cores {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text == "own" {
            return Ok(Self::Own);
        }
        match text.parse() {
            Ok(cores @ 1..) => Ok(Self::Shared(cores)),
            _ => Err("`own`, or how many cores all nodes share".to_owned()),
        }
    }
}

/// Returns the index of the gossip thread of `host`.
pub(crate) const fn gossip_task(host: usize) -> Task {
    2 * host
}

/// Returns the index of the probe thread of `host`.
pub(crate) const fn probe_task(host: usize) -> Task {
    2 * host + 1
}

/// The scheduler for all cores and threads of a run.
#[derive(Debug)]
pub(crate) struct Scheduler {
    cores: Vec<Core>,
    /// The run queue of each machine.
    ready: Vec<VecDeque<Task>>,
    tasks: Vec<Thread>,
    slice_us: u64,
}

#[derive(Debug)]
struct Core {
    machine: usize,
    running: Option<Task>,
    slice_left_us: u64,
}

#[derive(Clone, Copy, Debug)]
struct Thread {
    machine: usize,
    asleep: bool,
    /// The CPU time that the thread's current work item still needs.
    left: Nanos,
    used: Nanos,
}

/// The scheduler's next step for a core.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CoreAction {
    /// The core runs its thread for this many microseconds, and must then be polled again.
    Busy(u64),
    /// The thread has finished its work. The caller must give it more with [`Scheduler::add_work`]
    /// or call [`Scheduler::put_to_sleep`].
    Free(Task),
    /// The core has no runnable thread.
    Idle,
}

impl Scheduler {
    /// Creates a scheduler for the threads of `hosts` hosts and for `others` additional threads.
    pub(crate) fn new(cores: Cores, hosts: usize, others: usize, slice_us: u64) -> Self {
        let (machines, each) = match cores {
            Cores::Own => (hosts, 1),
            Cores::Shared(each) => (1, each),
        };
        let machine_of = |task: Task| {
            if machines == 1 {
                0
            } else {
                task / 2 % machines
            }
        };
        Self {
            cores: (0..machines * each)
                .map(|core| Core {
                    machine: core / each,
                    running: None,
                    slice_left_us: 0,
                })
                .collect(),
            ready: vec![VecDeque::new(); machines],
            tasks: (0..2 * hosts + others)
                .map(|task| Thread {
                    machine: machine_of(task),
                    asleep: true,
                    left: 0,
                    used: 0,
                })
                .collect(),
            slice_us,
        }
    }

    /// Makes `task` runnable. If an idle core takes the thread, returns that core, which the caller
    /// must poll with [`Self::poll_core`].
    pub(crate) fn wake_thread(&mut self, task: Task) -> Option<usize> {
        let thread = &mut self.tasks[task];
        if !std::mem::take(&mut thread.asleep) {
            return None;
        }
        let machine = thread.machine;
        let idle = |core: &Core| core.machine == machine && core.running.is_none();
        let core = self.cores.iter().position(idle);
        match core {
            Some(core) => {
                self.cores[core].running = Some(task);
                self.cores[core].slice_left_us = self.slice_us;
            }
            None => self.ready[machine].push_back(task),
        }
        core
    }

    /// Adds `cost` to the CPU time that `task` needs.
    pub(crate) fn add_work(&mut self, task: Task, cost: Nanos) {
        let thread = &mut self.tasks[task];
        thread.left += cost;
        thread.used += cost;
    }

    /// Blocks `task` until it is woken, and frees `core`.
    pub(crate) fn put_to_sleep(&mut self, core: usize, task: Task) {
        self.tasks[task].asleep = true;
        self.cores[core].running = None;
    }

    /// Discards the remaining work of `task`, whose process has ended.
    pub(crate) fn discard_work(&mut self, task: Task) {
        self.tasks[task].left = 0;
    }

    /// Schedules a thread on `core`, and returns what the core does next.
    pub(crate) fn poll_core(&mut self, core: usize) -> CoreAction {
        loop {
            let it = &mut self.cores[core];
            let ready = &mut self.ready[it.machine];
            let Some(task) = it.running.or_else(|| {
                it.slice_left_us = self.slice_us;
                ready.pop_front()
            }) else {
                return CoreAction::Idle;
            };
            it.running = Some(task);
            if it.slice_left_us == 0 {
                it.slice_left_us = self.slice_us;
                if !ready.is_empty() {
                    ready.push_back(task);
                    it.running = None;
                    continue;
                }
            }
            let thread = &mut self.tasks[task];
            // A remainder of less than a microsecond carries over to the next work item.
            let run_us = (thread.left / 1_000).min(it.slice_left_us);
            if run_us == 0 {
                return CoreAction::Free(task);
            }
            thread.left -= run_us * 1_000;
            it.slice_left_us -= run_us;
            return CoreAction::Busy(run_us);
        }
    }

    /// Returns the total CPU time that has been charged to `task`.
    pub(crate) fn cpu_time_used(&self, task: Task) -> Nanos {
        self.tasks[task].used
    }

    /// Returns the number of cores across all machines.
    pub(crate) fn core_count(&self) -> usize {
        self.cores.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs `core` until it is idle, and returns the start time and the thread of each slice.
    fn run_until_idle(machines: &mut Scheduler, core: usize) -> Vec<(u64, Task)> {
        let mut now_us = 0;
        let mut ran = Vec::new();
        loop {
            let running = machines.cores[core].running;
            match machines.poll_core(core) {
                CoreAction::Busy(us) => {
                    let task = machines.cores[core].running.or(running).unwrap();
                    ran.push((now_us, task));
                    now_us += us;
                }
                CoreAction::Free(task) => machines.put_to_sleep(core, task),
                CoreAction::Idle => return ran,
            }
        }
    }

    #[test]
    fn threads_of_one_core_take_turns_in_slices() {
        let mut machines = Scheduler::new(Cores::Shared(1), 1, 1, 3_000);
        assert_eq!(machines.wake_thread(0), Some(0));
        assert_eq!(machines.wake_thread(2), None, "the core is taken");
        machines.add_work(0, 7_000_000);
        machines.add_work(2, 1_000_000);
        let ran = run_until_idle(&mut machines, 0);
        assert_eq!(ran, [(0, 0), (3_000, 2), (4_000, 0), (7_000, 0)]);
        assert_eq!(machines.cpu_time_used(0), 7_000_000);
    }

    #[test]
    fn nodes_with_dedicated_cores_do_not_wait_for_each_other() {
        let mut machines = Scheduler::new(Cores::Own, 3, 0, 3_000);
        assert_eq!(machines.wake_thread(0), Some(0));
        assert_eq!(machines.wake_thread(2), Some(1));
        assert_eq!(machines.wake_thread(4), Some(2));
        assert_eq!(
            machines.wake_thread(5),
            None,
            "the threads of one node share its core"
        );
        assert_eq!(
            machines.wake_thread(5),
            None,
            "the thread is already runnable"
        );
    }

    #[test]
    fn parts_of_a_microsecond_add_up() {
        let mut machines = Scheduler::new(Cores::Own, 1, 0, 3_000);
        let core = machines.wake_thread(0).unwrap();
        machines.add_work(0, 600);
        assert_eq!(machines.poll_core(core), CoreAction::Free(0));
        machines.add_work(0, 600);
        assert_eq!(machines.poll_core(core), CoreAction::Busy(1));
    }
}
