//! Runs commands of `quorate` on the clients' machine. Their files are real, and their time and connections are simulated.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write};
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use clap::Parser;
use futures_util::stream::{self, BoxStream, StreamExt};
use quorate::cli::{Cli, run_as_task};
use quorate::terminal::Streams;
use tokio::sync::{Notify, oneshot};
use tokio::time::sleep;

use crate::network::network;
use crate::scheduler::{ProcessId, ProcessState, now, scheduler};
use crate::workloads::words;

thread_local! {
    static INTERRUPTS: RefCell<BTreeMap<ProcessId, Arc<Notify>>> = RefCell::default();
}

fn interrupts_of(process: ProcessId) -> Arc<Notify> {
    INTERRUPTS.with_borrow_mut(|all| all.entry(process).or_default().clone())
}

/// Each Ctrl-C for the calling thread's command.
pub fn stop_signals() -> BoxStream<'static, ()> {
    let next = |interrupts: Arc<Notify>| async {
        interrupts.notified().await;
        Some(((), interrupts))
    };
    stream::unfold(interrupts_of(scheduler().process()), next).boxed()
}

/// A command's process. Dropping it kills the command.
pub struct RunningCommand {
    process: ProcessId,
    notices: Notices,
    /// Its output, or the message of its failure.
    outcome: oneshot::Receiver<Result<String, String>>,
}

#[derive(Clone, Default)]
struct Notices(Rc<RefCell<Vec<u8>>>);

impl Write for Notices {
    fn write(&mut self, text: &[u8]) -> io::Result<usize> {
        self.0.borrow_mut().write(text)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Notices {
    fn text(&self) -> String {
        String::from_utf8_lossy(&self.0.borrow()).into_owned()
    }
}

impl RunningCommand {
    /// Spaces separate the arguments, except within double quotes.
    pub fn start(arguments: &str) -> Self {
        let line = format!("quorate {arguments}");
        let cli = Cli::try_parse_from(words(&line)).unwrap_or_else(|why| panic!("{line}: {why}"));
        let process = scheduler().new_process();
        let notices = Notices::default();
        let mut stderr = notices.clone();
        let (done, outcome) = oneshot::channel();
        scheduler().spawn_tasks(process, async move {
            scheduler().admit_real_peers();
            let began = now();
            let mut data = Vec::new();
            let mut streams = Streams {
                data: &mut data,
                stderr: &mut stderr,
                is_terminal: false,
            };
            let ended = run_as_task(cli, &mut streams).await;
            println!(
                "{began:.3?} to {:.3?}: {line}\n{}{ended:?}",
                now(),
                stderr.text()
            );
            drop(done.send(ended.map(|()| String::from_utf8(data).unwrap())));
        });
        Self {
            process,
            notices,
            outcome,
        }
    }

    pub fn has_ended(&self) -> bool {
        !self.outcome.is_empty()
    }

    pub fn has_said(&self, notice: &str) -> bool {
        self.notices.text().contains(notice)
    }

    /// Waits until it has said this, or has ended.
    pub async fn until_said(&self, notice: &str) {
        while !(self.has_said(notice) || self.has_ended()) {
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// Presses Ctrl-C, and waits for its end.
    pub async fn interrupt(self) -> Result<String, String> {
        interrupts_of(self.process).notify_one();
        self.end().await
    }

    pub async fn end(mut self) -> Result<String, String> {
        (&mut self.outcome).await.unwrap()
    }
}

impl Drop for RunningCommand {
    fn drop(&mut self) {
        scheduler().set_state(self.process, ProcessState::Dead);
        network(|it| it.end_process(self.process));
    }
}

/// Runs a command to its end.
pub async fn quorate(arguments: &str) -> Result<String, String> {
    RunningCommand::start(arguments).end().await
}

/// Runs a job that opens an engine on the real disk.
pub async fn with_real_peers<T: 'static>(job: impl FnOnce() -> T + 'static) -> T {
    let (done, result) = oneshot::channel();
    scheduler().spawn(scheduler().process(), move || {
        scheduler().admit_real_peers();
        drop(done.send(job()));
    });
    result.await.unwrap()
}

/// A path that nothing has used. The seed's directory may remain from an earlier run.
pub fn new_path(dir: &Path, kind: &str) -> String {
    let path = dir.join(format!("{kind}-{}", fastrand::u32(..)));
    drop(fs::remove_dir_all(&path).or_else(|_| fs::remove_file(&path)));
    path.display().to_string()
}
