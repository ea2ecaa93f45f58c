//! All log fields. Tests check the documentation, the log store's mappings and real lines against
//! this table.

/// The type of a field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FieldKind {
    /// A time: RFC 3339, UTC, milliseconds.
    Date,
    /// Text that is searched by word.
    Text,
    /// Text that is matched and aggregated as a whole.
    Keyword,
    /// A list of keywords.
    Keywords,
    /// A whole number, zero or more.
    Long,
    /// True or false.
    Boolean,
}

impl FieldKind {
    /// The type of the log store's mapping.
    pub fn mapping(self) -> &'static str {
        match self {
            Self::Date => "date",
            Self::Text => "text",
            Self::Keyword | Self::Keywords => "keyword",
            Self::Long => "long",
            Self::Boolean => "boolean",
        }
    }
}

/// One field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Field {
    /// Its name, dots included.
    pub name: &'static str,
    /// Its type.
    pub kind: FieldKind,
    /// Its description.
    pub about: &'static str,
}

macro_rules! fields {
    ($($name:literal $kind:ident $about:literal,)+) => {
        /// All fields. Every line begins with the first four, in this order.
        pub const FIELDS: &[Field] =
            &[$(Field { name: $name, kind: FieldKind::$kind, about: $about }),+];
    };
}

fields! {
    "@timestamp" Date "when it was logged",
    "log.level" Keyword "`critical`, `error`, `warn`, `info`, `debug`, `trace`",
    "message" Text "what happened; always the same text for the same kind of event",
    "ecs.version" Keyword "the version of the ECS names",
    "service.name" Keyword "`quorate`",
    "service.version" Keyword "the program's version",
    "service.node.name" Keyword "the node's name",
    "service.state" Keyword "the node's state: `NEW`, `PENDING`, `READY`, `LEAVING`",
    "event.dataset" Keyword "`quorate.node`",
    "event.action" Keyword "the kind of event; see the list of actions",
    "event.outcome" Keyword "`success`, `failure` (not applied), `unknown` (may yet appear)",
    "event.duration" Long "how long it took, in nanoseconds",
    "log.logger" Keyword "the component that logged the line",
    "trace.id" Keyword "the request's correlation id, the same on every node it touches",
    "error.message" Text "what went wrong",
    "error.code" Keyword "the stable code of a refused request, as in the API",
    "client.ip" Keyword "the address of a client whose request was refused, or that began a flush or made a change",
    "user.name" Keyword "the name of the request's token",
    "file.path" Keyword "the file that was read",
    "http.request.method" Keyword "the HTTP method of a refused request",
    "http.response.status_code" Long "the HTTP status of a refused request",
    "quorate.acks.home" Long "owners that acknowledged; while the partition moves, the previous owners",
    "quorate.acks.hinted" Long "fallbacks that stand in for owners",
    "quorate.acks.incoming" Long "while the partition moves: incoming owners that acknowledged",
    "quorate.address.admin" Keyword "the admin address",
    "quorate.address.client" Keyword "the client address",
    "quorate.address.peer" Keyword "the peer address",
    "quorate.address.redis" Keyword "the Redis address",
    "quorate.avoided" Boolean "whether an operator has marked a node down",
    "quorate.boot" Long "the node's boot number, which rises with each start, and every few seconds while the node writes",
    "quorate.boot_seen" Long "the boot number of this node that another node remembers",
    "quorate.cache.prefix" Keyword "the prefix of a cache rule",
    "quorate.change" Keyword "what an operator has changed, in the words of `quorate events`",
    "quorate.clock_lead_ms" Long "how far a peer's clock is ahead",
    "quorate.cluster" Keyword "a cluster's id",
    "quorate.complete" Boolean "whether every partition was transferred",
    "quorate.consul.service" Keyword "the node's Consul service id",
    "quorate.consul.step" Keyword "the Consul operation",
    "quorate.disk.free" Long "free bytes on the data disk",
    "quorate.disk.reserve" Long "free bytes below which writes are refused",
    "quorate.fault" Keyword "why a replica request failed",
    "quorate.flush.command" Keyword "the command that deletes all keys of a database or a prefix, or puts them back in time",
    "quorate.flush.prefix" Keyword "the prefix of `delete --prefix` or `undo`, with `--log-keys yes`",
    "quorate.flush.prefix_hash" Keyword "the hash of the flushed prefix, if the log does not show keys; `quorate ring PREFIX` prints the same hash",
    "quorate.flush.time" Keyword "the cluster's time just before the flush changed its first key; an undo to this time reverses the flush",
    "quorate.found" Keyword "the data directory's state at start",
    "quorate.hints.count" Long "hints delivered",
    "quorate.hints.pending" Long "hints kept for other nodes",
    "quorate.incarnation" Keyword "the node's identity in the dots of its writes",
    "quorate.incarnation_old" Keyword "the previous incarnation",
    "quorate.kept" Keyword "location of files moved aside, such as a departed node's data",
    "quorate.key.hash" Keyword "the key's hash under a secret, 16 hexadecimal digits; `quorate ring KEY` prints it",
    "quorate.key.name" Keyword "the key itself; only with `--log-keys yes`",
    "quorate.keys.count" Long "number of keys",
    "quorate.keys.sample" Keywords "at most 20 of the stored keys, as hashes, or by name with `--log-keys yes`",
    "quorate.latency_ms" Long "a peer's smoothed response time",
    "quorate.log.level" Keyword "the new log level",
    "quorate.log.lost" Long "log lines lost since the start",
    "quorate.logged_for" Keyword "why `--log-actions sample` has logged this operation: `failure`, `slow` or `rest`; absent if it was drawn at random",
    "quorate.memory.pressure" Keyword "`high` or `critical`",
    "quorate.memory.resident" Long "resident memory in bytes",
    "quorate.owner" Keyword "the owner that a hint is for",
    "quorate.partition" Long "the partition number, 0 to 255",
    "quorate.partitions" Long "number of partitions",
    "quorate.partitions_left" Long "partitions remaining",
    "quorate.peer" Keyword "the other node's name",
    "quorate.site" Keyword "the name of a site",
    "quorate.site_stage" Keyword "what this site does with shared keys",
    "quorate.readiness" Keyword "whether the node accepts requests, and why not",
    "quorate.redis.command" Keyword "a command of a Redis client that Quorate lacks, or has refused as unsupported",
    "quorate.result" Keyword "`ok`, or the code of the answer's error",
    "quorate.ring.epoch" Long "the ring's epoch",
    "quorate.ring.hash" Keyword "the ring's hash",
    "quorate.ring.level" Keyword "a feature level: `plain`, `operations`, `lifetimes`, `transactions`, `handover`, `strong` or `shard`",
    "quorate.ring.members" Long "number of members",
    "quorate.ring.reachable" Long "reachable members, including this node",
    "quorate.ring.refused_hash" Keyword "the hash of a ring that was refused",
    "quorate.ring.replicas" Long "N, the number of replicas of a key",
    "quorate.seed" Keyword "an address of `--seeds`",
    "quorate.shard.learners" Keyword "the nodes of the shard's learners, separated by commas, or `none`",
    "quorate.shard.term" Long "the Raft term of the shard's leader",
    "quorate.shard.voters" Keyword "the nodes of the shard's voters, separated by commas",
    "quorate.siblings" Long "number of values of the key",
    "quorate.waiting_for" Text "what a new node waits for, and the result of contacting each seed",
    "_doc_count" Long "the number of operations that a line with `quorate.logged_for` of `rest` stands for, if more than one",
}
