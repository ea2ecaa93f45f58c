//! Makes the keys of a prefix ordinary and strong again through the admin API, and notes when P20 must hold.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use clap::ValueEnum;
use quorate_check::history::strong::{RuleWindow, RuleWindows};
use quorate_check::random::Random;
use serde::Deserialize;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::setting::ClientSetting;
use crate::Error;
use crate::client::connection::Broken;
use crate::client::{Client, Request};
use crate::harness::Endpoints;
use crate::harness::node::admin_beside;
use crate::verify::answer::{ANSWER_TIME, ask, get_json};
use crate::verify::recorder::Recorder;

const ROUTE: &str = "/cluster/strong";

const ASK_EVERY: Duration = Duration::from_millis(100);

/// How long a change of the rule may take without faults.
const SETTLED_WITHIN: Duration = Duration::from_mins(2);

/// How long the keys of a changing rule are ordinary, and how long they are strong, in milliseconds.
const ORDINARY_MS: (usize, usize) = (500, 2_500);
const STRONG_MS: (usize, usize) = (2_000, 7_000);

/// How long the clients work under a changing rule after its last change.
const LAST_WINDOW: Duration = Duration::from_secs(2);

/// What happens to the rule during a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum RulePlan {
    /// The keys stay strong, as they are by default
    Steady,
    /// The keys become ordinary and strong again under load, during the faults
    Changing,
    /// The keys are made ordinary, so that faults cause violations
    Never,
}

/// A member's answer about the strong rules.
#[derive(Deserialize)]
struct ShownRules {
    rules: Vec<ShownRule>,
    pending: bool,
    #[serde(default)]
    waiting_for: Vec<String>,
}

#[derive(Deserialize)]
struct ShownRule {
    prefix: String,
    state: String,
}

/// Changes the rule as an operator would.
pub(in crate::verify) struct RuleOperator<'a> {
    prefix: &'static str,
    plan: RulePlan,
    endpoints: &'a Endpoints,
    recorder: &'a RefCell<Recorder>,
    record: RefCell<RuleWindows>,
    /// Selects the member to ask.
    turn: Cell<usize>,
}

impl<'a> RuleOperator<'a> {
    /// Does what the plan requires before the clients begin. The error says what the rule waits for.
    pub(in crate::verify) async fn begin(
        prefix: &'static str,
        plan: RulePlan,
        run: ClientSetting<'a>,
    ) -> Result<Self, Error> {
        let operator = Self {
            prefix,
            plan,
            endpoints: run.endpoints,
            recorder: run.recorder,
            record: RefCell::default(),
            turn: Cell::new(0),
        };
        if plan == RulePlan::Never {
            operator.change(true, &|| true).await.map_err(Error::Rule)?;
        }
        // Under the plan `Never`, the checker then holds ordinary keys to P20.
        if plan != RulePlan::Changing {
            operator.open_window();
        }
        Ok(operator)
    }

    /// Whether the keys are known to be strong.
    pub(super) fn is_in_force(&self) -> bool {
        let record = self.record.borrow();
        self.plan != RulePlan::Never && record.windows.last().is_some_and(|it| it.until.is_none())
    }

    /// How often the rule has come into force.
    pub(super) fn period(&self) -> usize {
        self.record.borrow().windows.len()
    }

    /// Changes the rule until the run `is_over`, if the plan says so. The last change sets it.
    pub(super) async fn run(&self, random: Random, is_over: impl Fn() -> bool) {
        if self.plan == RulePlan::Changing {
            let changed = self.keep_changing(random, &is_over).await;
            self.record.borrow_mut().stuck = changed.err();
        }
    }

    pub(super) fn into_windows(self) -> RuleWindows {
        self.record.into_inner()
    }

    async fn keep_changing(
        &self,
        mut random: Random,
        is_over: &impl Fn() -> bool,
    ) -> Result<(), String> {
        loop {
            sleep(random.millis(ORDINARY_MS)).await;
            self.set(is_over).await?;
            let until = Instant::now() + random.millis(STRONG_MS);
            sleep(LAST_WINDOW).await;
            while Instant::now() < until && !is_over() {
                sleep(ASK_EVERY).await;
            }
            if is_over() {
                return Ok(());
            }
            if let Some(window) = self.record.borrow_mut().windows.last_mut() {
                window.until = Some(self.recorder.borrow().now());
            }
            self.change(true, is_over).await?;
        }
    }

    async fn set(&self, is_over: &impl Fn() -> bool) -> Result<(), String> {
        self.change(false, is_over).await?;
        self.open_window();
        Ok(())
    }

    fn open_window(&self) {
        let from = self.recorder.borrow().now();
        let window = RuleWindow { from, until: None };
        self.record.borrow_mut().windows.push(window);
    }

    /// Asks for a change until all members have settled it. Its time runs only once the faults are over.
    async fn change(&self, remove: bool, is_over: &impl Fn() -> bool) -> Result<(), String> {
        let body = json!({"prefix": self.prefix, "remove": remove});
        let request = Request::json("POST", ROUTE, Some(&body));
        let mut deadline = Instant::now() + SETTLED_WITHIN;
        let mut may_arrive_late = false;
        let mut why = "no member answers".to_owned();
        while Instant::now() < deadline {
            if !is_over() {
                deadline = Instant::now() + SETTLED_WITHIN;
            }
            sleep(ASK_EVERY).await;
            let admin = self.next_admin();
            let Some(shown) = get_json::<ShownRules>(&admin, ROUTE).await else {
                continue;
            };
            let rule = shown.rules.iter().find(|it| it.prefix == self.prefix);
            let is_strong = rule.is_none_or(|it| it.state != "ordinary");
            if shown.pending {
                why = format!("it waits for {}", shown.waiting_for.join(", "));
            } else if is_strong != remove {
                // A request without an answer must not undo the next change.
                sleep(ANSWER_TIME * u32::from(may_arrive_late)).await;
                return Ok(());
            } else {
                let answer = ask(&mut Client::new(&admin), &request).await;
                may_arrive_late |= matches!(answer, Err(Broken::TimedOut));
                why = answer.map_or_else(
                    |broken| format!("{admin}: {broken}"),
                    |it| format!("{admin} answers {}", String::from_utf8_lossy(&it.body)),
                );
            }
        }
        Err(why)
    }

    /// The admin address of each member in turn.
    fn next_admin(&self) -> String {
        self.turn.update(|turn| turn + 1);
        let endpoints = self.endpoints.borrow();
        let endpoint = endpoints.get(self.turn.get() % endpoints.len().max(1));
        endpoint.and_then(|it| admin_beside(it)).unwrap_or_default()
    }
}
