//! Runs the commands of one write in order, and those that its scripts send.

use bytes::Bytes;

use super::content::holds;
use super::scores::follow;
use super::text::stored_name;
use super::{Outcome, Script, ranking_of, removal};
use crate::dynamo::version::{
    Bounds, CommandError, EntriesAside, KeyCommand, LuaCall, RankQuery, Ranked, Ranking, Returned,
    ScriptLimit, ValueType,
};
use crate::limits::MAX_REPLY_BYTES;

/// For fewer commands, setting entries aside costs more than it saves.
const MANY_COMMANDS: usize = 3;

/// Runs a command of a script on its key.
pub type CommandHost<'a> = dyn FnMut(&KeyCommand) -> Returned + 'a;

/// Runs a script at a time of the cluster, and returns its encoded reply.
pub type Interpreter<'a> = dyn FnMut(&LuaCall, u64, &mut CommandHost<'_>) -> Outcome<Bytes> + 'a;

/// What commands use beside their record, and what they leave beside their results.
#[derive(Default)]
pub struct CommandSurroundings<'a> {
    /// Without one, a script has no time to run.
    pub interpreter: Option<&'a mut Interpreter<'a>>,
    /// The order of the whole sorted set, if the record is an excerpt.
    pub ranking: Option<&'a mut Ranking>,
    /// What an excerpt has lacked. Unless that is nothing, the results and the new state are void.
    pub shortage: Shortage,
    /// If present, it collects the commands that may have written, with those of scripts.
    pub effects: Option<Vec<KeyCommand>>,
    /// Gives the earliest known version of the key that shows the same as this one.
    pub first_version: Option<&'a dyn Fn(i64) -> i64>,
    /// The versions before and after, if the commands have only restated what the key held.
    pub restated: Option<[i64; 2]>,
}

/// What an excerpt lacks for commands that find their entries as they run.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Shortage {
    /// The entries of these names.
    pub names: Vec<Bytes>,
    /// The order.
    pub ranking: bool,
    /// All entries.
    pub whole: bool,
}

struct Sequence<'a, 'b, 's> {
    script: &'s mut Script<'a>,
    around: &'s mut CommandSurroundings<'b>,
    bounds: Bounds,
    aside: EntriesAside,
    /// The order of a whole record, once a command has needed it.
    ranking: Option<Ranking>,
    /// The number of commands that are known to run.
    length: usize,
    effect_bytes: usize,
    /// The version before the first command that has only restated what the key held.
    restated_from: Option<i64>,
    /// Whether any other command has written.
    has_changed: bool,
}

impl Script<'_> {
    /// Runs commands that need nothing but a whole record.
    pub fn run(&mut self, commands: &[KeyCommand]) -> Vec<Returned> {
        self.run_in(commands, &mut CommandSurroundings::default())
    }

    /// Runs the commands in order, all at the same time. One that is refused changes nothing and stops
    /// no other, unless it [declines the write](CommandError::declines_write).
    pub fn run_in(
        &mut self,
        commands: &[KeyCommand],
        around: &mut CommandSurroundings<'_>,
    ) -> Vec<Returned> {
        let may_decline = |one: &_| matches!(one, KeyCommand::Lua(_) | KeyCommand::IfVersion(_));
        let before =
            (commands.iter().any(may_decline)).then(|| (self.state.clone(), self.own_actor));
        let bounds = self.bounds.after(&self.state);
        let mut sequence = Sequence {
            script: self,
            around,
            bounds,
            aside: EntriesAside::default(),
            ranking: None,
            length: commands.len(),
            effect_bytes: 0,
            restated_from: None,
            has_changed: false,
        };
        let results = sequence.all(commands);
        sequence.aside.restore(&mut sequence.script.state);
        let has_changed = sequence.has_changed || results.is_err();
        let restated_from = sequence.restated_from.filter(|_| !has_changed);
        self.bounds = bounds;
        around.restated = restated_from.map(|before| [before, self.version()]);
        results.unwrap_or_else(|why| {
            if let Some(before) = before {
                (self.state, self.own_actor) = before;
            }
            vec![Returned::Refused(why); commands.len()]
        })
    }
}

