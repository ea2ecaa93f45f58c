//! Keys that sites share. Only their home decides them, and each other site keeps a copy in its own shard.
//!
//! The leader of the home writes the effects on shared keys to an *outbox*, as whole requests. The leader of each other
//! site *pulls* them, and applies each *shipment* in one entry of its log. A node only carries the encoded messages.
//!
//! | file | job |
//! |---|---|
//! | `access.rs` | which keys a request may reach, and the effects that go to the outbox |
//! | `exchange.rs` | what a leader asks each site for, and who has which records |
//! | `upkeep.rs` | closes and opens [spans](crate::span_table), and trims the outbox |
//! | `shipping.rs`, `copy.rs` | the answer to a pull |
//! | `intake.rs` | applies shipments, and installs a finished copy |

mod access;
mod copy;
mod exchange;
mod intake;
mod messages;
mod shipping;
mod upkeep;

pub(crate) use self::exchange::SiteExchange;
pub use self::messages::SharingProgress;
