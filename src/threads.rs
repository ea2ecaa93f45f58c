//! Starts the threads of a node and of a command, so that a simulation can run all of them on one.
//!
//! Simulated threads share the variables of `thread_local!`, and the parking place of their one real thread. So
//! state that two nodes must not share belongs in a [`PerThread`], and a thread blocks only on a mutex, on a condition
//! variable, or in [`wait_for`].

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::pending;
use std::pin::pin;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::task::{self, Poll, Wake, Waker};
use std::{fmt, io};

use actix::dev::channel::channel;
use actix::{Actor, Addr, Arbiter, ArbiterHandle, Context};
use tokio::runtime::Builder;
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, LocalSet, spawn_local, unconstrained};

use crate::platform::{EventLoop, Platform, simulated};

/// The capacity that actix gives a new mailbox.
const MAILBOX: usize = 16;

/// A thread that runs actors until the node ends.
#[derive(Clone)]
pub struct ActorThread(EventLoop);

impl fmt::Debug for ActorThread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ActorThread")
    }
}

impl ActorThread {
    /// Starts a thread.
    pub fn spawn() -> Self {
        match simulated() {
            None => Self::of(Arbiter::new().handle()),
            Some(platform) => Self(platform.start_event_loop()),
        }
    }

    /// The calling thread of a test, which must belong to an actix `System`.
    pub fn current() -> Self {
        Self::of(Arbiter::current())
    }

    fn of(arbiter: ArbiterHandle) -> Self {
        Self(Arc::new(move |job| {
            arbiter.spawn_fn(job);
        }))
    }

    /// Changes a setting of the operating system for this thread. A simulated thread has none.
    pub fn configure(&self, change: impl FnOnce() + Send + 'static) {
        if simulated().is_none() {
            self.run(change);
        }
    }

    /// Runs a short job on this thread, which may start tasks there.
    pub fn run(&self, job: impl FnOnce() + Send + 'static) {
        (self.0)(Box::new(job));
    }

    /// Makes an actor on this thread, and starts it there.
    pub fn start<A: Actor<Context = Context<A>>>(
        &self,
        make: impl FnOnce() -> A + Send + 'static,
    ) -> Addr<A> {
        let (address, mailbox) = channel(MAILBOX);
        self.run(move || {
            actix::spawn(Context::with_receiver(mailbox).into_future(make()));
        });
        Addr::new(address)
    }
}

/// Starts a thread that ends with its job.
pub fn spawn_thread(name: &str, job: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let Some(platform) = simulated() else {
        let thread = std::thread::Builder::new().name(name.to_owned());
        return thread.spawn(job).map(drop);
    };
    platform.start_thread(Box::new(job));
    Ok(())
}

/// Runs a future and its tasks on this thread, which belongs to no runtime yet.
pub fn run_tasks<F: Future>(first: F) -> io::Result<F::Output> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    Ok(LocalSet::new().block_on(&runtime, first))
}

/// Starts a thread that ends with its task. If the thread gets no runtime, it drops the task.
pub fn spawn_task_thread(name: &str, task: impl AsyncFnOnce() + Send + 'static) -> io::Result<()> {
    let Some(platform) = simulated() else {
        return spawn_thread(name, move || run_tasks(task()).unwrap_or_default());
    };
    platform.start_event_loop()(Box::new(move || drop(spawn_local(async { task().await }))));
    Ok(())
}

/// Runs a job that blocks or takes long on a thread of the caller's pool.
pub fn spawn_blocking<T: Send + 'static>(
    job: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    let Some(platform) = simulated() else {
        return tokio::task::spawn_blocking(job);
    };
    let (done, result) = oneshot::channel();
    platform.start_thread(Box::new(move || drop(done.send(job()))));
    actix::spawn(async {
        match result.await {
            Ok(result) => result,
            Err(_) => pending().await,
        }
    })
}

/// Blocks a thread that runs no tasks until the future is ready.
pub fn wait_for<F: Future>(future: F) -> F::Output {
    let (bell, mut future) = (Arc::new(WakeBell::default()), pin!(unconstrained(future)));
    let waker = Waker::from(bell.clone());
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut task::Context::from_waker(&waker)) {
            return output;
        }
        let has_rung = bell.has_rung.lock().unwrap_or_else(PoisonError::into_inner);
        let has_rung = bell.rings.wait_while(has_rung, |has_rung| !*has_rung);
        *has_rung.unwrap_or_else(PoisonError::into_inner) = false;
    }
}

#[derive(Default)]
struct WakeBell {
    has_rung: Mutex<bool>,
    rings: Condvar,
}

impl Wake for WakeBell {
    fn wake(self: Arc<Self>) {
        *self.has_rung.lock().unwrap_or_else(PoisonError::into_inner) = true;
        self.rings.notify_one();
    }
}

/// The content of a `thread_local!` that each simulated thread has its own copy of.
pub struct PerThread<T>(RefCell<BTreeMap<usize, T>>);

impl<T> PerThread<T> {
    /// No thread has its value yet.
    pub const fn empty() -> Self {
        Self(RefCell::new(BTreeMap::new()))
    }

    /// Uses the calling thread's value, which `make` creates at the first call.
    pub fn with<R>(&self, make: impl FnOnce() -> T, using: impl FnOnce(&mut T) -> R) -> R {
        let thread = simulated().map_or(0, Platform::thread_number);
        using(self.0.borrow_mut().entry(thread).or_insert_with(make))
    }
}
