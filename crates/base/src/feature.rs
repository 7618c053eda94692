//! Feature levels.
//!
//! A new message, entry or file format is used only once the cluster's level shows that every node
//! supports it, that is, after the last node is upgraded. Until then any node can be rolled back.

/// The feature level of this release.
pub const LEVEL: u32 = 17;

macro_rules! features {
    ($($(#[$doc:meta])* $name:ident = $level:literal,)*) => {
        /// Something that nodes of older releases do not understand.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Feature {
            $($(#[$doc])* $name,)*
        }

        impl Feature {
            /// Returns the level that introduces it.
            #[inline]
            pub const fn level(self) -> u32 {
                match self {
                    $(Self::$name => $level,)*
                }
            }
        }
    };
}

// Maps store levels, so these numbers never change.
features! {
    /// Commands and transactions may span several shards.
    DistributedTransactions = 2,
    /// Commands may combine the values of keys in several shards.
    ReadSets = 3,
    /// Commands may block on keys in several shards.
    CrossShardBlocking = 4,
    /// Large values move between shards in pieces.
    MigrationPieces = 5,
    /// ACL users.
    Users = 6,
    /// A shard that migrates all its keys ends only once its distributed transactions are resolved.
    ShardEndsAfterTransactions = 6,
    /// A shard's leader reports its split point.
    SplitPoint = 7,
    /// SCAN iterates over all spaces at once.
    ScanAllSpaces = 8,
    /// Long entries and messages are sent in pieces.
    Fragments = 8,
    /// A candidate may fetch missing entries from its voters.
    PaxosElections = 9,
    /// Nodes report their subscriber counts to each other.
    SubscriberCounts = 10,
    /// A leader may return a script to the gateway if it uses keys of other shards.
    UndeclaredScriptKeys = 11,
    /// Keyspace events and cluster-wide settings.
    KeyspaceEvents = 11,
    /// Spaces may have a size limit.
    SizeLimits = 11,
    /// Databases other than 0.
    Databases = 11,
    /// Workers receive backup markers.
    BackupMarkers = 12,
    /// Requests identify clients that are not notified of their own writes.
    RequestAuthors = 12,
    /// A cluster may follow a Redis server.
    RedisSource = 12,
    /// Forwarded scripts carry their gateway's database numbering.
    DatabaseNumbers = 12,
    /// Eventual spaces.
    EventualSpaces = 12,
    /// Keys of database 0 that look like keys of other databases are escaped.
    EscapedKeys = 13,
    /// `SWAPDB` pauses the databases on all nodes before it takes effect.
    PausedSwap = 13,
    /// Nodes confirm changes to users, functions and settings.
    Rollouts = 13,
    /// Shards can report the type of a key without a `keymiss` event.
    TypeProbes = 13,
    /// All nodes read sizes by shard, so sizes by space are no longer sent.
    ShardSizes = 13,
    /// Request ids carry a signature.
    SignedRequestIds = 13,
    /// The authority can be rotated.
    CaRotation = 13,
    /// Eventual shards use batch format 3 and its merge rules.
    MergeRules = 14,
    /// A dropped eventual space can discard its keys.
    DiscardSpace = 14,
    /// An eventual space may execute transactions shard by shard.
    SplitTransactions = 14,
    /// The replicas of an eventual cache report their reads, and any of them can evict.
    CacheReports = 14,
    /// Reports on a followed server list its primaries and say why the data is incomplete.
    RedisSourceDetails = 14,
    /// Every node refuses a delayed request to join that would bring a removed node back.
    FencedJoin = 14,
    /// Election timeouts and leases follow distance; spaces have a [`Locality`](super::locality::Locality); followers serve reads.
    Locality = 15,
    /// The name of a keyspace event may begin with the one channel that it is for.
    EventTags = 15,
    /// Tables store long values in chunks.
    ChunkedValues = 16,
    /// Large collections also move into eventual shards in pieces.
    EventualMigrationPieces = 16,
    /// Strict spaces and their ledger.
    Residency = 16,
    /// The map reserves the prefixes of byzantine spaces.
    ByzantineSpaces = 16,
    /// A new node may take the place of one that lost its directory.
    NodeReplacement = 16,
    /// Hash fields may have TTLs.
    FieldTtl = 16,
    /// Gateways execute `KEYS` and the like on read sets, and nodes answer inquiries.
    Listings = 16,
    /// A space records that a `*` in its prefix is intended.
    LiteralPrefix = 17,
    /// Shards can be searched for keys that would block a migration, and a migration can be cancelled.
    UndoMigration = 17,
    /// ACL rules may name actions, such as `quorate|space|list`, and the subcommands of `SENTINEL`.
    ActionRules = 17,
    /// Leaders report what their shards cost, and a split can choose the new shard's worker.
    ShardCosts = 17,
    /// Links that nothing depends on send fewer keepalives.
    QuietLinks = 17,
    /// A space's minimum of shards can be altered.
    ShardsMin = 17,
    /// A keyspace event may carry the number that its database had at the write, and a tag for both channels.
    CompleteEventTags = 17,
    /// A swap of databases can depend on the numbering that was searched for byzantine prefixes.
    CheckedSwap = 17,
    /// A node passes administrative commands on to another.
    Relay = 17,
    /// The definitions record the state of a Redis source, and the backups of strict spaces.
    TransferRecords = 17,
    /// A replaced member whose directory returns takes its place back.
    NodeReturn = 17,
    /// Published messages and keyspace events are numbered, and resent after a broken link.
    NumberedMessages = 17,
    /// A link may pass through a third node.
    Tunnels = 17,
    /// Leaders report stream positions, script calls and slow commands to the client's node.
    ClientReports = 17,
    /// `MSETEX`, `DELEX`, `DIGEST`, `XACKDEL` and `XDELEX`.
    Redis8Commands = 17,
    /// The ledger records copies and their erasure, and databases can be searched for strict prefixes.
    KnownCopies = 17,
    /// The limits of scripts are settings.
    ScriptLimits = 17,
    /// Leaders keep the order of connections, and coordinate transactions.
    Coordinators = 17,
    /// A migration passes on the tokens of watched keys.
    MigratingWatches = 17,
    /// Replicas repair key ranges from each other.
    RangeRepair = 17,
    /// Strong replicas compare their tables.
    ReplicaComparison = 17,
    /// Eventual replicas compare all elements of large collections.
    ElementDigests = 17,
    /// An eventual replica reads its table before a stalled migration leaves it as the only one.
    CheckedRetirement = 17,
    /// A shard's only replica can overwrite keys that it cannot read.
    OverwriteLostKeys = 17,
    /// A node answers a ping that is addressed to a shard.
    ShardPings = 17,
    /// The feature level from which a node uses [`ROOT_FORMAT`].
    DirectoryRoot = 17,
}
