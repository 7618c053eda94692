//! Classifies error replies. Other crates match on these types, never on an error's text.

/// The first word of an error reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorCode {
    /// The generic code.
    Err,
    /// The command was not executed, and a retry may succeed.
    TryAgain,
    /// The command was not executed, because no majority answered.
    NoQuorum,
    /// The command was not executed, because its data is still being read.
    Loading,
    /// The command may or may not have been executed.
    Unknown,
    /// The disk is full.
    Misconf,
    /// A memory or size limit is reached.
    Oom,
    /// The node follows a Redis server.
    ReadOnly,
    /// A residency rule forbids the command here.
    Residency,
    /// A transaction was discarded.
    ExecAbort,
    /// The user lacks a permission.
    NoPerm,
    /// The connection has not logged in.
    NoAuth,
    /// The user or the password is wrong.
    WrongPass,
    /// The key has another type.
    WrongType,
    /// A blocking command was ended from outside.
    Unblocked,
    /// The keys belong to several hash slots.
    CrossSlot,
    /// Another node has the key.
    Moved,
    /// The key to restore exists.
    BusyKey,
    /// Any other code.
    Other,
}

impl ErrorCode {
    /// Classifies an error's text, which lacks the leading `-`.
    pub fn of(text: &(impl AsRef<[u8]> + ?Sized)) -> Self {
        match text.as_ref().split(u8::is_ascii_whitespace).next().unwrap_or_default() {
            b"ERR" => Self::Err,
            b"TRYAGAIN" => Self::TryAgain,
            b"NOQUORUM" => Self::NoQuorum,
            b"LOADING" => Self::Loading,
            b"UNKNOWN" => Self::Unknown,
            b"MISCONF" => Self::Misconf,
            b"OOM" => Self::Oom,
            b"READONLY" => Self::ReadOnly,
            b"RESIDENCY" => Self::Residency,
            b"EXECABORT" => Self::ExecAbort,
            b"NOPERM" => Self::NoPerm,
            b"NOAUTH" => Self::NoAuth,
            b"WRONGPASS" => Self::WrongPass,
            b"WRONGTYPE" => Self::WrongType,
            b"UNBLOCKED" => Self::Unblocked,
            b"CROSSSLOT" => Self::CrossSlot,
            b"MOVED" => Self::Moved,
            b"BUSYKEY" => Self::BusyKey,
            _ => Self::Other,
        }
    }

    /// Classifies an encoded reply. Returns `None` unless it is an error.
    #[inline]
    pub fn of_reply(reply: &[u8]) -> Option<Self> {
        reply.strip_prefix(b"-").map(Self::of)
    }

    /// Whether this is the code of an encoded reply.
    #[inline]
    pub fn matches(self, reply: &[u8]) -> bool {
        Self::of_reply(reply) == Some(self)
    }

    /// Whether the cause passes without an operator. Unless the command is idempotent, also check
    /// for [`ErrorCode::Unknown`] before a retry.
    pub fn is_transient(self) -> bool {
        matches!(self, Self::TryAgain | Self::NoQuorum | Self::Loading | Self::Unknown)
    }
}

/// An error that programs must tell from others with the same code. Released nodes send these
/// words, so they never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// The node is stopping.
    ShuttingDown,
    /// A table is unreadable.
    StoreFailed,
    /// The node has reached its limit of connections.
    TooManyClients,
    /// The port accepts no plain text.
    TlsRequired,
    /// No space has the name.
    NoSuchSpace,
    /// `quorate cluster init` has not finished.
    BeingFounded,
    /// The key's space is being dropped.
    BeingDeleted,
    /// `SWAPDB` failed, or is in the way.
    Swapping,
    /// A blocked request has ended, and its client's worker must restart the command.
    Restart,
    /// An eventual replica accepts no writes at the moment.
    ReplicaRefusesWrites,
    /// A command over several shards may have reached only some.
    PartialWrite,
    /// A flush may have reached only some shards.
    PartialFlush,
    /// A request exceeds a byzantine space's limit.
    TooLongForByzantine,
    /// A request can never fit in the memory budget.
    TooLargeForMemory,
    /// It may fit later.
    MemoryInUse,
    /// Another node has the name.
    NameTaken,
    /// In an eventual space, clients of two replicas could both succeed with the command.
    NeedsAgreement,
    /// Eventual spaces do not support the command.
    NeedsOrder,
    /// A function library or a function has the name.
    AlreadyExists,
}

