//! The arguments of a library function, checked as Lua's own functions check theirs.

use std::fmt::Display;
use std::rc::Rc;

use mlua::{Error, Lua, LuaString, Table, Value, Variadic};

use super::functions::{add, raised};
use super::meter::ScriptMeter;

/// Lua's limit on the arguments and results of one call.
const MAX_VALUES: usize = 8000;

pub(super) type LibraryFunction = fn(&LibraryCall<'_>) -> mlua::Result<Vec<Value>>;

/// One call. Its arguments are numbered from 1.
pub(super) struct LibraryCall<'a> {
    pub(super) lua: &'a Lua,
    pub(super) meter: &'a ScriptMeter,
    pub(super) args: &'a [Value],
    pub(super) name: &'static str,
}

pub(super) fn library(
    lua: &Lua,
    meter: &Rc<ScriptMeter>,
    functions: &[(&'static str, LibraryFunction)],
) -> mlua::Result<Table> {
    let table = lua.create_table()?;
    for &(name, function) in functions {
        let run = move |lua: &Lua, meter: &ScriptMeter, args: Variadic<Value>| {
            let call = LibraryCall {
                lua,
                meter,
                args: &args,
                name,
            };
            function(&call).map(Variadic::from)
        };
        add((lua, meter), (&table, name), run)?;
    }
    Ok(table)
}

impl LibraryCall<'_> {
    pub(super) fn error(&self, text: impl Display) -> Error {
        raised(self.lua, text)
    }

    pub(super) fn bad_argument(&self, place: usize, why: impl Display) -> Error {
        self.error(format!("bad argument #{place} to '{}' ({why})", self.name))
    }

    fn expected(&self, place: usize, wanted: &str) -> Error {
        let got = self
            .args
            .get(place - 1)
            .map_or("no value", Value::type_name);
        self.bad_argument(place, format!("{wanted} expected, got {got}"))
    }

    fn value(&self, place: usize) -> Value {
        self.args.get(place - 1).cloned().unwrap_or_default()
    }

    pub(super) fn string(&self, place: usize) -> mlua::Result<LuaString> {
        let text = self.lua.coerce_string(self.value(place))?;
        text.ok_or_else(|| self.expected(place, "string"))
    }

    pub(super) fn number(&self, place: usize) -> mlua::Result<f64> {
        let number = self.lua.coerce_number(self.value(place))?;
        number.ok_or_else(|| self.expected(place, "number"))
    }

    /// The argument is required unless it has a default.
    #[expect(
        clippy::cast_possible_truncation,
        reason = "Lua drops the fraction too"
    )]
    pub(super) fn integer(&self, place: usize, default: Option<i64>) -> mlua::Result<i64> {
        match default {
            Some(default) if self.value(place).is_nil() => Ok(default),
            _ => Ok(self.number(place)? as i64),
        }
    }

    /// Adds a result, if Lua can take it.
    pub(super) fn push(&self, results: &mut Vec<Value>, value: Value) -> mlua::Result<()> {
        if self.args.len() + results.len() >= MAX_VALUES {
            return Err(self.error("stack overflow (too many results)"));
        }
        results.push(value);
        Ok(())
    }

    /// Appends to a string that is built outside Lua's memory.
    pub(super) fn append(&self, out: &mut Vec<u8>, bytes: &[u8]) -> mlua::Result<()> {
        self.meter.check_size(out.len() + bytes.len())?;
        out.extend_from_slice(bytes);
        Ok(())
    }

    pub(super) fn new_string(&self, bytes: &[u8]) -> mlua::Result<Value> {
        self.lua.create_string(bytes).map(Value::String)
    }
}
