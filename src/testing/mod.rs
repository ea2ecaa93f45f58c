//! Fakes of replicas, engines and nodes for the tests of actors.

pub(crate) mod fake;
pub(crate) mod fake_engine;
pub(crate) mod fake_node;
