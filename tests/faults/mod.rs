//! Real nodes that are killed, stopped, copied and damaged.

mod all_clear;
mod backup;
mod copies;
mod corruption;
mod cut_logs;
mod durability;
mod following;
mod hints;
mod liveness;
mod recovery;
mod safe_stop;
mod shard_damage;
mod sites;
mod undo;
