//! Quorate together with other programs: Redis and its client, the tools of the manual, Consul and
//! etcd as sources of imports, libfaketime, Porcupine and earlier releases.
//!
//! Needs root, and what `make tools` installs.

mod advice;
mod clocks;
mod manual;
mod moving_in;
mod old_backups;
mod porcupine;
mod redis;
mod secrets;
mod terminals;