impl Sequence<'_, '_, '_> {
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

    fn step(&mut self, command: &KeyCommand) -> Outcome<Returned> {
        if let KeyCommand::Rank(query) = command {
            return self.rank(query).map(Returned::Ranked);
        } else if let KeyCommand::RemoveSpan(span) = command {
            let members = self.rank(&RankQuery::all(span.clone()))?.members;
            let names = members.iter().map(|(name, _)| stored_name(name));
            return self.step(&KeyCommand::Edit(removal(ValueType::SortedSet, names)));
        }
        let (names, state) = (command.entries(self.bounds.now), &mut self.script.state);
        if let Some(excerpt) = &state.entries.excerpt {
            let lacking = names.iter().flatten().filter(|name| !excerpt.shows(name));
            let shortage = &mut self.around.shortage;
            shortage.names.extend(lacking.map(|name| (*name).clone()));
            shortage.whole |= names.is_none();
        }
        match names.as_ref().filter(|_| self.length >= MANY_COMMANDS) {
            Some(names) => self.aside.keep_only(state, names, self.bounds),
            None => self.aside.restore(state),
        }
        self.script.bounds = self.aside.narrow(self.bounds);
        let mut returned = self.apply(command)?;
        if let Returned::Content(Some(content)) = &mut returned {
            content.omitted = content.omitted.map(|omitted| omitted + self.aside.count());
        }
        if command.writes() {
            self.written(command, names)?;
        }
        Ok(returned)
    }

    /// Runs a command on the entries that are at hand, and follows what it does to the key's version.
    fn apply(&mut self, command: &KeyCommand) -> Outcome<Returned> {
        if let KeyCommand::IfVersion(wanted) = command {
            let first = self.around.first_version.unwrap_or(&|version| version);
            let is_same = first(*wanted) == first(self.script.version());
            return (is_same.then_some(Returned::Number(1))).ok_or(CommandError::Changed);
        }
        if !self.has_changed && self.script.restates(command) {
            (self.restated_from).get_or_insert_with(|| self.script.version());
            return self.script.one(command);
        }
        let request = self.script.request.id;
        let returned = self.script.one(command);
        self.has_changed |= self.script.request.id != request;
        returned
    }

    fn written(&mut self, command: &KeyCommand, names: Option<Vec<&Bytes>>) -> Outcome<()> {
        let state = &self.script.state;
        let ranking = self.around.ranking.as_deref_mut().or(self.ranking.as_mut());
        match (ranking, names) {
            // The order of an excerpt is shared, and must not follow a void run.
            (Some(ranking), Some(names)) if self.around.shortage.names.is_empty() => {
                follow(ranking, &state.at(self.bounds.now), names);
            }
            _ => self.ranking = None,
        }
        let Some(effects) = &mut self.around.effects else {
            return Ok(());
        };
        self.effect_bytes += command.size();
        effects.push(command.clone());
        let fits = self.effect_bytes <= MAX_REPLY_BYTES;
        fits.then_some(())
            .ok_or(CommandError::ScriptLimit(ScriptLimit::Memory))
    }

    fn rank(&mut self, query: &RankQuery) -> Outcome<Ranked> {
        let (state, now) = (&mut self.script.state, self.bounds.now);
        if !holds(&state.at(now), Some(ValueType::SortedSet))? {
            self.ranking = None;
            return Ok(Ranked::default());
        }
        if state.is_excerpt() {
            let ranking = self.around.ranking.as_ref();
            self.around.shortage.ranking |= ranking.is_none();
            return Ok(ranking.map(|it| it.answer(query)).unwrap_or_default());
        }
        let ranking = self.ranking.get_or_insert_with(|| {
            self.aside.restore(state);
            ranking_of(&state.at(now))
        });
        Ok(ranking.answer(query))
    }
}
