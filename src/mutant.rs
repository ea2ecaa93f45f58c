//! Deliberate bugs, with which `make mutants` shows that the tests catch each. With the feature
//! `mutants`, an environment variable selects one. Without it, none is compiled in.

/// A deliberate bug. It is implemented next to the rule that it breaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mutant {
    /// A write is acknowledged before it is synced.
    NoSyncBeforeAck,
    /// The engine ignores a request to sync.
    EngineIgnoresSync,
    /// Of two siblings one is dropped.
    LastWriteWins,
    /// The lease of epochs is not durable, so a restart reuses them.
    LeaseNotDurable,
    /// A restart reuses the previous run's block of epochs.
    LeaseResumedInside,
    /// A record keeps an actor of which other nodes know more writes than it does.
    EpochNotReopened,
    /// After a crash, a record keeps an actor whose last writes only other nodes have.
    DotReusedAfterCrash,
    /// A deciding owner counts for the quorum while it still syncs.
    DeciderCountsUnsynced,
    /// Whatever an owner answers is an acknowledgement.
    FaultCountsAsAck,
    /// Whatever a fallback answers is an acknowledgement.
    HintFaultCountsAsAck,
    /// An HTTP answer of any status counts as success.
    AnyStatusIsAnAnswer,
    /// Requests never wait for memory.
    MemoryNeverFull,
    /// A node does not react to its resident memory.
    PressureIgnored,
    /// A restart drops the hints.
    HintsDroppedOnRestart,
    /// A hint is forgotten although it has changed since its target acknowledged it.
    HintDroppedUnacknowledged,
    /// A delivered hint is forgotten between the snapshots of a backup.
    HintDroppedDuringBackup,
    /// A delete is forgotten although one owner was not asked whether it holds it.
    ReapAtTwoOfThree,
    /// A delete is forgotten although a member does not answer.
    SilenceAllowsReaping,
    /// A read is answered with the first reply.
    FirstReplyAnswersRead,
    /// A flipped partition is read from its incoming owners, without confirmation by the previous
    /// owners.
    IncomingOwnersVouch,
    /// One owner's clock is enough to expire a value.
    OneClockExpiresValues,
    /// A value is shown after its time.
    ExpiredIsShown,
    /// Expiry also removes concurrent values.
    ExpiryTakesAll,
    /// A list shows what one node says of a key.
    FirstNodeLists,
    /// A member does not tell watching nodes of some commits.
    NoticeDropped,
    /// A node takes its own clock for the cluster's time.
    OwnClockIsTheTime,
    /// The first receiver that has a partition ends the reads of its previous owners.
    FirstReceiverEndsReads,
    /// A condition is judged by the read before the write alone.
    OwnerIgnoresCondition,
    /// A delayed attempt of a write without a clock replaces every value.
    LateAttemptReplaces,
    /// A refusal is answered before the state that it judged is at a quorum.
    RefusalDoesNotWait,
    /// A change whose attempt may have been applied is tried again at the next owner.
    ChangeTriedTwice,
    /// The removal of a share leaves no offset.
    NoOffsets,
    /// A removal leaves what other actors have written.
    RemovalKeepsMember,
    /// A merge drops entries that only the second state has.
    MergeDropsEntries,
    /// A renewal writes the values again.
    RenewalRewrites,
    /// Of concurrent ends the earliest counts.
    EarlierExpiryWins,
    /// In a request for many keys, a write is attempted after an earlier one of its key has failed.
    LaterWriteOvertakes,
    /// Expired values are removed without a read of the other owners.
    ExpiryWithoutRead,
    /// Lifetimes that do not overlap count as one life.
    AllLivesAreOne,
    /// A change that knows no lifetime states that its key never ends.
    SilenceIsPermanent,
    /// A change does not repeat the lifetime that it knows.
    NoRestatement,
    /// A repeated lifetime counts like a stated one.
    RestatementWins,
    /// A renewal forgets when its life began.
    RenewalBeginsAnew,
    /// A record keeps no life that has ended.
    ExpiredLifeIsForgotten,
    /// An addition is judged by its own time, not by that of its counter.
    AdditionOutlivesCounter,
    /// The expiry of a plain integer does not end the additions to it.
    BaseIsNoLife,
    /// An item whose writer did not know the time ends with any life.
    UnstampedIsOld,
    /// A write is decided at a time before that of a write in its record.
    SlowClockDecides,
    /// A relative lifetime is counted from the arrival of its request.
    LifetimeCountsFromArrival,
    /// Redis clients see an older concurrent value once the latest has expired.
    OlderValueReturns,
    /// Newer offsets evict one that is subtracted from a share.
    OffsetLeavesItsShare,
    /// A delete without a clock is answered although it has reached no owner.
    FallbacksAnswerDelete,
    /// A delete leaves the values that seem expired.
    DeleteSparesExpired,
    /// The read of a Redis client is answered before a quorum holds its result.
    RedisReadStepsBack,
}

