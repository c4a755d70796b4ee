//! Command flags, ACL categories and documentation groups.

/// Defines an enum whose variants have client-visible names.
macro_rules! named_enum {
    ($(#[$doc:meta])* $type:ident { $($(#[$variant_doc:meta])* $variant:ident = $word:literal,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $type {
            $($(#[$variant_doc])* $variant,)*
        }

        impl $type {
            /// All variants, in Redis' order.
            pub const ALL: [Self; [$($word),*].len()] = [$(Self::$variant),*];

            /// Returns the client-visible name.
            pub const fn word(self) -> &'static str {
                match self {
                    $(Self::$variant => $word,)*
                }
            }
        }
    };
}

named_enum! {
    /// A Redis command flag.
    Flag {
        /// May modify data.
        Write = "write",
        /// Does not modify data.
        Readonly = "readonly",
        /// May increase memory usage, and is rejected when out of memory.
        Denyoom = "denyoom",
        /// An administrative command.
        Admin = "admin",
        /// A pub/sub command.
        Pubsub = "pubsub",
        /// Not allowed in scripts.
        Noscript = "noscript",
        /// May block the client.
        Blocking = "blocking",
        /// Allowed while Redis loads its data set.
        Loading = "loading",
        /// Allowed on a stale replica.
        Stale = "stale",
        /// Hidden from MONITOR.
        SkipMonitor = "skip_monitor",
        /// Omitted from the slow log.
        SkipSlowlog = "skip_slowlog",
        /// Runs in constant or logarithmic time.
        Fast = "fast",
        /// Allowed without authentication.
        NoAuth = "no_auth",
        /// Has key specifications, but may be called without keys.
        NoMandatoryKeys = "no_mandatory_keys",
        /// Rejected while a Redis replica loads a new data set asynchronously.
        NoAsyncLoading = "no_async_loading",
        /// Not allowed inside MULTI.
        NoMulti = "no_multi",
        /// Has keys at variable positions.
        MovableKeys = "movablekeys",
        /// Allowed while a script is running.
        AllowBusy = "allow_busy",
    }
}

named_enum! {
    /// An ACL category.
    Category {
        /// Commands on keys of any type.
        Keyspace = "@keyspace",
        /// Reads.
        Read = "@read",
        /// Writes.
        Write = "@write",
        /// Sets.
        Set = "@set",
        /// Sorted sets.
        SortedSet = "@sortedset",
        /// Lists.
        List = "@list",
        /// Hashes.
        Hash = "@hash",
        /// Strings.
        String = "@string",
        /// Bitmaps.
        Bitmap = "@bitmap",
        /// HyperLogLogs.
        HyperLogLog = "@hyperloglog",
        /// Geospatial indexes.
        Geo = "@geo",
        /// Streams.
        Stream = "@stream",
        /// Pub/sub.
        Pubsub = "@pubsub",
        /// Server administration.
        Admin = "@admin",
        /// Commands with the `fast` flag.
        Fast = "@fast",
        /// Commands without the `fast` flag.
        Slow = "@slow",
        /// Commands that may block the client.
        Blocking = "@blocking",
        /// Potentially dangerous commands.
        Dangerous = "@dangerous",
        /// Connection management.
        Connection = "@connection",
        /// Transactions.
        Transaction = "@transaction",
        /// Scripts and functions.
        Scripting = "@scripting",
    }
}

named_enum! {
    /// A documentation group, as reported by COMMAND DOCS.
    Group {
        /// Strings and numbers.
        String = "string",
        /// Bitmaps.
        Bitmap = "bitmap",
        /// Hashes.
        Hash = "hash",
        /// Lists.
        List = "list",
        /// Sets.
        Set = "set",
        /// Sorted sets.
        SortedSet = "sorted-set",
        /// Streams.
        Stream = "stream",
        /// HyperLogLogs.
        HyperLogLog = "hyperloglog",
        /// Geospatial indexes.
        Geo = "geo",
        /// Pub/sub.
        Pubsub = "pubsub",
        /// Commands on keys of any type.
        Generic = "generic",
        /// Connection management.
        Connection = "connection",
        /// Transactions.
        Transactions = "transactions",
        /// Server management.
        Server = "server",
        /// Scripts and functions.
        Scripting = "scripting",
        /// Cluster topology.
        Cluster = "cluster",
    }
}

impl Group {
    /// Returns the group's heading in the command reference.
    pub const fn title(self) -> &'static str {
        match self {
            Self::String => "Strings",
            Self::Bitmap => "Bitmaps",
            Self::Hash => "Hashes",
            Self::List => "Lists",
            Self::Set => "Sets",
            Self::SortedSet => "Sorted sets",
            Self::Stream => "Streams",
            Self::HyperLogLog => "HyperLogLog",
            Self::Geo => "Geospatial",
            Self::Pubsub => "Pub/sub",
            Self::Generic => "Keys",
            Self::Connection => "Connections",
            Self::Transactions => "Transactions",
            Self::Server => "Server",
            Self::Scripting => "Scripts and functions",
            Self::Cluster => "Cluster",
        }
    }
}
