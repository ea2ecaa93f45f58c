//! Links the Lua interpreter that `build.rs` corrects and compiles. Its interface is the crate `mlua`.

use mlua_sys as _;
