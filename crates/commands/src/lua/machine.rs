//! One Lua state, with its library and its compiled scripts.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use mlua::chunk::ChunkMode;
use mlua::{
    Error, Function, HookTriggers, Lua, LuaOptions, LuaString, StdLib, Table, Value, Variadic,
    VmState,
};

use super::functions::{CHUNK, add, line, raised};
use super::meter::ScriptMeter;
use super::values::{ReplyEncoder, arguments, to_lua};
use super::{
    COMPILED_BYTES, NO_MEMORY, Ran, bit, json, msgpack, parameters, patterns, sha1_hex, structs,
};
use crate::arguments::Parsed;
use crate::dynamo::command::{LuaCall, ScriptLimit};
use crate::encoder::RespVersion;
use crate::reply::{REDIS_VERSION, RespReply, UNSUPPORTED};

/// The time is checked after so many instructions.
const STEPS: u32 = 32;

/// The memory of one element of a list.
const ELEMENT_BYTES: usize = 16;

/// The longest text of an error.
const ERROR_BYTES: usize = 4096;

/// Runs a command of a script.
pub type CommandSender<'a> = dyn FnMut(Vec<Bytes>) -> Ran<RespReply> + 'a;

/// The error of a command, which `redis.call` raises.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct CommandFailed(String);

pub(crate) struct LuaMachine {
    meter: Rc<ScriptMeter>,
    redis: Table,
    globals: Table,
    /// Calls a script, and returns whether it has succeeded, and its result or its error.
    main: Function,
    compiled: (Table, usize),
    /// Compiled scripts are dropped when their sources have this size.
    compiled_bytes: usize,
    lua: Lua,
}

impl LuaMachine {
    pub(crate) fn new() -> Ran<Self> {
        Self::keeping(COMPILED_BYTES)
    }

    pub(super) fn keeping(compiled_bytes: usize) -> Ran<Self> {
        Self::build(compiled_bytes).or(Err(NO_MEMORY))
    }

    pub(super) fn used_bytes(&self) -> usize {
        self.lua.used_memory()
    }

    /// Stops any script that still runs at this moment, whatever time it has left to compute.
    pub(crate) fn set_deadline(&self, deadline: Instant) {
        self.meter.deadline.set(Some(deadline));
    }

    fn build(compiled_bytes: usize) -> mlua::Result<Self> {
        let lua = Lua::new_with(
            StdLib::TABLE | StdLib::STRING | StdLib::MATH,
            LuaOptions::new(),
        )?;
        let meter = Rc::<ScriptMeter>::default();
        let redis = redis_library(&lua, &meter)?;
        let parts = (
            host(&lua, &meter)?,
            &redis,
            json::library(&lua, &meter)?,
            bit::library(&lua)?,
            parameters::library(&lua, &meter, msgpack::FUNCTIONS)?,
            parameters::library(&lua, &meter, structs::FUNCTIONS)?,
        );
        let (globals, main) = lua
            .load(include_str!("library.lua"))
            .set_name("=library")
            .call(parts)?;
        let checked = meter.clone();
        let every = HookTriggers::new().every_nth_instruction(STEPS);
        lua.set_hook(every, move |_, _| {
            checked.check().map(|()| VmState::Continue)
        })?;
        let compiled = (lua.create_table()?, 0);
        Ok(Self {
            meter,
            redis,
            globals,
            main,
            compiled,
            compiled_bytes,
            lua,
        })
    }

    /// Returns a function that gives the running script more time to compute.
    pub(crate) fn time_extender(&self) -> impl Fn(Duration) + use<> {
        let meter = self.meter.clone();
        move |time| meter.extend(time)
    }

    /// The function of a script, or the reply that says why it has none.
    pub(crate) fn compile(&mut self, source: &[u8]) -> Ran<Parsed<Function>> {
        match self.try_compile(source) {
            Ok(function) => Ok(Ok(function)),
            Err(Error::SyntaxError { message, .. }) => Ok(Err(RespReply::error(format!(
                "ERR Error compiling script (new function): {message}"
            )))),
            Err(_) => Err(NO_MEMORY),
        }
    }

