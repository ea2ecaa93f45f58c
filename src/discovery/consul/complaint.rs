//! Logs a lasting error once, and once more when it ends. Consul may be down for hours.

use std::fmt::Display;

use slog::{Logger, info, warn};

/// The last logged error of a retried operation.
#[derive(Debug)]
pub(super) struct RepeatedError {
    log: Logger,
    what: &'static str,
    told: Option<String>,
}

impl RepeatedError {
    pub(super) fn new(log: Logger, what: &'static str) -> Self {
        Self {
            log,
            what,
            told: None,
        }
    }

    pub(super) fn note<T>(&mut self, outcome: &Result<T, impl Display>) {
        let told = outcome.as_ref().err().map(ToString::to_string);
        let log = &self.log;
        match &told {
            Some(why) if self.told != told => {
                warn!(log, "Consul unavailable; the node goes on with what it knows";
                    "quorate.consul.step" => self.what, "error.message" => why);
            }
            None if self.told.is_some() => {
                info!(log, "Consul available again"; "quorate.consul.step" => self.what);
            }
            Some(_) | None => {}
        }
        self.told = told;
    }
}
