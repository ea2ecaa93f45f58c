//! Runs the commands of one write in order, and those that its scripts send.

mod copy;
mod fields;

pub use copy::RecordCopy;

use bytes::Bytes;

use super::content::{has_only_taken, holds};
use super::scores::follow;
use super::working_set::{RecordRows, WorkingSet};
use super::{CommandExecutor, OpenKey, Outcome, SteppedKey, ranking_of, run_simple};
use crate::dynamo::command::{CommandError, KeyCommand, LuaCall, Returned, ScriptLimit};
use crate::dynamo::record::{RankQuery, Ranked, Ranking, TimeAndLimits, ValueType};
use crate::limits::MAX_REPLY_BYTES;
use crate::wire::split::SplitState;

/// For fewer commands, splitting a whole record costs more than it saves.
const MANY_COMMANDS: usize = 3;

/// Upkeep may take a key to so many times its limits, so that the consumers of a full queue can drain it.
const UPKEEP_FACTOR: usize = 2;

/// Stops the commands of a void run. No client sees it.
const VOID: CommandError = CommandError::ScriptLimit(ScriptLimit::Memory);

/// Runs a command of a script on its key.
pub type CommandHost<'a> = dyn FnMut(&KeyCommand) -> Returned + 'a;

/// Runs a script at a time of the cluster, and returns its encoded reply.
pub type Interpreter<'a> = dyn FnMut(&LuaCall, u64, &mut CommandHost<'_>) -> Outcome<Bytes> + 'a;

/// What commands use beside their record, and what they leave beside their results.
#[derive(Default)]
pub struct ExecutorHooks<'a> {
    /// Without one, a script has no time to run.
    pub interpreter: Option<&'a mut Interpreter<'a>>,
    /// If present, it collects the commands that have written, with those of scripts.
    pub effects: Option<Vec<KeyCommand>>,
    /// Gives the earliest known version of the key that shows the same as this one.
    pub first_version: Option<&'a dyn Fn(i64) -> i64>,
    /// The versions before and after, if the commands have only restated what the key held.
    pub restated: Option<[i64; 2]>,
}

struct Sequence<'a, 'b, 's> {
    executor: &'s mut CommandExecutor<'a>,
    around: &'s mut ExecutorHooks<'b>,
    bounds: TimeAndLimits,
    /// While it is present, the script's state is only the excerpt of the latest command.
    working: Option<WorkingSet<'s>>,
    /// Whether a command has needed all of a record whose rows are stored.
    is_void: bool,
    /// The order of a record that came whole, once a command has needed it.
    ranking: Option<(ValueType, Ranking)>,
    /// The number of commands that are known to run.
    length: usize,
    effect_bytes: usize,
    /// The version before the first command that has only restated what the key held.
    restated_from: Option<i64>,
    /// Whether any other command has written.
    has_changed: bool,
}

impl CommandExecutor<'_> {
    /// Runs commands that need nothing but a whole record.
    pub fn run(&mut self, commands: &[KeyCommand]) -> Vec<Returned> {
        self.run_in(commands, &mut ExecutorHooks::default())
    }

    /// Runs the commands in order, all at the same time. One that is refused changes nothing and stops
    /// no other, unless it [declines the write](CommandError::declines_write).
    pub fn run_in(
        &mut self,
        commands: &[KeyCommand],
        around: &mut ExecutorHooks<'_>,
    ) -> Vec<Returned> {
        self.run_with(commands, around, None).unwrap_or_default()
    }

    /// The same on a record that is stored in rows, of which `record` has read none. The state becomes an
    /// excerpt of what has changed, or whole if no old entry stays. `None` if they must run anew, on the whole.
    pub fn run_on_rows(
        &mut self,
        commands: &[KeyCommand],
        around: &mut ExecutorHooks<'_>,
        record: SplitState,
        rows: &mut dyn RecordRows,
    ) -> Option<Vec<Returned>> {
        let mut working = WorkingSet::new(record, Some(rows));
        self.state = working.excerpt([])?;
        self.run_with(commands, around, Some(working))
    }

    fn run_with<'s>(
        &'s mut self,
        commands: &[KeyCommand],
        around: &'s mut ExecutorHooks<'_>,
        working: Option<WorkingSet<'s>>,
    ) -> Option<Vec<Returned>> {
        let may_decline = |one: &_| matches!(one, KeyCommand::Lua(_) | KeyCommand::IfVersion(_));
        let before =
            (commands.iter().any(may_decline)).then(|| (self.state.clone(), self.own_writer));
        let mut sequence = Sequence::new(self.bounds.after(&self.state), self, around, working);
        sequence.length = commands.len();
        let results = sequence.all(commands);
        let executor = sequence.executor;
        executor.bounds = sequence.bounds;
        match (results, sequence.working) {
            _ if sequence.is_void => None,
            (Err(why), _) => {
                if let Some(before) = before {
                    (executor.state, executor.own_writer) = before;
                }
                let result = match (why, commands) {
                    (CommandError::Unsupported(error), [_]) => Returned::Encoded(error),
                    // Their coordinator then sends each alone.
                    (CommandError::Unsupported(_), _) => Returned::Refused(CommandError::OtherKeys),
                    (why, _) => Returned::Refused(why),
                };
                Some(vec![result; commands.len()])
            }
            (Ok(results), working) => {
                match working {
                    Some(working) if working.is_stored() => {
                        executor.state = working.into_change()?;
                    }
                    Some(working) => executor.state = working.into_whole()?,
                    None => {}
                }
                let restated_from = sequence.restated_from.filter(|_| !sequence.has_changed);
                sequence.around.restated = restated_from.map(|before| [before, executor.version()]);
                Some(results)
            }
        }
    }
}

