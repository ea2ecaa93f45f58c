//! The faults of a run without its clients and its checker, for a simulation that has its own.

use std::cell::RefCell;
use std::path::Path;

use tokio::time::Instant;

use super::faults::Faults;
use super::operator::until_all_up;
use super::recorder::Recorder;
use super::{VerifyOptions, until_at_rest};
use crate::Error;
use crate::harness::Cluster;
use crate::terminal::Streams;

impl VerifyOptions {
    /// Injects the faults, records them in a file, and waits until the cluster is at rest. Returns how many have had an
    /// effect.
    pub async fn inject_faults(
        &self,
        cluster: &mut Cluster,
        history: &Path,
        streams: &mut Streams<'_>,
    ) -> Result<usize, Error> {
        let recorder = RefCell::new(Recorder::create(history)?);
        until_all_up(cluster).await;
        let faults = Faults {
            cluster,
            recorder: &recorder,
            streams,
            disks_lost_by: &mut Vec::new(),
            are_planned: false,
        };
        let stuck = faults.run(&self.schedule(), Instant::now()).await?;
        if let Some(why) = until_at_rest(cluster, stuck).await.restless.pop() {
            return Err(Error::Site(why));
        }
        cluster.ready().await?;
        let mut recorder = recorder.into_inner();
        recorder.finish()?;
        let faults = recorder.history.faults.iter();
        Ok(faults.filter(|it| it.had_effect).count())
    }
}
