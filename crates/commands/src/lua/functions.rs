//! What the functions of the library share.

use std::rc::Rc;

use mlua::{Error, Lua, Table};

use super::meter::ScriptMeter;

/// The name of every script in Lua's messages, as in Redis.
pub(super) const CHUNK: &str = "@user_script";

/// The line of the script that is running.
pub(super) fn line(lua: &Lua) -> Option<usize> {
    let of_level = |level| {
        lua.inspect_stack(level, |frame| {
            frame
                .current_line()
                .filter(|_| frame.source().source.as_deref() == Some(CHUNK))
        })
    };
    (0..16).map_while(of_level).flatten().next()
}

/// An error of a library function, with its place as Lua's own functions give it.
pub(super) fn raised(lua: &Lua, text: impl std::fmt::Display) -> Error {
    Error::runtime(match line(lua) {
        Some(line) => format!("user_script:{line}: {text}"),
        None => text.to_string(),
    })
}

/// Adds a function that needs the meter to a table.
pub(super) fn add<A: mlua::FromLuaMulti, R: mlua::IntoLuaMulti>(
    (lua, meter): (&Lua, &Rc<ScriptMeter>),
    (table, name): (&Table, &str),
    function: impl Fn(&Lua, &ScriptMeter, A) -> mlua::Result<R> + 'static,
) -> mlua::Result<()> {
    let meter = meter.clone();
    table.raw_set(
        name,
        lua.create_function(move |lua, args| function(lua, &meter, args))?,
    )
}