impl<'a, 'b, 's> Sequence<'a, 'b, 's> {
    fn new(
        bounds: TimeAndLimits,
        executor: &'s mut CommandExecutor<'a>,
        around: &'s mut ExecutorHooks<'b>,
        working: Option<WorkingSet<'s>>,
    ) -> Self {
        Self {
            bounds,
            executor,
            around,
            working,
            is_void: false,
            ranking: None,
            length: 0,
            effect_bytes: 0,
            restated_from: None,
            has_changed: false,
        }
    }

    fn all(&mut self, commands: &[KeyCommand]) -> Outcome<Vec<Returned>> {
        let (mut results, mut bytes) = (Vec::with_capacity(commands.len()), 0);
        for command in commands {
            let returned = if bytes > MAX_REPLY_BYTES {
                Err(CommandError::TooMuchReturned)
            } else if let KeyCommand::Lua(call) = command {
                self.lua(call).map(Returned::Encoded)
            } else {
                self.step(command)
            };
            let returned = match returned {
                Err(why) if why.declines_write() => return Err(why),
                // Redis has no such limits, and would run every command of this transaction after WATCH. The other
                // commands must therefore not apply without the refused one.
                Err(why @ (CommandError::TooLarge | CommandError::TooMuchReturned))
                    if matches!(commands, [KeyCommand::IfVersion(_), ..]) =>
                {
                    return Err(why);
                }
                returned => returned.unwrap_or_else(Returned::Refused),
            };
            bytes += returned.size();
            results.push(returned);
        }
        Ok(results)
    }

    fn lua(&mut self, call: &LuaCall) -> Outcome<Bytes> {
        let interpreter = self.around.interpreter.take();
        let interpreter = interpreter.ok_or(CommandError::ScriptLimit(ScriptLimit::Time))?;
        let reply = interpreter(call, self.bounds.now, &mut |command| {
            self.length += 1;
            self.step(command).unwrap_or_else(Returned::Refused)
        });
        self.around.interpreter = Some(interpreter);
        reply
    }

    /// Runs a simple command on as few entries as it needs.
    fn run_named(&mut self, command: &KeyCommand) -> Outcome<Returned> {
        let names = command.entries(self.bounds.now);
        if self.working.is_none() && names.is_some() && self.length >= MANY_COMMANDS {
            self.working = WorkingSet::of(&self.executor.state, self.bounds);
        }
        let limits = self.bounds;
        if matches!(command, KeyCommand::Edit(edit) if edit.adds_no_data()) {
            self.bounds.entries = limits.entries.saturating_mul(UPKEEP_FACTOR);
            self.bounds.entry_bytes = limits.entry_bytes.saturating_mul(UPKEEP_FACTOR);
        }
        let request = self.executor.request.id;
        let on_excerpt = (names.as_deref()).and_then(|names| self.on_excerpt(command, names));
        let on_excerpt = on_excerpt.or_else(|| self.emptying(command, names.as_deref()));
        let returned = on_excerpt.unwrap_or_else(|| {
            self.join()?;
            self.apply(command)
        });
        self.bounds = limits;
        let returned = returned?;
        if self.executor.request.id != request {
            self.written(command, names)?;
        }
        Ok(returned)
    }

