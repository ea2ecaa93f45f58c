//! Channels and patterns, each with what belongs to it.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;

use crate::executor::glob;

/// Each kind has its own namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum TopicKind {
    Channel,
    Pattern,
    /// A channel of `SPUBLISH`. No pattern matches it.
    Shard,
    /// A channel of Sentinel. Only the subscriber's own node publishes to it, so no other node learns of it.
    Event,
}

/// A channel, or a pattern of channels.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ChannelTopic {
    pub kind: TopicKind,
    pub name: Bytes,
}

#[derive(Debug, Default)]
pub(super) struct Topics<T>(BTreeMap<TopicKind, HashMap<Bytes, T>>);

impl TopicKind {
    /// The topic of this kind and name.
    pub fn named(self, name: Bytes) -> ChannelTopic {
        ChannelTopic { kind: self, name }
    }
}

impl ChannelTopic {
    /// About the memory of a subscription.
    pub(super) fn bytes(&self) -> usize {
        320 + self.name.len()
    }

    /// A copy to keep. A slice would keep its whole command alive.
    pub(super) fn detached(&self) -> Self {
        self.kind.named(Bytes::copy_from_slice(&self.name))
    }
}

impl<T> Topics<T> {
    /// The table of this topic's kind.
    pub(super) fn like(&mut self, topic: &ChannelTopic) -> &mut HashMap<Bytes, T> {
        self.0.entry(topic.kind).or_default()
    }

    pub(super) fn get(&self, topic: &ChannelTopic) -> Option<&T> {
        self.0.get(&topic.kind)?.get(&topic.name)
    }

    pub(super) fn count(&self, kind: TopicKind) -> usize {
        self.0.get(&kind).map_or(0, HashMap::len)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = (ChannelTopic, &T)> {
        self.0.iter().flat_map(|(kind, table)| {
            table
                .iter()
                .map(|(name, value)| (kind.named(name.clone()), value))
        })
    }

    /// Whether a topic gets messages from other nodes.
    pub(super) fn needs_links(&self) -> bool {
        (self.0.iter()).any(|(kind, table)| *kind != TopicKind::Event && !table.is_empty())
    }

    /// The entry of a channel, and then those of the patterns that it fits.
    pub(super) fn matching<'a>(
        &'a self,
        channel: &'a ChannelTopic,
    ) -> impl Iterator<Item = (Option<&'a Bytes>, &'a T)> {
        let patterns = self.0.get(&TopicKind::Pattern);
        let patterns = patterns.filter(|_| channel.kind != TopicKind::Shard);
        let fitting = (patterns.into_iter().flatten())
            .filter(|(pattern, _)| glob::matches(pattern, &channel.name));
        let own = self.get(channel).map(|value| (None, value));
        own.into_iter()
            .chain(fitting.map(|(pattern, value)| (Some(pattern), value)))
    }
}
