//! The first write of an imported line, and the lines that are parts of a huge key.

use super::Import;
use super::line::Step;
use crate::actors::requests::handle::NodeHandle;
use crate::actors::requests::request::{Failure, Read, ReadAnswer};
use crate::dynamo::key::Key;
use crate::dynamo::record::{OtherValues, Wanted};
use crate::dynamo::update::{RefusalKind, WriteOp};
use crate::dynamo::version::Clock;
use crate::http::api_error::{ApiError, Code};
use crate::wire::export::Imported;

const NOT_UNBOUNDED: &str = "The line is a part of a key with over 100000 entries or 8 MiB. Such a key needs a prefix of \
    `quorate strong set` that no other site shares";

impl Import {
    /// Refuses a part, also an empty one, unless its key may become huge.
    pub(super) fn check_part(&self, key: &Key, from: Option<u32>) -> Result<(), ApiError> {
        let key = key.as_bytes();
        if from.is_some() && !self.is_on_shard(key) {
            return Err(Code::TooManyEntries.saying(NOT_UNBOUNDED.to_owned()));
        }
        Ok(())
    }

    /// Adds a later part to whatever its key has. The first part has decided whether the key is imported.
    pub(super) async fn add_part(
        &self,
        node: &NodeHandle,
        key: &Key,
        step: Step<'_>,
    ) -> Result<Imported, Failure> {
        if !self.is_dry_run {
            let mut write = self.put(key, &[], step, Clock::default());
            if let WriteOp::Change(change) = &mut write.operation.op {
                change.others = OtherValues::MustFit;
            }
            node.write(write).await?;
        }
        Ok(Imported::Merged)
    }

    /// The values of a key, or its head if it is huge.
    pub(super) async fn stored(&self, node: &NodeHandle, key: &Key) -> Result<ReadAnswer, Failure> {
        match node
            .read(Read::whole(key.clone(), self.options.clone()))
            .await
        {
            Err(Failure::Huge(_)) => self.head(node, key).await,
            found => found,
        }
    }

    async fn head(&self, node: &NodeHandle, key: &Key) -> Result<ReadAnswer, Failure> {
        let read = Read {
            wanted: Wanted::Entries(Vec::new()),
            ..Read::whole(key.clone(), self.options.clone())
        };
        node.read(read).await
    }

    /// Writes the value if the key has none. A dry run only reads whether it has one.
    pub(super) async fn create(
        &self,
        node: &NodeHandle,
        key: &Key,
        step: Step<'_>,
    ) -> Result<(), Failure> {
        let found = if self.is_dry_run {
            Some(self.stored(node, key).await?)
        } else {
            match node.write(self.step(key, step, None)).await {
                Err(Failure::Huge(of)) => {
                    let head = self.head(node, key).await?;
                    Some(
                        Some(head)
                            .filter(|it| it.state.is_live())
                            .ok_or(Failure::Huge(of))?,
                    )
                }
                written => written.map(|_| None)?,
            }
        };
        match found.filter(|it| it.state.is_live()) {
            Some(found) => Err(Failure::Refused(
                RefusalKind::ConditionFailed.of(found.state),
                found.acks,
            )),
            None => Ok(()),
        }
    }
}