/// Selects the mutant. It lacks the prefix of a node's settings, because tests remove such
/// variables from the nodes that they start.
#[cfg(feature = "mutants")]
pub const VARIABLE: &str = "MUTANT_OF_QUORATE";

impl Mutant {
    /// Every one.
    #[cfg(feature = "mutants")]
    pub const ALL: [Self; 54] = [
        Self::NoSyncBeforeAck,
        Self::EngineIgnoresSync,
        Self::LastWriteWins,
        Self::LeaseNotDurable,
        Self::LeaseResumedInside,
        Self::EpochNotReopened,
        Self::DotReusedAfterCrash,
        Self::DeciderCountsUnsynced,
        Self::FaultCountsAsAck,
        Self::HintFaultCountsAsAck,
        Self::AnyStatusIsAnAnswer,
        Self::MemoryNeverFull,
        Self::PressureIgnored,
        Self::HintsDroppedOnRestart,
        Self::HintDroppedUnacknowledged,
        Self::HintDroppedDuringBackup,
        Self::ReapAtTwoOfThree,
        Self::SilenceAllowsReaping,
        Self::FirstReplyAnswersRead,
        Self::IncomingOwnersVouch,
        Self::OneClockExpiresValues,
        Self::ExpiredIsShown,
        Self::ExpiryTakesAll,
        Self::FirstNodeLists,
        Self::NoticeDropped,
        Self::OwnClockIsTheTime,
        Self::FirstReceiverEndsReads,
        Self::OwnerIgnoresCondition,
        Self::LateAttemptReplaces,
        Self::RefusalDoesNotWait,
        Self::ChangeTriedTwice,
        Self::NoOffsets,
        Self::RemovalKeepsMember,
        Self::MergeDropsEntries,
        Self::RenewalRewrites,
        Self::EarlierExpiryWins,
        Self::LaterWriteOvertakes,
        Self::ExpiryWithoutRead,
        Self::AllLivesAreOne,
        Self::SilenceIsPermanent,
        Self::NoRestatement,
        Self::RestatementWins,
        Self::RenewalBeginsAnew,
        Self::ExpiredLifeIsForgotten,
        Self::AdditionOutlivesCounter,
        Self::BaseIsNoLife,
        Self::UnstampedIsOld,
        Self::SlowClockDecides,
        Self::LifetimeCountsFromArrival,
        Self::OlderValueReturns,
        Self::OffsetLeavesItsShare,
        Self::FallbacksAnswerDelete,
        Self::DeleteSparesExpired,
        Self::RedisReadStepsBack,
    ];

