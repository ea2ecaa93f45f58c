//! Logs a lasting error once, and once more when it ends. Consul may be down for hours.

use std::fmt::Display;

use slog::{Logger, info, warn};

/// The last logged error of a retried operation.
#[derive(Debug)]
pub(super) struct RepeatedError {
    log: Logger,
    step: &'static str,
    last: Option<String>,
}

impl RepeatedError {
    pub(super) fn new(log: Logger, step: &'static str) -> Self {
        Self {
            log,
            step,
            last: None,
        }
    }

    pub(super) fn note<T>(&mut self, outcome: &Result<T, impl Display>) {
        let error = outcome.as_ref().err().map(ToString::to_string);
        let log = &self.log;
        match &error {
            Some(why) if self.last != error => {
                warn!(log, "Consul unavailable; using the last known nodes";
                    "quorate.consul.step" => self.step, "error.message" => why);
            }
            None if self.last.is_some() => {
                info!(log, "Consul available again"; "quorate.consul.step" => self.step);
            }
            Some(_) | None => {}
        }
        self.last = error;
    }
}
