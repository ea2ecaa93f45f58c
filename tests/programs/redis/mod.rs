//! The listener for Redis clients, beside Debian's `redis-server` and with `redis-cli`.

mod cli;
mod compared;
mod conversations;
mod doctor;
mod import;
mod lua_libraries;
mod mixed;
mod moving;
mod shard;
mod upgrade;