    /// Runs a command on the entries that it needs. `None` if that is all of them; it has then had no effect.
    fn on_excerpt(&mut self, command: &KeyCommand, names: &[&Bytes]) -> Option<Outcome<Returned>> {
        let working = self.working.as_mut()?;
        let before = if let KeyCommand::ReadSample(sample) = command {
            working.sample(*sample)?
        } else {
            working.excerpt(names.iter().copied())?
        };
        let executor = &mut *self.executor;
        (executor.bounds, executor.state) = (working.narrow(self.bounds, &before), before.clone());
        let (writer, returned) = ((executor.own_writer, executor.request), self.apply(command));
        let is_exact = self
            .working
            .as_mut()?
            .replace(&before, &self.executor.state);
        if is_exact.is_none() {
            (self.executor.own_writer, self.executor.request) = writer;
        }
        is_exact.map(|()| returned)
    }

    /// The same for a command that replaces the value, or finds it expired. The record is whole afterwards.
    fn emptying(
        &mut self,
        command: &KeyCommand,
        names: Option<&[&Bytes]>,
    ) -> Option<Outcome<Returned>> {
        if command.is_read() {
            return None;
        }
        let before = self
            .working
            .as_mut()?
            .excerpt_to_empty(names.unwrap_or_default())?;
        let (executor, known) = (&mut *self.executor, before.context.clone());
        (executor.bounds, executor.state) = (self.bounds, before);
        let (writer, returned) = ((executor.own_writer, executor.request), self.apply(command));
        if self.executor.state.context == known {
            return Some(returned);
        } else if self
            .working
            .as_ref()?
            .complete_if_emptied(&mut self.executor.state)
        {
            self.working = None;
            return Some(returned);
        }
        (self.executor.own_writer, self.executor.request) = writer;
        None
    }

    /// Makes the script's state the whole record.
    fn join(&mut self) -> Outcome<()> {
        self.executor.bounds = self.bounds;
        if let Some(working) = self.working.take() {
            let whole = working.into_whole();
            self.is_void = whole.is_none();
            self.executor.state = whole.unwrap_or_default();
        }
        if self.is_void { Err(VOID) } else { Ok(()) }
    }

    /// Runs a command on the entries that are at hand, and follows what it does to the key's version.
    fn apply(&mut self, command: &KeyCommand) -> Outcome<Returned> {
        if let KeyCommand::IfVersion(wanted) = command {
            let first = self.around.first_version.unwrap_or(&|version| version);
            let is_same = first(*wanted) == first(self.executor.version());
            return (is_same.then_some(Returned::Number(1))).ok_or(CommandError::Changed);
        }
        if !self.has_changed && self.executor.restates(command) {
            (self.restated_from).get_or_insert_with(|| self.executor.version());
            return run_simple(self.executor, command);
        }
        let request = self.executor.request.id;
        let returned = run_simple(self.executor, command);
        self.has_changed |= self.executor.request.id != request;
        returned
    }

    fn written(&mut self, command: &KeyCommand, names: Option<Vec<&Bytes>>) -> Outcome<()> {
        match (&mut self.ranking, names) {
            (Some((_, ranking)), Some(names)) => {
                follow(ranking, &self.executor.state.at(self.bounds.now), names);
            }
            _ => self.ranking = None,
        }
        let Some(effects) = &mut self.around.effects else {
            return Ok(());
        };
        self.effect_bytes += command.size();
        effects.push(if let KeyCommand::Exchange(write) = command {
            (**write).clone()
        } else {
            command.clone()
        });
        let fits = self.effect_bytes <= MAX_REPLY_BYTES;
        fits.then_some(())
            .ok_or(CommandError::ScriptLimit(ScriptLimit::Memory))
    }

    fn rank(&mut self, of: ValueType, query: &RankQuery) -> Outcome<Ranked> {
        let now = self.bounds.now;
        let shown = self.executor.state.at(now);
        if !holds(&shown, Some(of))? && (of != ValueType::List || !has_only_taken(&shown)) {
            self.ranking = None;
            return Ok(Ranked::default());
        }
        if let Some((_, ranking)) = self.ranking.as_ref().filter(|it| it.0 == of) {
            return Ok(ranking.answer(query));
        }
        if let Some(ranked) = self.working.as_mut().and_then(|it| it.rank(query, now)) {
            return Ok(ranked);
        }
        self.join()?;
        let ranking = ranking_of(&self.executor.state.at(now), of);
        Ok(self.ranking.insert((of, ranking)).1.answer(query))
    }
}
