//! What the clients of strong keys and of queues know of their run, and when they take their turns.

use std::cell::RefCell;
use std::time::Duration;

use quorate_check::history::micros;
use quorate_check::random::Random;
use tokio::time::sleep;

use crate::harness::Endpoints;
use crate::verify::VerifyOptions;
use crate::verify::recorder::Recorder;

/// Every second pause ends at a multiple of this many microseconds, so that even a few clients race.
const BEAT_MICROS: u64 = 40_000;

#[derive(Clone, Copy)]
pub(in crate::verify) struct ClientSetting<'a> {
    pub(in crate::verify) options: &'a VerifyOptions,
    pub(in crate::verify) endpoints: &'a Endpoints,
    pub(in crate::verify) recorder: &'a RefCell<Recorder>,
}

impl ClientSetting<'_> {
    pub(super) fn random(&self, session: u32) -> Random {
        let seed = (u64::from(session) + 1).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        Random::new(self.options.seed ^ seed)
    }

    /// Waits for a client's next turn, and returns its node.
    pub(super) async fn next_turn(
        &self,
        session: u32,
        pause: Duration,
        random: &mut Random,
    ) -> Option<String> {
        let mut pause = micros(pause * self.options.pause_factor);
        if random.below(2) == 0 {
            let now = self.recorder.borrow().now();
            pause = (now + pause).next_multiple_of(BEAT_MICROS) - now;
        }
        sleep(Duration::from_micros(pause)).await;
        let endpoints = self.endpoints.borrow();
        endpoints.iter().cycle().nth(session as usize).cloned()
    }
}