    /// Its name in [`VARIABLE`].
    #[cfg(feature = "mutants")]
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::NoSyncBeforeAck => "no-sync-before-ack",
            Self::EngineIgnoresSync => "engine-ignores-sync",
            Self::LastWriteWins => "last-write-wins",
            Self::LeaseNotDurable => "lease-not-durable",
            Self::LeaseResumedInside => "lease-resumed-inside",
            Self::EpochNotReopened => "epoch-not-reopened",
            Self::DotReusedAfterCrash => "dot-reused-after-crash",
            Self::DeciderCountsUnsynced => "decider-counts-unsynced",
            Self::FaultCountsAsAck => "fault-counts-as-ack",
            Self::HintFaultCountsAsAck => "hint-fault-counts-as-ack",
            Self::AnyStatusIsAnAnswer => "any-status-is-an-answer",
            Self::MemoryNeverFull => "memory-never-full",
            Self::PressureIgnored => "pressure-ignored",
            Self::HintsDroppedOnRestart => "hints-dropped-on-restart",
            Self::HintDroppedUnacknowledged => "hint-dropped-unacknowledged",
            Self::HintDroppedDuringBackup => "hint-dropped-during-backup",
            Self::ReapAtTwoOfThree => "reap-at-two-of-three",
            Self::SilenceAllowsReaping => "silence-allows-reaping",
            Self::FirstReplyAnswersRead => "first-reply-answers-read",
            Self::IncomingOwnersVouch => "incoming-owners-vouch",
            Self::OneClockExpiresValues => "one-clock-expires-values",
            Self::ExpiredIsShown => "expired-is-shown",
            Self::ExpiryTakesAll => "expiry-takes-all",
            Self::FirstNodeLists => "first-node-lists",
            Self::NoticeDropped => "notice-dropped",
            Self::OwnClockIsTheTime => "own-clock-is-the-time",
            Self::FirstReceiverEndsReads => "first-receiver-ends-reads",
            Self::OwnerIgnoresCondition => "owner-ignores-condition",
            Self::LateAttemptReplaces => "late-attempt-replaces",
            Self::RefusalDoesNotWait => "refusal-does-not-wait",
            Self::ChangeTriedTwice => "change-tried-twice",
            Self::NoOffsets => "no-offsets",
            Self::RemovalKeepsMember => "removal-keeps-member",
            Self::MergeDropsEntries => "merge-drops-entries",
            Self::RenewalRewrites => "renewal-rewrites",
            Self::EarlierExpiryWins => "earlier-expiry-wins",
            Self::LaterWriteOvertakes => "later-write-overtakes",
            Self::ExpiryWithoutRead => "expiry-without-read",
            Self::AllLivesAreOne => "all-lives-are-one",
            Self::SilenceIsPermanent => "silence-is-permanent",
            Self::NoRestatement => "no-restatement",
            Self::RestatementWins => "restatement-wins",
            Self::RenewalBeginsAnew => "renewal-begins-anew",
            Self::ExpiredLifeIsForgotten => "expired-life-is-forgotten",
            Self::AdditionOutlivesCounter => "addition-outlives-counter",
            Self::BaseIsNoLife => "base-is-no-life",
            Self::UnstampedIsOld => "unstamped-is-old",
            Self::SlowClockDecides => "slow-clock-decides",
            Self::LifetimeCountsFromArrival => "lifetime-counts-from-arrival",
            Self::OlderValueReturns => "older-value-returns",
            Self::OffsetLeavesItsShare => "offset-leaves-its-share",
            Self::FallbacksAnswerDelete => "fallbacks-answer-delete",
            Self::DeleteSparesExpired => "delete-spares-expired",
            Self::RedisReadStepsBack => "redis-read-steps-back",
        }
    }

    /// Whether this process is to have the fault.
    ///
    /// # Panics
    /// When the variable names no mutant, since a run without its bug would prove nothing.
    #[cfg(feature = "mutants")]
    #[must_use]
    pub fn is_chosen(self) -> bool {
        static CHOSEN: std::sync::OnceLock<Option<Mutant>> = std::sync::OnceLock::new();
        let chosen = CHOSEN.get_or_init(|| {
            let name = std::env::var_os(VARIABLE)?;
            let named = Self::ALL.into_iter().find(|mutant| name == mutant.name());
            assert!(
                named.is_some(),
                "{VARIABLE} names no mutant: {}",
                name.display()
            );
            named
        });
        *chosen == Some(self)
    }

    /// Whether this process is to have the fault; never, in the program as it ships.
    #[cfg(not(feature = "mutants"))]
    #[must_use]
    pub const fn is_chosen(self) -> bool {
        false
    }
}
