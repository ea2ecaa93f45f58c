//! The commands of each queue, and the elements in their replies.

use std::time::Duration;

use quorate_check::history::strong::QueueStep;

use crate::client::redis::RedisValue;
use crate::verify::redis::{PREFIX, Words};

/// The prefix of all keys of the queues.
pub(in crate::verify) const QUEUE_PREFIX: &str = "redis/0/queue-";

/// The start of an element's text. Its number follows.
const JOB: &str = "job-";

/// One element in so many has so many bytes of padding. A few of those make a key large.
const PADDING: (u64, usize) = (4, 3000);

/// One acknowledged entry in so many stays in its stream.
const KEPT_EVERY: u64 = 5;

/// The consumer group, and its consumers. Deliveries and claims go to different ones.
const GROUP: &str = "workers";
const READER: &str = "reader";
const CLAIMER: &str = "claimer";

/// An entry may be claimed after this many milliseconds.
const IDLE_MS: u32 = 500;

/// How a queue gives out its elements.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum JobQueue {
    /// A list, from which workers pop.
    Popped,
    /// A list, from which workers move an element to a second list. They acknowledge it there with `LREM`.
    Moved,
    /// A stream with a consumer group.
    Grouped,
}

/// The commands of one request, which are sent in one piece.
pub(super) struct QueueCall {
    pub(super) step: QueueStep,
    pub(super) commands: Vec<Words>,
    /// The elements that it pushes or acknowledges.
    pub(super) elements: Vec<u64>,
}

/// An element in a reply.
pub(super) struct QueueItem {
    /// No push has the element 0, which stands for a damaged text.
    pub(super) element: u64,
    /// The id of its entry, if it is from a stream.
    id: String,
}

/// Spaces separate the words, and `|` the commands.
fn call(step: QueueStep, line: &str) -> QueueCall {
    let words = |command: &str| command.split(' ').map(str::to_owned).collect();
    QueueCall {
        step,
        commands: line.split('|').map(words).collect(),
        elements: Vec::new(),
    }
}

fn text_of(element: u64) -> String {
    let is_padded = element.is_multiple_of(PADDING.0);
    let padding = ".".repeat(PADDING.1 * usize::from(is_padded));
    format!("{JOB}{element}{padding}")
}

pub(super) fn create_group() -> Vec<Words> {
    let line = format!(
        "XGROUP CREATE {} {GROUP} 0 MKSTREAM",
        JobQueue::Grouped.key()
    );
    call(QueueStep::Push, &line).commands
}

pub(super) fn claim() -> QueueCall {
    let key = JobQueue::Grouped.key();
    let line = format!("XAUTOCLAIM {key} {GROUP} {CLAIMER} {IDLE_MS} 0 COUNT 5");
    call(QueueStep::Claim, &line)
}

impl JobQueue {
    /// The name of its record.
    pub(super) fn name(self) -> String {
        format!("{QUEUE_PREFIX}{self:?}").to_lowercase()
    }

    fn key(self) -> String {
        self.name().trim_start_matches(PREFIX).to_owned()
    }

    fn taking_step(self) -> QueueStep {
        match self {
            Self::Popped => QueueStep::Pop,
            Self::Moved | Self::Grouped => QueueStep::Deliver,
        }
    }

    /// A stream takes one element at a time.
    pub(super) fn push(self, elements: Vec<u64>) -> QueueCall {
        let texts: Vec<String> = elements.iter().copied().map(text_of).collect();
        let (key, texts) = (self.key(), texts.join(" "));
        let line = match self {
            Self::Popped | Self::Moved => format!("RPUSH {key} {texts}"),
            Self::Grouped => format!("XADD {key} * body {texts}"),
        };
        QueueCall {
            elements,
            ..call(QueueStep::Push, &line)
        }
    }

    /// Takes up to so many elements, without waiting.
    pub(super) fn take(self, most: usize) -> QueueCall {
        let key = self.key();
        let line = match self {
            Self::Popped if most == 1 => format!("LPOP {key}"),
            Self::Popped => format!("LPOP {key} {most}"),
            Self::Moved => format!("LMOVE {key} {key}-held LEFT RIGHT"),
            Self::Grouped => {
                format!("XREADGROUP GROUP {GROUP} {READER} COUNT {most} STREAMS {key} >")
            }
        };
        call(self.taking_step(), &line)
    }

    /// Waits for one element. A pop may also name a list that stays empty.
    pub(super) fn wait_for(self, time: Duration, has_two_keys: bool) -> QueueCall {
        let (key, seconds, millis) = (self.key(), time.as_secs_f64(), time.as_millis());
        let line = match self {
            Self::Popped if has_two_keys => format!("BLPOP {key}-urgent {key} {seconds}"),
            Self::Popped => format!("BLPOP {key} {seconds}"),
            Self::Moved => format!("BLMOVE {key} {key}-held LEFT RIGHT {seconds}"),
            Self::Grouped => {
                format!("XREADGROUP GROUP {GROUP} {READER} COUNT 1 BLOCK {millis} STREAMS {key} >")
            }
        };
        call(self.taking_step(), &line)
    }

    /// `None` if the queue has no acknowledgements.
    pub(super) fn acknowledge(self, QueueItem { element, id }: &QueueItem) -> Option<QueueCall> {
        let key = self.key();
        let line = match self {
            Self::Popped => return None,
            Self::Moved => format!("LREM {key}-held 1 {}", text_of(*element)),
            Self::Grouped if element.is_multiple_of(KEPT_EVERY) => {
                format!("XACK {key} {GROUP} {id}")
            }
            Self::Grouped => format!("XACK {key} {GROUP} {id}|XDEL {key} {id}"),
        };
        Some(QueueCall {
            elements: vec![*element],
            ..call(QueueStep::Acknowledge, &line)
        })
    }

    /// Shows the elements of the lists, or the pending entries of the group.
    pub(super) fn audit(self) -> QueueCall {
        let key = self.key();
        let line = match self {
            Self::Popped => format!("LRANGE {key} 0 -1"),
            Self::Moved => format!("LRANGE {key} 0 -1|LRANGE {key}-held 0 -1"),
            Self::Grouped => format!("XAUTOCLAIM {key} {GROUP} {CLAIMER} 0 0 COUNT 100000"),
        };
        call(QueueStep::Audit, &line)
    }
}

/// The elements in these replies, at any depth.
pub(super) fn items_in(replies: &[RedisValue]) -> Vec<QueueItem> {
    let mut items = Vec::new();
    for reply in replies {
        if let RedisValue::Array(inner) = reply {
            let mut found = items_in(inner);
            // An entry of a stream is its id and its fields. The arrays around it do not change the id.
            if let ([RedisValue::Bulk(id), RedisValue::Array(_)], [item]) =
                (&inner[..], &mut found[..])
                && item.id.is_empty()
            {
                item.id = String::from_utf8_lossy(id).into_owned();
            }
            items.extend(found);
        } else if let RedisValue::Bulk(text) = reply
            && let Some(rest) = String::from_utf8_lossy(text).strip_prefix(JOB)
        {
            let element = rest.trim_end_matches('.').parse().ok();
            let element = element.filter(|it| text_of(*it).as_bytes() == &text[..]);
            items.push(QueueItem {
                element: element.unwrap_or(0),
                id: String::new(),
            });
        }
    }
    items
}
