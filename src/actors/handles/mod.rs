//! What `http` may call.
//!
//! A handle forwards to actors and gathers their answers. Only `http` and `node` depend on this
//! room, but the fields of a status are JSON that users rely on.

pub mod admin_handle;
pub mod cluster_query;
pub mod guest_door;
pub mod heartbeat;
pub mod node_statistics;
pub mod past_figures;
pub mod peer_handle;
pub mod rate_history;
pub mod site_admin;
pub mod site_handle;
pub mod site_owner;
pub mod stop_safety;
mod vitals;
pub mod watcher;
