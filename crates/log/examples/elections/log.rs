//! Compact models of a log and of a membership.

/// Entries that fit in a [`Log`].
pub(crate) const ENTRIES_MAX: u8 = 4;
/// Terms that fit in an entry of a [`Log`].
pub(crate) const TERMS_MAX: u8 = 5;

/// Four bits per entry, lowest first: its term, and whether it is a membership change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Log(pub(crate) u16);

/// Marks a membership change.
const CHANGE: u16 = 8;

impl Log {
    pub(crate) fn len(self) -> u8 {
        (1..=ENTRIES_MAX).take_while(|index| self.entry(*index) != 0).count() as u8
    }

    /// Indexes begin at 1.
    fn entry(self, index: u8) -> u16 {
        if index > ENTRIES_MAX { 0 } else { self.0 >> (4 * (index - 1)) & 15 }
    }

    /// 0 before the first entry.
    pub(crate) fn term(self, index: u8) -> u8 {
        if index == 0 { 0 } else { (self.entry(index) % CHANGE) as u8 }
    }

    pub(crate) fn upto(self, index: u8) -> Self {
        if index >= ENTRIES_MAX { self } else { Self(self.0 & ((1 << (4 * index)) - 1)) }
    }

    /// Returns the first `index` entries, followed by the rest of `other`.
    pub(crate) fn joined(self, index: u8, other: Self) -> Self {
        Self(self.upto(index).0 | other.0 & !other.upto(index).0)
    }

    pub(crate) fn push(&mut self, term: u8, change: bool) {
        let entry = u16::from(term) + if change { CHANGE } else { 0 };
        self.0 |= entry << (4 * self.len());
    }

    /// Returns the last term and index, which voters compare.
    pub(crate) fn end(self) -> (u8, u8) {
        (self.term(self.len()), self.len())
    }

    /// Returns the length of the common prefix.
    pub(crate) fn shared(self, other: Self) -> u8 {
        let is_shared = |index: &u8| self.entry(*index) == other.entry(*index);
        (1..=self.len()).take_while(is_shared).count() as u8
    }

    /// Returns the indexes of membership changes.
    pub(crate) fn changes(self) -> impl DoubleEndedIterator<Item = u8> {
        (1..=self.len()).filter(move |index| self.entry(*index) >= CHANGE)
    }
}

impl std::fmt::Display for Log {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let change = |index| if self.entry(index) >= CHANGE { "*" } else { "" };
        let all: Vec<_> =
            (1..=self.len()).map(|at| format!("{}{}", self.term(at), change(at))).collect();
        write!(f, "[{}]", all.join(" "))
    }
}

/// The voters, one bit per replica.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Members {
    pub(crate) voters: u8,
    /// The old voters during joint consensus.
    pub(crate) outgoing: u8,
}

impl Members {
    pub(crate) fn agree(self, who: u8) -> bool {
        let most = |voters: u8| 2 * (voters & who).count_ones() > voters.count_ones();
        most(self.voters) && (self.outgoing == 0 || most(self.outgoing))
    }

    pub(crate) fn contain(self, at: usize) -> bool {
        (self.voters | self.outgoing) >> at & 1 == 1
    }
}
