//! Compiles the Lua 5.1 of the crate `lua-src`, with corrections.
//!
//! Redis's other corrections do not apply. `lua-src` checks the stack of vararg calls, `unpack` is
//! guarded, and a script is too short to overflow the lexer. `cjson`, `cmsgpack`, `struct` and
//! `bit` are Rust. No script can load code, set a finaliser or change a basic type's metatable.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

type Outcome<T> = Result<T, Box<dyn Error>>;

/// A file, a text that it has exactly once, and its replacement.
const CORRECTIONS: [(&str, &str, &str); 4] = [
    // Lua hashes at most 32 bytes of a string, so long ones that differ elsewhere take quadratic time.
    ("lstring.c", "step = (l>>5)+1;", "step = 1;"),
    // The parser keeps the chunk's name where the collector does not look (CVE-2025-49844).
    (
        "lparser.c",
        "luaX_setinput(L, &lexstate, z, luaS_new(L, name));",
        "setsvalue2s(L, L->top, luaS_new(L, name)); incr_top(L);\n\
         luaX_setinput(L, &lexstate, z, rawtsvalue(L->top - 1));",
    ),
    (
        "lparser.c",
        "return funcstate.f;",
        "L->top--; return funcstate.f;",
    ),
    // The least integer as an index overflows (CVE-2025-46817).
    (
        "ltable.c",
        "cast(unsigned int, key-1) <",
        "cast(unsigned int, key)-1u <",
    ),
];

fn main() -> Outcome<()> {
    if env::args().len() > 1 {
        let mut plain = lua_src::Build::new();
        return plain.opt_level("0").try_build(lua_src::Lua51).map(drop);
    }
    println!("cargo::rerun-if-changed=build.rs");
    let out = PathBuf::from(env::var("OUT_DIR")?);
    let mut files = Vec::new();
    for entry in fs::read_dir(sources(&out.join("plain"))?)? {
        let entry = entry?;
        let copy = out.join(entry.file_name());
        fs::write(&copy, corrected(&entry.path())?)?;
        if copy.extension().is_some_and(|it| it == "c") {
            files.push(copy);
        }
    }
    files.sort();
    let mut build = cc::Build::new();
    if env::var_os("CARGO_CFG_DEBUG_ASSERTIONS").is_some() {
        build.define("LUA_USE_APICHECK", None);
    }
    build.files(files).define("LUA_USE_POSIX", None);
    // The linker may see this library before `mlua`, which calls it.
    build.link_lib_modifier("+whole-archive");
    Ok(build.warnings(false).try_compile("lua")?)
}

/// The directory of the C files. `lua-src` does not tell it, but its compiler does. So this program runs
/// itself for a plain build, with the flag that lists the inputs of each object.
fn sources(out: &Path) -> Outcome<PathBuf> {
    let flags = env::var("CFLAGS").unwrap_or_default() + " -MMD";
    let mut plain = Command::new(env::current_exe()?);
    plain.arg("plain").env("OUT_DIR", out).env("CFLAGS", flags);
    if !plain.status()?.success() {
        return Err("Lua does not compile; install a C compiler".into());
    }
    for entry in fs::read_dir(out.join("lib"))? {
        let path = entry?.path();
        if path.to_string_lossy().ends_with("lapi.d") {
            let rule = fs::read_to_string(path)?.replace("\\\n", "");
            let inputs = rule.split_once(": ").map(|(_object, inputs)| inputs);
            if let Some((directory, _)) = inputs.and_then(|it| it.split_once("/lapi.c")) {
                return Ok(directory.trim().replace("\\ ", " ").into());
            }
        }
    }
    Err("the C compiler has not listed the sources of Lua; it must know -MMD".into())
}

fn corrected(path: &Path) -> Outcome<String> {
    let mut text = fs::read_to_string(path)?;
    for (file, old, new) in CORRECTIONS.iter().filter(|it| path.ends_with(it.0)) {
        if text.matches(old).count() != 1 {
            return Err(format!("{file} does not have `{old}` exactly once").into());
        }
        text = text.replace(old, new);
    }
    Ok(text)
}
