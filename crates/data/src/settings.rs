//! Settings for commands and their execution. `CONFIG SET` changes them at run time.

use quorate_base::budget::Account;

/// Thresholds below which Redis would use its compact encodings (`OBJECT ENCODING` answers as if
/// we did) and other limits, with Redis' names and defaults.
#[derive(Clone, Debug)]
pub struct Settings {
    /// `hash-max-listpack-entries`
    pub hash_max_listpack_entries: usize,
    /// `hash-max-listpack-value`, bytes
    pub hash_max_listpack_value: usize,
    /// `list-max-listpack-size`: positive entries, or negative -1 to -5 for 4 to 64 KiB
    pub list_max_listpack_size: i64,
    /// `set-max-intset-entries`
    pub set_max_intset_entries: usize,
    /// `set-max-listpack-entries`
    pub set_max_listpack_entries: usize,
    /// `set-max-listpack-value`, bytes
    pub set_max_listpack_value: usize,
    /// `zset-max-listpack-entries`
    pub zset_max_listpack_entries: usize,
    /// `zset-max-listpack-value`, bytes
    pub zset_max_listpack_value: usize,
    /// `stream-node-max-entries`
    pub stream_node_max_entries: usize,
    /// `stream-node-max-bytes`
    pub stream_node_max_bytes: usize,
    /// `stream-idmp-duration`
    pub stream_idmp_duration: usize,
    /// `stream-idmp-maxsize`
    pub stream_idmp_maxsize: usize,
    /// `hll-sparse-max-bytes`
    pub hll_sparse_max_bytes: usize,
    /// `proto-max-bulk-len`: the largest string, bytes
    pub proto_max_bulk_len: usize,
    /// `acllog-max-len`: entries that ACL LOG shows
    pub acllog_max_len: usize,
    /// `latency-monitor-threshold`: milliseconds; 0 is never
    pub latency_monitor_threshold: u64,
    /// `slowlog-log-slower-than`: microseconds; less than 0 is never
    pub slowlog_log_slower_than: i64,
    /// `slowlog-max-len`: entries that the slow log shows
    pub slowlog_max_len: usize,
    /// `tracking-table-max-keys`: keys tracked for client-side caching; 0 is unlimited
    pub tracking_table_max_keys: usize,
    /// `timeout`: seconds after which an idle client is closed; 0 is never
    pub idle_timeout_s: u64,
    /// Bytes of stored data that one command may log; not a Redis setting
    pub command_bytes_max: usize,
    /// The size up to which a value is loaded whole when a part would do.
    pub preload_bytes_max: u64,
    /// The most that one command may load.
    pub load_bytes_max: u64,
    /// A collection of this size is renamed, copied or trimmed in pages. The disk must hold a second one.
    pub paged_bytes: std::ops::Range<usize>,
    /// Pays for what a command allocates.
    pub memory: Account,
    /// Whether PFCOUNT caches its result in the value; not a Redis setting
    pub records_counts: bool,
    /// Whether options and replies stay those of the first byzantine rules; not a Redis setting
    pub has_first_rules: bool,
    /// Whether commands lack the options that no byzantine rules have; not a Redis setting
    pub has_fixed_options: bool,
    /// A decoded stream's counters are clamped instead of refused.
    pub clamps_streams: bool,
    /// The most bytes that the compressed parts of a `RESTORE` payload may expand to.
    pub expanded_bytes_max: usize,
    /// The error for giving a hash field a TTL, if other replicas could not handle that.
    pub field_ttl_refusal: Option<&'static str>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            hash_max_listpack_entries: 512,
            hash_max_listpack_value: 64,
            list_max_listpack_size: -2,
            set_max_intset_entries: 512,
            set_max_listpack_entries: 128,
            set_max_listpack_value: 64,
            zset_max_listpack_entries: 128,
            zset_max_listpack_value: 64,
            stream_node_max_entries: 100,
            stream_node_max_bytes: 4096,
            stream_idmp_duration: 100,
            stream_idmp_maxsize: 100,
            hll_sparse_max_bytes: 3000,
            proto_max_bulk_len: quorate_base::limits::VALUE_BYTES_MAX,
            acllog_max_len: 128,
            latency_monitor_threshold: 0,
            slowlog_log_slower_than: 10_000,
            slowlog_max_len: 128,
            idle_timeout_s: 0,
            tracking_table_max_keys: 1_000_000,
            paged_bytes: usize::MAX..usize::MAX,
            load_bytes_max: u64::MAX,
            preload_bytes_max: u64::MAX,
            memory: Account::default(),
            command_bytes_max: quorate_base::limits::COMMAND_BYTES_MAX,
            records_counts: true,
            has_first_rules: false,
            has_fixed_options: false,
            clamps_streams: false,
            expanded_bytes_max: usize::MAX,
            field_ttl_refusal: None,
        }
    }
}
