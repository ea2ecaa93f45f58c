//! The library `bit`, on signed numbers of 32 bits.

use mlua::{Lua, Table, Variadic};

type Unary = fn(i32) -> i32;
type Binary = fn(i32, i32) -> i32;
type Shift = fn(i32, u32) -> i32;

/// Any number wraps around, as in `LuaBitOp`.
fn bits(number: f64) -> i32 {
    let [a, b, c, d, ..] = (number + 6_755_399_441_055_744.0).to_le_bytes();
    i32::from_le_bytes([a, b, c, d])
}

pub(super) fn library(lua: &Lua) -> mlua::Result<Table> {
    let bit = lua.create_table()?;
    let of_one: [(&str, Unary); 3] = [
        ("tobit", |a| a),
        ("bnot", |a| !a),
        ("bswap", i32::swap_bytes),
    ];
    for (name, operation) in of_one {
        bit.raw_set(
            name,
            lua.create_function(move |_, a| Ok(operation(bits(a))))?,
        )?;
    }
    let of_many: [(&str, Binary); 3] = [
        ("band", |a, b| a & b),
        ("bor", |a, b| a | b),
        ("bxor", |a, b| a ^ b),
    ];
    for (name, operation) in of_many {
        let fold = move |_: &Lua, (first, rest): (f64, Variadic<f64>)| {
            Ok(rest.into_iter().map(bits).fold(bits(first), operation))
        };
        bit.raw_set(name, lua.create_function(fold)?)?;
    }
    let shifts: [(&str, Shift); 5] = [
        ("lshift", i32::wrapping_shl),
        ("rshift", |a, by| {
            a.cast_unsigned().wrapping_shr(by).cast_signed()
        }),
        ("arshift", i32::wrapping_shr),
        ("rol", i32::rotate_left),
        ("ror", i32::rotate_right),
    ];
    for (name, shift) in shifts {
        bit.raw_set(
            name,
            lua.create_function(move |_, (a, by)| Ok(shift(bits(a), bits(by).cast_unsigned())))?,
        )?;
    }
    let hex = |_: &Lua, (number, length): (f64, Option<f64>)| {
        let (length, all) = (length.map_or(8, bits), format!("{:08x}", bits(number)));
        let (_, digits) = all.split_at(8 - length.unsigned_abs().min(8) as usize);
        Ok(if length < 0 {
            digits.to_uppercase()
        } else {
            digits.to_owned()
        })
    };
    bit.raw_set("tohex", lua.create_function(hex)?)?;
    Ok(bit)
}