impl ErrorKind {
    /// Each kind, and how its text begins.
    pub const PREFIXES: [(Self, &str); 15] = [
        (Self::ShuttingDown, "ERR The node is shutting down"),
        (Self::StoreFailed, "ERR the store failed"),
        (Self::TooManyClients, "ERR max number of clients reached"),
        (Self::TlsRequired, "ERR this node accepts only TLS"),
        (Self::NoSuchSpace, "ERR no such space"),
        (Self::BeingFounded, "TRYAGAIN the cluster is being founded"),
        (Self::BeingDeleted, "TRYAGAIN the space of this key is being deleted"),
        (Self::Swapping, "TRYAGAIN SWAPDB "),
        (Self::Restart, "UNBLOCKED the keys have moved"),
        (Self::ReplicaRefusesWrites, "EVENTUAL The write was not executed"),
        (Self::PartialWrite, "UNKNOWN PARTIAL"),
        (Self::PartialFlush, "UNKNOWN FLUSH"),
        (Self::TooLongForByzantine, "BYZANTINE Commands and transactions are limited"),
        (Self::TooLargeForMemory, "OOM the request needs more memory"),
        (Self::MemoryInUse, "OOM other requests use the memory"),
    ];

    /// The kinds whose text has a name in it: what precedes the name, and what follows it.
    pub const TEMPLATES: [(Self, &str, &str); 4] = [
        (Self::NameTaken, "ERR ", " has the name"),
        (Self::NeedsAgreement, "EVENTUAL This ", " needs copies that agree"),
        (Self::NeedsOrder, "EVENTUAL This ", " needs one order"),
        (Self::AlreadyExists, "ERR ", " already exists"),
    ];

    /// Classifies an error's text, which lacks the leading `-`.
    pub fn of(text: &(impl AsRef<[u8]> + ?Sized)) -> Option<Self> {
        let text = text.as_ref();
        let begins = |prefix: &str| text.starts_with(prefix.as_bytes());
        let contains = |words: &str| text.windows(words.len()).any(|it| it == words.as_bytes());
        let by_prefix = Self::PREFIXES.into_iter().find(|it| begins(it.1)).map(|it| it.0);
        by_prefix.or_else(|| {
            Self::TEMPLATES.into_iter().find(|it| begins(it.1) && contains(it.2)).map(|it| it.0)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_code_is_a_whole_word_of_an_error() {
        assert_eq!(ErrorCode::of_reply(b"-UNKNOWN 1-2 the command\r\n"), Some(ErrorCode::Unknown));
        assert_eq!(ErrorCode::of_reply(b"-OOM\r\n"), Some(ErrorCode::Oom));
        assert_eq!(ErrorCode::of_reply(b"-UNKNOWN_JOB\r\n"), Some(ErrorCode::Other));
        assert_eq!(ErrorCode::of_reply(b"+UNKNOWN\r\n"), None);
        assert_eq!(ErrorCode::of(""), ErrorCode::Other);
    }

    #[test]
    fn no_kind_hides_another() {
        for (kind, prefix) in ErrorKind::PREFIXES {
            assert_eq!(ErrorKind::of(&format!("{prefix}, and more")), Some(kind));
        }
        for (kind, before, after) in ErrorKind::TEMPLATES {
            assert_eq!(ErrorKind::of(&format!("{before}name{after}, and more")), Some(kind));
        }
        assert_eq!(ErrorKind::of("UNKNOWN 1-2 the command"), None);
    }
}
