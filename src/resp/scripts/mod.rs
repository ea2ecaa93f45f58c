//! `EVAL` on the ring: decides where a script runs.

mod eval;