    fn try_compile(&mut self, source: &[u8]) -> mlua::Result<Function> {
        let name = self.lua.create_string(source)?;
        if let Some(function) = self.compiled.0.raw_get(&name)? {
            return Ok(function);
        }
        if self.compiled.1 > self.compiled_bytes {
            self.compiled = (self.lua.create_table()?, 0);
        }
        // The flags of a first line such as `#!lua flags=no-writes` are ignored.
        let text = source
            .strip_prefix(b"#!")
            .map_or_else(|| source.to_vec(), |rest| [b"--", rest].concat());
        let chunk = self
            .lua
            .load(text)
            .set_name(CHUNK)
            .set_mode(ChunkMode::Text);
        let function = chunk
            .set_environment(self.globals.raw_get("_G")?)
            .into_function()?;
        self.compiled.0.raw_set(name, &function)?;
        self.compiled.1 += 128 + source.len();
        Ok(function)
    }

    /// Runs a script with this memory, subtracts what it has computed from the time, and encodes its reply.
    pub(crate) fn run(
        &mut self,
        call: &LuaCall,
        (time, memory): (&mut Duration, usize),
        send: &mut CommandSender<'_>,
    ) -> Ran<Bytes> {
        self.meter.start(*time, memory);
        if let Some(seed) = call.seed {
            // Its commands draw with the seed itself.
            self.meter.random.borrow_mut().seed(!seed);
        }
        let version = if call.is_resp3 {
            RespVersion::Three
        } else {
            RespVersion::Two
        };
        let (script, mut out) = (self.compile(&call.source)?, BytesMut::new());
        let outcome = match script {
            Ok(script) => self
                .call(&script, call, send)
                .and_then(|result| match result {
                    Ok(value) => ReplyEncoder {
                        meter: &self.meter,
                        version,
                        out: &mut out,
                    }
                    .encode(&value, 0),
                    Err((why, line)) => {
                        let place = line.map_or_default(|line| format!(", on {CHUNK}:{line}"));
                        let reply = RespReply::error(format!(
                            "{why} script: {}{place}.",
                            sha1_hex(&call.source)
                        ));
                        version.encode(reply, &mut out);
                        Ok(())
                    }
                }),
            Err(reply) => {
                version.encode(reply, &mut out);
                Ok(())
            }
        };
        *time = self.meter.left();
        self.meter
            .stopped()
            .map_or_else(|| outcome.map(|()| out.freeze()).or(Err(NO_MEMORY)), Err)
    }

    /// The script's result, or the text and the line of its error.
    fn call(
        &self,
        script: &Function,
        call: &LuaCall,
        send: &mut CommandSender<'_>,
    ) -> mlua::Result<Result<Value, (String, Option<usize>)>> {
        let (lua, meter, send) = (&self.lua, &*self.meter, RefCell::new(send));
        meter.check()?;
        meter.check_size(call.args.iter().map(|arg| 48 + arg.len()).sum())?;
        let limit = lua.used_memory() + meter.memory.get();
        for (name, words) in [("KEYS", &call.keys), ("ARGV", &call.args)] {
            let list = lua.create_table_with_capacity(words.len(), 0)?;
            words
                .iter()
                .try_for_each(|word| list.raw_push(lua.create_string(word)?))?;
            self.globals.raw_set(name, list)?;
        }
        let command = |lua: &Lua, args: Variadic<Value>, raises: bool| {
            meter.check()?;
            let reply = match arguments(args, meter)? {
                Ok(args) => send.borrow_mut()(args).map_err(|why| meter.stop(why))?,
                Err(reply) => reply,
            };
            (meter.was_refused).update(|was| was || reply.is_unsupported());
            match reply {
                RespReply::Error(text) if raises => {
                    Err(Error::external(CommandFailed(text.into())))
                }
                reply => to_lua(lua, reply, meter.is_resp3.get()),
            }
        };
        let (has_succeeded, result): (bool, Value) = lua.scope(|scope| {
            for (name, raises) in [("call", true), ("pcall", false)] {
                self.redis.raw_set(
                    name,
                    scope.create_function(move |lua, args| command(lua, args, raises))?,
                )?;
            }
            lua.set_memory_limit(limit)?;
            let outcome = self.main.call(script);
            lua.set_memory_limit(0)?;
            outcome
        })?;
        match result {
            _ if has_succeeded => Ok(Ok(result)),
            Value::Table(located) => Ok(Err((located.raw_get(1)?, located.raw_get(2)?))),
            // Lua calls no handler without memory.
            _ => Err(meter.exceed(ScriptLimit::Memory)),
        }
    }
}

