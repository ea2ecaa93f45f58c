//! The simulated machines: starts nodes on them, ends the nodes, and stands in for their operating system.

use std::cell::{Cell, RefCell, RefMut};
use std::fs::File;
use std::future::pending;
use std::io::{self, Write};
use std::mem::take;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use clap::Parser;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use quorate::config::{Config, Settings};
use quorate::crash_point::PASSES;
use quorate::logging;
use quorate::node::{NodeError, run_on};
use quorate::platform::{EventLoop, Job, Platform};
use quorate::socket::Socket;
use quorate_lab::harness::simulator::MachineFault;
use rustix::process::Signal;
use tokio::sync::{Notify, mpsc};

use crate::commands;
use crate::disk::{ShardDamage, SimulatedDisk};
use crate::machine::SimulatedMachine;
use crate::network::{HostId, connect, network};
use crate::scheduler::{ProcessId, ProcessState, now, scheduler};

/// What the harness gives its processes through variables, and a size that does not depend on the real machine.
const DEFAULT_FLAGS: &str = "--memory 256MiB --workers 1 --log-actions no --auto-commit true";

/// The most by which a healthy wall clock is off, in nanoseconds.
const SKEW: i64 = 20_000_000;

/// The command line of `quorate server`.
#[derive(Parser)]
#[command(args_override_self = true)]
struct ServerLine {
    #[command(flatten)]
    settings: Settings,
    #[arg(long)]
    crash_at: Option<String>,
}

/// The exit code of a node whose disk has failed.
const EXIT_FATAL: i32 = 70;

pub struct Hosts {
    /// Whether a sync of the shard's log may fail after a loss of power.
    pub fails_syncs: Cell<bool>,
    all: RefCell<Vec<SimulatedHost>>,
    /// The lines of all nodes, and of the faults.
    log: Arc<File>,
    /// The usual time of a sync on the disks of further machines.
    pub sync_time: Cell<Duration>,
    /// The same for the space of an entry of a shard's log.
    pub entry_bytes: Cell<u64>,
    computed: Cell<Duration>,
}

#[derive(Default)]
pub struct SimulatedHost {
    name: String,
    pub disk: SimulatedDisk,
    /// An old copy of its disk has at least so many commits.
    copied_from: usize,
    process: Option<ProcessId>,
    pub ended: Option<ExitStatus>,
    stop: Rc<Notify>,
    /// The nanoseconds by which its wall clock is always off, and those of a jump.
    wall_offset: (i64, i64),
    /// The crash point of its run, and how often that was passed.
    crash_at: Option<(String, u32)>,
    /// Starts it as it was started last. A supervisor does that once after a fault of its disk has ended it.
    restart: Option<Rc<dyn Fn()>>,
    is_supervised: bool,
    /// While this is set, its node hangs at each start, before it touches the disk or the network.
    pub is_away: bool,
}

/// Begins each line of a node with the simulated time and the node's name.
struct NamedLines(String, Arc<File>);

impl Write for NamedLines {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let start = format!("{:11.6} {:<4}", now().as_secs_f64(), self.0);
        self.1.write_all(&[start.as_bytes(), line].concat())?;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl SimulatedHost {
    pub fn runs(&self) -> bool {
        self.process.is_some()
    }

    /// Lets its wall clock be so many seconds ahead.
    pub fn set_clock_error(&mut self, seconds: i64) {
        self.wall_offset.1 = seconds * 1_000_000_000;
        if let Some(process) = self.process {
            scheduler().set_wall_offset(process, self.wall_offset.0 + self.wall_offset.1);
        }
    }
}

impl Hosts {
    pub fn new(log: File) -> Self {
        Self {
            all: RefCell::new(vec![SimulatedHost::default()]),
            log: Arc::new(log),
            entry_bytes: Cell::new(0),
            fails_syncs: Cell::new(false),
            sync_time: Cell::new(Duration::from_micros(100)),
            computed: Cell::default(),
        }
    }

    /// Adds a line of the simulation itself to the log.
    pub fn say(&self, text: &str) {
        let line = format!("{text}\n");
        (NamedLines("***".to_owned(), self.log.clone()).write_all(line.as_bytes())).unwrap();
    }

