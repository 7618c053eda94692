//! Planted bugs, which prove that the tests can fail. They are active only in this crate's tests.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bug {
    // Durability.
    ProposeBeforeSync,
    PrevoteBeforeSync,
    PrecommitBeforeSync,
    ForgetLock,
    ForgetRoundVotes,
    VoteTwice,
    // Retransmission.
    VoteOnce,
    HideRoundVotes,
    HideLock,
    // Validation.
    QuorumOf2f,
    ProposerUnchecked,
    RoundUnchecked,
    VoteUnchecked,
    CertificateUnchecked,
    BatchUnchecked,
    NumberUnchecked,
    TimeUnchecked,
    RightsUnchecked,
    StateHashUnchecked,
    OnePieceSuffices,
    OneApprovalSuffices,
    NeverStarved,
    // Execution.
    RawWatchTokens,
    KeepCursors,
    /// As release c345f54: tombstones outlive a checkpoint, and no state hash is adopted.
    StaleTombstones,
    // The gateway.
    OneAnswerSuffices,
    AnswerToAnyBatch,
}

#[cfg(not(test))]
pub(crate) const fn active(_: Bug) -> bool {
    false
}

#[cfg(test)]
pub(crate) fn active(bug: Bug) -> bool {
    crate::tests::BUG.get() == Some(bug)
}