/// Turns an error that a script has caught into a value of Lua, unless it must not be caught.
fn caught(lua: &Lua, meter: &ScriptMeter, why: Value) -> mlua::Result<Value> {
    meter.check()?;
    let mut error = match &why {
        Value::String(text) if text.as_bytes() == b"not enough memory" => {
            return Err(meter.exceed(ScriptLimit::Memory));
        }
        Value::Error(error) => &**error,
        _ => return Ok(why),
    };
    while let Error::CallbackError { cause, .. } = error {
        error = cause;
    }
    if let Some(CommandFailed(text)) = error.downcast_ref() {
        return to_lua(lua, RespReply::error(text.clone()), false);
    }
    match error {
        Error::MemoryError(_) => Err(meter.exceed(ScriptLimit::Memory)),
        Error::RuntimeError(text) => lua.create_string(text).map(Value::String),
        other => lua.create_string(other.to_string()).map(Value::String),
    }
}

/// The text and the line of an error that ends a script.
fn located(lua: &Lua, meter: &ScriptMeter, why: Value) -> mlua::Result<Table> {
    let (start, text) = match caught(lua, meter, why) {
        Ok(Value::Table(table)) => ("", table.raw_get::<Option<LuaString>>("err").ok().flatten()),
        Ok(other) => ("ERR ", lua.coerce_string(other)?),
        Err(_stopped) => ("", None),
    };
    let text = text.map(|text| {
        let bytes = text.as_bytes();
        let text = String::from_utf8_lossy(bytes.get(..ERROR_BYTES).unwrap_or(&bytes));
        // A refusal stays loud if the script catches it and raises it again.
        match (text.split_once(UNSUPPORTED)).filter(|_| meter.was_refused.get()) {
            Some((place, why))
                if place.is_empty() || place.starts_with(CHUNK.trim_start_matches('@')) =>
            {
                format!("{UNSUPPORTED}{why}")
            }
            Some(_) | None => format!("{start}{text}"),
        }
    });
    let located = lua.create_sequence_from([text.as_deref().unwrap_or("ERR unknown error")])?;
    located.raw_push(line(lua)).map(|()| located)
}

/// The functions that `library.lua` needs.
fn host(lua: &Lua, meter: &Rc<ScriptMeter>) -> mlua::Result<Table> {
    let (host, own) = (lua.create_table()?, (lua, meter));
    add(own, (&host, "caught"), caught)?;
    add(own, (&host, "located"), located)?;
    add(own, (&host, "rehearse"), patterns::rehearse)?;
    add(own, (&host, "check_length"), |_, meter, length: usize| {
        meter.check_size(length.saturating_mul(ELEMENT_BYTES))
    })?;
    add(own, (&host, "randomseed"), |_, meter, seed: f64| {
        meter.random.borrow_mut().seed(seed.to_bits());
        Ok(())
    })?;
    add(
        own,
        (&host, "random"),
        |lua, meter, limits: (Option<i64>, Option<i64>)| {
            let mut random = meter.random.borrow_mut();
            let (low, high) = match limits {
                (Some(low), Some(high)) => (low, high),
                (Some(high), None) => (1, high),
                (None, _) => return Ok(Value::Number(random.f64())),
            };
            if low > high {
                return Err(raised(lua, "bad argument to 'random' (interval is empty)"));
            }
            Ok(Value::Integer(random.i64(low..=high)))
        },
    )?;
    Ok(host)
}

fn redis_library(lua: &Lua, meter: &Rc<ScriptMeter>) -> mlua::Result<Table> {
    let (redis, own) = (lua.create_table()?, (lua, meter));
    add(
        own,
        (&redis, "sha1hex"),
        |lua, meter, args: Variadic<Value>| {
            meter.check()?;
            let [value] = &args[..] else {
                return Err(Error::external(CommandFailed(
                    "ERR wrong number of arguments".to_owned(),
                )));
            };
            // Any value but a string or a number counts as empty.
            let text = lua.coerce_string(value.clone())?;
            Ok(text.map_or_else(|| sha1_hex(b""), |text| sha1_hex(&text.as_bytes())))
        },
    )?;
    add(own, (&redis, "setresp"), |_, meter, version: f64| {
        if ![2.0, 3.0].contains(&version) {
            return Err(Error::external(CommandFailed(
                "ERR RESP version must be 2 or 3.".to_owned(),
            )));
        }
        meter.is_resp3.set(version > 2.0);
        Ok(())
    })?;
    redis.raw_set("REDIS_VERSION", REDIS_VERSION)?;
    redis.raw_set("REDIS_VERSION_NUM", 0x07_00_0f)?;
    Ok(redis)
}
