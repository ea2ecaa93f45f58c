//! Runs the threads of all nodes on one real thread, in an order that the seed decides, and moves the time.
//!
//! Each simulated thread is a coroutine with its own stack. So it can block in the middle of ordinary code, as the
//! store does during a sync, while the others run. Time passes by a little with each step, and by leaps while no
//! thread is ready. The timers of all nodes are those of one tokio runtime.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::hash::Hasher;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult, Yielder};
use fnv::FnvHasher;
use tokio::runtime::{Builder, Runtime};
use tokio::task::{LocalSet, unconstrained, yield_now};

use crate::system_calls::{NOW, WALL_OFFSET};

/// The time that a thread's step takes.
const STEP: Duration = Duration::from_micros(2);

/// The resolution of tokio's timers.
const TICK: Duration = Duration::from_millis(1);

/// One step in so many is put off for up to this time, as if other programs had the processor.
const PREEMPTION: (u32, Duration) = (2000, Duration::from_millis(5));

const STACK_BYTES: usize = 8 << 20;

/// A run that lasts longer hangs.
const LONGEST_RUN: Duration = Duration::from_hours(1);

/// The process of the clients, and of the test itself.
pub const CLIENTS: ProcessId = 0;

/// One run of a node, from a start to its end.
pub type ProcessId = usize;

type PlannedEvent = Box<dyn FnOnce()>;

thread_local! {
    static SCHEDULER: OnceCell<&'static Scheduler> = const { OnceCell::new() };
}

/// The scheduler of this real thread.
pub fn scheduler() -> &'static Scheduler {
    SCHEDULER.with(|it| *it.get_or_init(|| Box::leak(Box::new(Scheduler::new()))))
}

/// The simulated time since the start.
pub fn now() -> Duration {
    NOW.get()
}