    /// The number of the node's machine, which comes into being at the first call.
    pub fn id(&self, node: &str) -> HostId {
        let mut all = self.all.borrow_mut();
        all.iter()
            .position(|it| it.name == node)
            .unwrap_or_else(|| {
                let host = SimulatedHost {
                    name: node.to_owned(),
                    wall_offset: (fastrand::i64(-SKEW..SKEW), 0),
                    ..SimulatedHost::default()
                };
                host.disk.state().sync_time = self.sync_time.get();
                host.disk.state().entry_bytes = self.entry_bytes.get();
                all.push(host);
                all.len() - 1
            })
    }

    pub fn of(&self, node: &str) -> RefMut<'_, SimulatedHost> {
        let id = self.id(node);
        RefMut::map(self.all.borrow_mut(), |all| &mut all[id])
    }

    /// The machine of the calling thread.
    fn calling(&self) -> HostId {
        let process = Some(scheduler().process());
        let all = self.all.borrow();
        all.iter().position(|it| it.process == process).unwrap_or(0)
    }

    /// Starts a node with the arguments of `quorate`.
    pub fn start(&'static self, node: &str, arguments: &[String]) -> io::Result<()> {
        let (verb, flags) = arguments.split_at(1);
        let line = verb
            .iter()
            .map(String::as_str)
            .chain(DEFAULT_FLAGS.split(' '));
        let line = ServerLine::try_parse_from(line.chain(flags.iter().map(String::as_str)));
        let ServerLine { settings, crash_at } = line.map_err(io::Error::other)?;
        let config = Config::load(settings).map_err(io::Error::other)?;
        self.say(&format!("{node} starts"));
        let (id, process, mut host) = (self.id(node), scheduler().new_process(), self.of(node));
        assert!(!host.runs(), "{node} runs already");
        (host.process, host.ended, host.stop) = (Some(process), None, Rc::default());
        let (name, again) = (node.to_owned(), arguments.to_vec());
        host.restart = Some(Rc::new(move || self.start(&name, &again).unwrap()));
        host.crash_at = crash_at.map(|point| (point, 0));
        scheduler().set_wall_offset(process, host.wall_offset.0 + host.wall_offset.1);
        if host.is_away {
            return Ok(());
        }
        let mut machine = SimulatedMachine::new(id, host.disk.clone(), host.stop.clone());
        let lines = Box::new(NamedLines(node.to_owned(), self.log.clone()));
        scheduler().spawn_tasks(process, async move {
            let (log, logs) = logging::without_thread(config.log_level, lines);
            let code = match run_on(&mut machine, &config, &log, &logs).await {
                Ok(()) => 0,
                // Only a node with a directory turns this into a success, once it has moved its data aside.
                Err(NodeError::Refused(why)) if why.is_farewell() => 0,
                Err(why) => {
                    slog::error!(log, "the node is exiting"; "error.message" => %why);
                    1
                }
            };
            self.exit(code);
        });
        Ok(())
    }

    fn end(&self, id: HostId, status: ExitStatus) {
        let host = &mut self.all.borrow_mut()[id];
        if let Some(process) = host.process.take() {
            self.say(&format!("{} ends with {status}", host.name));
            host.ended = Some(status);
            scheduler().set_state(process, ProcessState::Dead);
            network(|it| it.end_process(process));
        }
    }

    /// Ends the calling thread's node, and with it this call.
    fn end_caller(&self, status: ExitStatus) -> ! {
        let id = self.calling();
        self.end(id, status);
        let restart = {
            let host = &mut self.all.borrow_mut()[id];
            let is_fatal = status.code() == Some(EXIT_FATAL);
            (host.restart.clone()).filter(|_| is_fatal && take(&mut host.is_supervised))
        };
        if let Some(restart) = restart {
            restart();
        }
        loop {
            scheduler().suspend();
        }
    }

    pub fn signal(&self, node: &str, signal: Signal) {
        let Some(process) = self.of(node).process else {
            return;
        };
        self.say(&format!("{node} gets signal {}", signal.as_raw()));
        match signal {
            Signal::KILL => self.end(self.id(node), ExitStatus::from_raw(signal.as_raw())),
            Signal::STOP => scheduler().set_state(process, ProcessState::Paused),
            Signal::CONT => scheduler().set_state(process, ProcessState::Running),
            Signal::TERM => self.of(node).stop.notify_one(),
            other => panic!("{other:?} is not simulated"),
        }
    }

