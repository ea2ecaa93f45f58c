//! Channels and patterns, each with what belongs to it.

use std::collections::HashMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::executor::glob;

/// A channel, or a pattern of channels.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ChannelTopic {
    pub is_pattern: bool,
    pub name: Bytes,
}

#[derive(Debug)]
pub(super) struct Topics<T> {
    pub(super) channels: HashMap<Bytes, T>,
    pub(super) patterns: HashMap<Bytes, T>,
}

impl ChannelTopic {
    /// About the memory of a subscription.
    pub(super) fn bytes(&self) -> usize {
        320 + self.name.len()
    }
}

impl<T> Default for Topics<T> {
    fn default() -> Self {
        let (channels, patterns) = Default::default();
        Self { channels, patterns }
    }
}

impl<T> Topics<T> {
    /// The table of this topic's kind.
    pub(super) fn like(&mut self, topic: &ChannelTopic) -> &mut HashMap<Bytes, T> {
        if topic.is_pattern {
            &mut self.patterns
        } else {
            &mut self.channels
        }
    }

    pub(super) fn all(&self) -> impl Iterator<Item = (ChannelTopic, &T)> {
        let tables = [(false, &self.channels), (true, &self.patterns)].into_iter();
        tables.flat_map(|(is_pattern, table)| {
            let topic = move |name: &Bytes| ChannelTopic {
                is_pattern,
                name: name.clone(),
            };
            table.iter().map(move |(name, value)| (topic(name), value))
        })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.channels.is_empty() && self.patterns.is_empty()
    }

    /// The entry of a channel, and then those of the patterns that it fits.
    pub(super) fn matching<'a>(
        &'a self,
        channel: &'a [u8],
    ) -> impl Iterator<Item = (Option<&'a Bytes>, &'a T)> {
        let fitting = self
            .patterns
            .iter()
            .filter(|(pattern, _)| glob::matches(pattern, channel));
        let own = self.channels.get(channel).map(|value| (None, value));
        own.into_iter()
            .chain(fitting.map(|(pattern, value)| (Some(pattern), value)))
    }
}
