//! One run's simulation, as the harness of `quorate verify` drives it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::fmt;
use std::io;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::rc::Rc;

use futures_util::future::LocalBoxFuture;
use quorate_lab::harness::Endpoints;
use quorate_lab::harness::simulator::{Disaster, MachineFault, Simulator};
use quorate_lab::harness::treatment::Treatment;
use rustix::process::Signal;
use tokio::sync::watch;
use tokio::task::{JoinHandle, spawn_local};

use crate::disasters::DisasterDrill;
use crate::hosts::Hosts;
use crate::ledger::Ledger;
use crate::network::network;
use crate::workloads::{FurtherWorkload, Stage, StageConditions, StagePhase, ledger, progress};

pub struct World {
    pub seed: u64,
    /// The directory for the log and the history.
    pub dir: PathBuf,
    pub hosts: &'static Hosts,
    /// The workloads that run beside those of `quorate verify`.
    pub workloads: RefCell<Vec<FurtherWorkload>>,
    pub conditions: Cell<StageConditions>,
    /// What the workloads and the checks of progress have found wrong.
    pub complaints: RefCell<Vec<String>>,
    all_nodes: Rc<RefCell<BTreeSet<String>>>,
    endpoints: RefCell<Endpoints>,
    pub ledger: Rc<Ledger>,
    phase: watch::Sender<StagePhase>,
    running: RefCell<Vec<JoinHandle<Vec<String>>>>,
}

impl World {
    pub fn new(seed: u64, dir: PathBuf, hosts: &'static Hosts) -> Rc<Self> {
        Rc::new(Self {
            seed,
            dir,
            hosts,
            workloads: RefCell::default(),
            conditions: Cell::default(),
            complaints: RefCell::default(),
            all_nodes: Rc::default(),
            endpoints: RefCell::default(),
            ledger: Rc::new(Ledger::new(ledger::DATABASE, 0)),
            phase: watch::Sender::new(StagePhase::Faults),
            running: RefCell::default(),
        })
    }
}

impl fmt::Debug for World {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the simulation of seed {}", self.seed)
    }
}

impl Simulator for World {
    fn start(&self, node: &str, arguments: &[String]) -> io::Result<()> {
        let client = arguments.iter().skip_while(|it| *it != "--client").nth(1);
        self.all_nodes.borrow_mut().extend(client.cloned());
        self.hosts.start(node, arguments)
    }

    fn runs(&self, node: &str) -> bool {
        self.hosts.of(node).runs()
    }

    fn ended(&self, node: &str) -> Option<ExitStatus> {
        self.hosts.of(node).ended
    }

    fn signal(&self, node: &str, signal: Signal) {
        self.hosts.signal(node, signal);
    }

    fn wipe(&self, node: &str) {
        self.hosts.wipe(node);
    }

    fn harm(&self, node: &str, fault: MachineFault, begins: bool) {
        self.hosts.harm(node, fault, begins);
    }

    fn strike(&self, disaster: Disaster, members: Vec<(String, String)>) -> JoinHandle<()> {
        let drill = DisasterDrill {
            variant: self.seed / 2,
            hosts: self.hosts,
            dir: self.dir.clone(),
            members,
            endpoints: self.endpoints.borrow().borrow().clone(),
            ledger: self.ledger.clone(),
        };
        spawn_local(drill.run(disaster))
    }

    fn treat(&self, group: &str, links: Vec<[String; 2]>, treatment: Treatment) {
        let names: Vec<String> = links.iter().map(|link| link.join(">")).collect();
        self.hosts.say(&match &names[..] {
            [] => format!("the links of {group} are healed"),
            names => format!("{treatment:?}: {}", names.join(" ")),
        });
        let links = links
            .into_iter()
            .map(|it| it.map(|node| self.hosts.id(&node)));
        network(|it| it.treat(group, links.collect(), treatment));
    }

    fn disturbed(&self) -> u64 {
        network(|it| it.disturbed)
    }

    fn clients_begin(&self, endpoints: Endpoints) {
        self.hosts.say("the clients begin");
        self.hosts.begin_copies();
        self.endpoints.replace(endpoints.clone());
        let stage = Stage {
            seed: self.seed,
            dir: self.dir.clone(),
            ledger: self.ledger.clone(),
            conditions: self.conditions.get(),
            endpoints,
            all_nodes: self.all_nodes.clone(),
            phase: self.phase.subscribe(),
        };
        let start = |workload: &FurtherWorkload| spawn_local((workload.run)(stage.clone()));
        let tasks = self.workloads.borrow().iter().map(start).collect();
        self.running.replace(tasks);
    }

    fn clients_end(&self) {
        self.hosts.say("the faults are over, and the clients end");
        self.phase.send_replace(StagePhase::Repair);
    }

    fn is_further_key(&self, key: &str) -> bool {
        let workloads = self.workloads.borrow();
        (workloads.iter().flat_map(|it| it.prefixes)).any(|prefix| key.starts_with(prefix))
    }

    fn conclude(&self, endpoints: Vec<String>) -> LocalBoxFuture<'_, ()> {
        Box::pin(async move {
            self.hosts.say("the last checks begin");
            self.phase.send_replace(StagePhase::Settled);
            for task in self.running.take() {
                let complaints = task.await.unwrap();
                self.complaints.borrow_mut().extend(complaints);
            }

            let complaints = progress::check(&endpoints).await;
            self.complaints.borrow_mut().extend(complaints);
        })
    }
}