    /// Changes a machine between two runs of its node. The harness does not notice, since a running node starts again at once.
    pub fn reboot(&self, node: &str, change: impl FnOnce()) {
        let ran = self.of(node).runs();
        self.signal(node, Signal::KILL);
        change();
        let restart = self.of(node).restart.clone().filter(|_| ran);
        restart.inspect(|restart| restart());
    }

    pub fn wipe(&self, node: &str) {
        self.say(&format!("{node} gets an empty disk"));
        let mut host = self.of(node);
        host.copied_from = 0;
        host.disk.state().restore(0, false);
        host.disk.state().fails_log_sync = false;
    }

    /// From now on, an old disk is a copy from this moment or a later one.
    pub fn begin_copies(&self) {
        for host in &mut *self.all.borrow_mut() {
            host.copied_from = host.disk.state().age();
        }
    }

    pub fn harm(&self, node: &str, fault: MachineFault, begins: bool) {
        let verb = if begins { "begins" } else { "ends" };
        self.say(&format!("{fault:?} of {node} {verb}"));
        let id = self.id(node);
        if fault == MachineFault::PowerLoss {
            network(|it| it.set_power(id, !begins));
        }
        if begins && fault.ends_node() {
            self.signal(node, Signal::KILL);
        }
        let mut host = self.of(node);
        let disk = host.disk.clone();
        let mut disk = disk.state();
        match fault {
            MachineFault::PowerLoss if begins => disk.lose_power(),
            MachineFault::PowerLoss if disk.has_shard() && self.fails_syncs.get() => {
                disk.fails_log_sync = fastrand::bool();
                host.is_supervised |= disk.fails_log_sync;
            }
            // Damage loses a shard's replica too. A node finds that in the rows of keys only while it runs.
            MachineFault::OldDisk if begins && disk.has_shard() && fastrand::bool() => {
                let all = [
                    ShardDamage::Log,
                    ShardDamage::Rows(b'm'),
                    ShardDamage::Rows(b'k'),
                ];
                disk.shard_damage = fastrand::choice(all);
                host.is_supervised = true;
            }
            MachineFault::OldDisk if begins => {
                let age = fastrand::usize(host.copied_from.min(disk.age())..=disk.age());
                disk.restore(age, fastrand::bool());
            }
            MachineFault::PowerLoss | MachineFault::OldDisk => {}
            MachineFault::FullDisk => disk.set_full(begins),
            MachineFault::SlowDisk => disk.is_slow = begins,
            MachineFault::ClockJump => {
                let jump = fastrand::choice([-86_400, -3600, -3, 3, 3600, 86_400]).unwrap();
                host.set_clock_error(if begins { jump } else { 0 });
            }
        }
    }
}

impl Platform for Hosts {
    fn start_event_loop(&self) -> EventLoop {
        let (inbox, mut jobs) = mpsc::unbounded_channel::<Job>();
        scheduler().spawn_tasks(scheduler().process(), async move {
            while let Some(job) = jobs.recv().await {
                job();
            }
            pending::<()>().await;
        });
        Arc::new(move |job| drop(inbox.send(job)))
    }

    fn start_thread(&self, job: Job) {
        scheduler().spawn(scheduler().process(), job);
    }

    fn thread_number(&self) -> usize {
        scheduler().thread()
    }

    /// Computing takes no simulated time. So each call adds a little, and an endless script still meets its limit.
    fn thread_time(&self) -> Duration {
        self.computed.update(|it| it + Duration::from_micros(10));
        self.computed.get()
    }

    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Socket>> {
        let from = (self.calling(), scheduler().process());
        Box::pin(connect(from, address.to_owned()))
    }

    fn stop_signals(&self) -> BoxStream<'static, ()> {
        commands::stop_signals()
    }

    fn pass(&self, point: &str) {
        let id = self.calling();
        let is_due = match &mut self.all.borrow_mut()[id].crash_at {
            Some((chosen, passes)) if chosen == point => {
                *passes += 1;
                *passes > PASSES
            }
            Some(_) | None => false,
        };
        if is_due {
            // The other threads may still send what this one has handed to them.
            scheduler().sleep(Duration::from_millis(fastrand::u64(..3)));
            self.end_caller(ExitStatus::from_raw(Signal::KILL.as_raw()));
        }
    }

    fn exit(&self, code: i32) -> ! {
        self.end_caller(ExitStatus::from_raw(code << 8))
    }
}
