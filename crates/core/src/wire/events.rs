//! The events that members remember, and the timeline of the whole cluster that `quorate events` prints.

use serde::{Deserialize, Serialize};

/// The path at which a node serves the events that it remembers.
pub const EVENTS_PATH: &str = "/peer/v1/events";
/// The path at which a node takes copies of the acts that another member has recorded.
pub const KEEP_EVENTS_PATH: &str = "/peer/v1/events/keep";

/// Each group has its own share of a node's journal, so frequent events do not push out those of another group.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EventGroup {
    /// A change of the members, the rules, the sites or a setting, or a move of partitions.
    Change,
    /// A flush or an undo.
    Flush,
    /// The start or the stop of a node, or a change of its state.
    Process,
    /// The beginning or the end of something that is wrong.
    Failure,
    /// Repairs, hints and counts. A group of a later release is read as this one.
    #[default]
    #[serde(other)]
    Routine,
}

/// The client or the operator that has asked for an act.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct Requester {
    /// The name of the token, if the listener has tokens.
    pub token: Option<String>,
    /// The IP address from which the request came.
    pub address: Option<String>,
}

/// The text of an event with a key prefix in it. Only a token that may read the prefix is shown this text.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PrivateText {
    pub prefix: String,
    pub text: String,
}

/// Something that has happened. Events are ordered by their time.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterEvent {
    /// The cluster's time, in milliseconds since 1970.
    pub time_ms: u64,
    /// The node that has recorded the event.
    pub node: String,
    pub group: EventGroup,
    /// The kind of the event, such as `cache-rule`.
    pub action: String,
    /// The members that the event is about.
    pub members: Vec<String>,
    pub text: String,
    /// It is present if the event is the act of a client or an operator.
    pub by: Option<Requester>,
    /// For a change of the ring, the first and the last epoch in which the change can have been made.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub epochs: Option<(u64, u64)>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub private: Option<PrivateText>,
}

/// An event of the timeline. It stands for the equal events of several members.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimelineEntry {
    #[serde(flatten)]
    pub event: ClusterEvent,
    /// The members that have observed the event themselves.
    pub seen_by: Vec<String>,
}

/// The events of all members, with the oldest first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterTimeline {
    pub events: Vec<TimelineEntry>,
    /// The members that did not answer.
    pub silent: Vec<String>,
}

impl ClusterEvent {
    /// An event without its time and its node, which the recording node adds.
    pub fn new(group: EventGroup, action: &str, text: impl Into<String>) -> Self {
        Self {
            group,
            action: action.to_owned(),
            text: text.into(),
            ..Self::default()
        }
    }

    /// Adds a member that the event is about.
    #[must_use]
    pub fn about(mut self, member: &(impl ToString + ?Sized)) -> Self {
        self.members.push(member.to_string());
        self
    }
}

impl TimelineEntry {
    /// Whether the event is about this member, or is a failure or a repair that this member has observed.
    pub fn concerns(&self, member: &str) -> bool {
        let is_among = |names: &[String]| names.iter().any(|it| it == member);
        let is_observed = matches!(self.event.group, EventGroup::Failure | EventGroup::Routine);
        is_among(&self.event.members) || is_observed && is_among(&self.seen_by)
    }
}

impl std::fmt::Display for Requester {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let address = self.address.as_deref().unwrap_or("an unknown address");
        write!(f, "from {address}")?;
        (self.token.iter()).try_for_each(|token| write!(f, ", with the token {token}"))
    }
}