/// A random time below `most`.
pub fn up_to(most: Duration) -> Duration {
    most.mul_f64(fastrand::f64())
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProcessState {
    Running,
    Paused,
    /// Its threads are never resumed and never dropped, since a killed process runs no destructors.
    Dead,
}

pub struct Scheduler {
    timers: Runtime,
    threads: RefCell<Vec<SimulatedThread>>,
    processes: RefCell<Vec<SimulatedProcess>>,
    ready: RefCell<Vec<usize>>,
    current: Cell<Option<usize>>,
    /// What happens later, by time and in the order of its planning.
    events: RefCell<BTreeMap<(Duration, u64), PlannedEvent>>,
    planned: Cell<u64>,
    /// The threads that wait for a mutex or a condition variable, by its address.
    waiting: RefCell<BTreeMap<usize, Vec<usize>>>,
    spare_stacks: RefCell<Vec<DefaultStack>>,
    /// An empty set of tasks. While a thread is suspended, tokio takes this set for the running one.
    no_tasks: LocalSet,
    /// A hash of which thread ran at which time.
    fingerprint: RefCell<FnvHasher>,
}

struct SimulatedThread {
    process: ProcessId,
    /// It is taken out while it runs.
    coroutine: Option<Coroutine<(), (), ()>>,
    yielder: *const Yielder<(), ()>,
    is_ready: bool,
    has_ended: bool,
    /// Whether its mutexes are shared with real threads, such as those of an engine on disk.
    has_real_peers: bool,
}

struct SimulatedProcess {
    state: ProcessState,
    wall_offset: i64,
    /// The threads that became ready during a pause.
    held: Vec<usize>,
}

struct ThreadWaker(usize, AtomicBool);

impl Wake for ThreadWaker {
    fn wake(self: Arc<Self>) {
        self.1.store(true, Ordering::Relaxed);
        scheduler().wake(self.0);
    }
}

impl Scheduler {
    fn new() -> Self {
        Self {
            timers: Builder::new_current_thread().enable_time().build().unwrap(),
            threads: RefCell::default(),
            processes: RefCell::default(),
            ready: RefCell::default(),
            current: Cell::default(),
            events: RefCell::default(),
            planned: Cell::default(),
            waiting: RefCell::default(),
            spare_stacks: RefCell::default(),
            no_tasks: LocalSet::new(),
            fingerprint: RefCell::default(),
        }
    }

    /// Runs the future as the clients' process, and all other threads until it is ready.
    pub fn run<T: 'static>(&self, clients: impl Future<Output = T> + 'static) -> T {
        let (_timers, result) = (self.timers.enter(), Rc::new(Cell::new(None)));
        let out = result.clone();
        self.spawn_tasks(
            self.new_process(),
            async move { out.set(Some(clients.await)) },
        );
        loop {
            if let Some(result) = result.take() {
                return result;
            }
            assert!(now() < LONGEST_RUN, "the run does not end");
            if let Some(thread) = self.take_ready() {
                self.step(thread);
                self.advance(now() + STEP);
            } else {
                let tick = TICK * (now().as_millis() as u32 + 1);
                let event = self.events.borrow().keys().next().map(|(due, _)| *due);
                self.advance(event.map_or(tick, |due| due.clamp(now(), tick)));
            }
        }
    }

    fn take_ready(&self) -> Option<usize> {
        let mut ready = self.ready.borrow_mut();
        let place = (!ready.is_empty()).then(|| fastrand::usize(..ready.len()))?;
        Some(ready.swap_remove(place))
    }

    fn step(&self, thread: usize) {
        let process = self.threads.borrow()[thread].process;
        {
            let process = &mut self.processes.borrow_mut()[process];
            match process.state {
                ProcessState::Running => WALL_OFFSET.set(process.wall_offset),
                ProcessState::Paused => return process.held.push(thread),
                ProcessState::Dead => return,
            }
        }
        if process != CLIENTS && fastrand::u32(..PREEMPTION.0) == 0 {
            let resume = move || scheduler().ready.borrow_mut().push(thread);
            return self.after(up_to(PREEMPTION.1), resume);
        }
        self.note(thread as u64);
        let mut coroutine = self.of(thread, |it| {
            it.is_ready = false;
            it.coroutine.take().unwrap()
        });
        self.current.set(Some(thread));
        if coroutine.resume(()) == CoroutineResult::Yield(()) {
            self.of(thread, |it| it.coroutine = Some(coroutine));
        } else {
            self.of(thread, |it| it.has_ended = true);
            self.ready.borrow_mut().retain(|it| *it != thread);
            self.spare_stacks.borrow_mut().push(coroutine.into_stack());
        }
        self.current.set(None);
    }

    fn advance(&self, to: Duration) {
        if NOW.replace(to).as_millis() != to.as_millis() {
            // The runtime fires its timers whenever its only future yields.
            self.timers.block_on(yield_now());
        }
        let due = || {
            let mut events = self.events.borrow_mut();
            let first = events.first_entry().filter(|it| it.key().0 <= to)?;
            Some(first.remove())
        };
        while let Some(event) = due() {
            event();
        }
    }

    fn of<T>(&self, thread: usize, look: impl FnOnce(&mut SimulatedThread) -> T) -> T {
        look(&mut self.threads.borrow_mut()[thread])
    }

    fn wake(&self, thread: usize) {
        if self.of(thread, |it| {
            !it.has_ended && !std::mem::replace(&mut it.is_ready, true)
        }) {
            self.ready.borrow_mut().push(thread);
        }
    }

    /// Adds a number and the time to the fingerprint.
    pub fn note(&self, number: u64) {
        let mut fingerprint = self.fingerprint.borrow_mut();
        fingerprint.write_u64(number ^ (now().as_nanos() as u64) << 16);
    }

    /// Two runs with the same fingerprint took the same steps at the same times.
    pub fn fingerprint(&self) -> u64 {
        self.fingerprint.borrow().finish()
    }

    /// Plans an event. It runs outside of all threads, and must not block.
    pub fn after(&self, delay: Duration, event: impl FnOnce() + 'static) {
        let place = (now() + delay, self.planned.replace(self.planned.get() + 1));
        self.events.borrow_mut().insert(place, Box::new(event));
    }

    pub fn new_process(&self) -> ProcessId {
        let mut processes = self.processes.borrow_mut();
        processes.push(SimulatedProcess {
            state: ProcessState::Running,
            wall_offset: 0,
            held: Vec::new(),
        });
        processes.len() - 1
    }

    pub fn set_state(&self, process: ProcessId, state: ProcessState) {
        let process = &mut self.processes.borrow_mut()[process];
        process.state = state;
        self.ready.borrow_mut().append(&mut process.held);
    }

    /// Sets how many nanoseconds the process's wall clock is ahead.
    pub fn set_wall_offset(&self, process: ProcessId, offset: i64) {
        self.processes.borrow_mut()[process].wall_offset = offset;
    }

    /// The number of the calling thread.
    pub fn thread(&self) -> usize {
        self.current.get().expect("a simulated thread")
    }

    /// The process of the calling thread.
    pub fn process(&self) -> ProcessId {
        self.of(self.thread(), |it| it.process)
    }

    /// From now on the calling thread waits for mutexes in real time, and no simulated thread may hold them.
    pub fn admit_real_peers(&self) {
        self.of(self.thread(), |it| it.has_real_peers = true);
    }

    pub fn has_real_peers(&self) -> bool {
        (self.current.get()).is_some_and(|thread| self.of(thread, |it| it.has_real_peers))
    }

    /// Starts a thread that ends with its job.
    pub fn spawn(&self, process: ProcessId, job: impl FnOnce() + 'static) {
        // A coroutine takes only a small closure.
        let (thread, job) = (self.threads.borrow().len(), Box::new(job));
        let spare = self.spare_stacks.borrow_mut().pop();
        let stack = spare.unwrap_or_else(|| DefaultStack::new(STACK_BYTES).unwrap());
        let coroutine = Coroutine::with_stack(stack, move |yielder: &Yielder<(), ()>, ()| {
            scheduler().of(thread, |it| it.yielder = yielder);
            job();
        });
        self.threads.borrow_mut().push(SimulatedThread {
            process,
            coroutine: Some(coroutine),
            yielder: std::ptr::null(),
            is_ready: false,
            has_ended: false,
            has_real_peers: false,
        });
        self.wake(thread);
    }

    /// Starts a thread that runs this future and the tasks that it spawns, until the future is ready.
    pub fn spawn_tasks(&self, process: ProcessId, first: impl Future<Output = ()> + 'static) {
        self.spawn(process, move || {
            let tasks = LocalSet::new();
            let mut running = pin!(unconstrained(tasks.run_until(first)));
            let signal = Arc::new(ThreadWaker(scheduler().thread(), AtomicBool::new(false)));
            let waker = Waker::from(signal.clone());
            while running.as_mut().poll(&mut Context::from_waker(&waker)) == Poll::Pending {
                // A task that has woken itself must still let the other threads run.
                if signal.1.load(Ordering::Relaxed) {
                    scheduler().wake(signal.0);
                }
                scheduler().suspend();
                signal.1.store(false, Ordering::Relaxed);
            }
        });
    }

    /// Lets the other threads run until the caller is woken, which may also happen without a cause.
    #[expect(unsafe_code, reason = "the callers cannot be handed the yielder")]
    pub fn suspend(&self) {
        // Tokio keeps the running set of tasks in a variable of the real thread. The guard restores it on return.
        let _others = self.no_tasks.enter();
        let yielder = self.of(self.thread(), |it| it.yielder);
        // SAFETY: the yielder lies on the stack of the calling coroutine, below this call.
        unsafe { &*yielder }.suspend(());
    }

    /// Lets the scheduler choose anew among the calling thread and the others that are ready.
    pub fn give_way(&self) {
        self.wake(self.thread());
        self.suspend();
    }

    /// Blocks the calling thread.
    pub fn sleep(&self, time: Duration) {
        let (thread, until) = (self.thread(), now() + time);
        self.after(time, move || scheduler().wake(thread));
        while now() < until {
            self.suspend();
        }
    }

    /// Blocks the calling thread until [`Self::wake_at`] names this address, or until that time.
    pub fn wait_at(&self, address: usize, until: Option<Duration>) {
        let thread = self.thread();
        (self.waiting.borrow_mut().entry(address).or_default()).push(thread);
        if let Some(until) = until {
            self.after(until.saturating_sub(now()), move || {
                scheduler().wake(thread);
            });
        }
        self.suspend();
        if let Some(waiting) = self.waiting.borrow_mut().get_mut(&address) {
            waiting.retain(|it| *it != thread);
        }
    }

    /// Wakes all threads that wait at this address, and returns their number.
    pub fn wake_at(&self, address: usize) -> usize {
        let waiting = self.waiting.borrow_mut().remove(&address);
        let woken = waiting.into_iter().flatten();
        woken.map(|thread| self.wake(thread)).count()
    }
}
