//! Aliases that keep the names of released versions working.

use crate::command::Write;
use crate::{Speculation, SpeculationFailure, WriteRequest};

/// Former items of the crate root.
pub(crate) mod root {
    pub use crate::legacy_v2::{
        self as txn_view, Change, Decided, Decision, Held as HeldKeys, RequestId, TxnStep,
        Unresolved, group_lock_key, is_missing_slots_error,
    };
}

/// The former `command::txn::steps`.
pub mod steps {
    pub use crate::command::txn::encoding::{decode_field, encode_field};
    pub use crate::legacy_v2::{Change, Decided, Decision, Held, RequestId, TxnStep, Unresolved};
    pub use crate::{TransferredValue, TxnId, Values, WITHDRAWN};
}

/// Former items of `command::txn::swap_db`.
pub(crate) mod swap_db {
    pub use crate::legacy_v2::{
        GROUP_LOCK_PREFIX, group_lock_key, is_missing_slots_error, swapped_databases,
    };
}

impl Speculation<'_> {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `speculate`")]
    pub fn rehearse(
        &mut self,
        request: &WriteRequest,
        write: &Write,
        bytes_max: usize,
    ) -> Result<usize, SpeculationFailure> {
        self.speculate(request, write, bytes_max)
    }
}

/// Renamed items of public modules. Each module re-exports its own.
pub(crate) mod renamed {
    pub mod command {
        /// A position in a bitmap.
        #[deprecated(note = "use `u64`")]
        pub type BitOffset = u64;
        #[deprecated(note = "moved to the module of its command")]
        pub use crate::command::{
            bit_fields::{BitFieldAction, BitFieldOp, IntegerType, Overflow},
            bits::{BitOperation, BitRange, BitUnit},
            expiry::{ExpireCondition, TimeUnit},
            lcs::LcsOutput,
            strings::Condition,
        };
    }

    pub mod command_scripting_functions {
        #[deprecated(note = "renamed to `accesses_system_key`")]
        pub use crate::command::scripting::functions::accesses_system_key as is_of_system;
        #[deprecated(note = "renamed to `mark_broadcast`")]
        pub use crate::command::scripting::functions::mark_broadcast as sent_to_each_node;
    }

    pub mod command_scripting_no_writes {
        #[deprecated(note = "renamed to `is_declared_in`")]
        pub use crate::command::scripting::no_writes::is_declared_in as is_said_by;
        #[deprecated(note = "renamed to `is_declared_in_reply`")]
        pub use crate::command::scripting::no_writes::is_declared_in_reply as is_answered_by;
        #[deprecated(note = "renamed to `source_query`")]
        pub use crate::command::scripting::no_writes::source_query as question;
    }

    pub mod command_server_users {
        #[deprecated(note = "renamed to `attach_user`")]
        pub use crate::command::server::users::attach_user as by;
        #[deprecated(note = "renamed to `decode_script_user`")]
        pub use crate::command::server::users::decode_script_user as of_script;
        #[deprecated(note = "renamed to `parse_request`")]
        pub use crate::command::server::users::parse_request as question;
        #[deprecated(note = "renamed to `split_reply`")]
        pub use crate::command::server::users::split_reply as answered;
    }

    pub mod command_table {
        #[deprecated(note = "renamed to `with_stored_keys`")]
        pub use crate::command::table::with_stored_keys as kept_in;
    }
}

/// Renamed methods.
mod methods {
    use bytes::Bytes;
    use kontiki_types::{ClusterVersion, LogTime};
    use kontiki_values::{BadBytes, FormLimits, Reply, Value};

    use crate::command::users::{User, Users};
    use crate::command::{Parsed, Read, Write};
    use crate::key_row::KeyRow;
    use crate::proposal::Proposal;
    use crate::speculation::{Emitted, Speculation};

    impl KeyRow {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `size_limit_error`")]
        pub fn misfit(key: &[u8], value: &Value) -> Option<String> {
            Self::size_limit_error(key, value)
        }
    }

    impl Parsed {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `min_cluster_version`")]
        pub fn level(&self) -> ClusterVersion {
            self.min_cluster_version()
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `downgrade_to`")]
        pub fn at_level(self, version: ClusterVersion) -> Self {
            self.downgrade_to(version)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `with_encoding_limits`")]
        pub fn by_limits(self, limits: impl FnOnce() -> FormLimits) -> Self {
            self.with_encoding_limits(limits)
        }
    }

    impl Proposal {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `is_for_ownership`")]
        pub fn is_for_steward(encoded: &[u8]) -> bool {
            Self::is_for_ownership(encoded)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `needs_speculation`")]
        pub fn is_rehearsed(encoded: &[u8]) -> bool {
            Self::needs_speculation(encoded)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `upgrade`")]
        pub const fn level(stamp: LogTime, level: ClusterVersion) -> Self {
            Self::upgrade(stamp, level)
        }
    }

    impl Read {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `min_cluster_version`")]
        pub fn level(&self) -> ClusterVersion {
            self.min_cluster_version()
        }
    }

    impl User {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `is_unrestricted`")]
        pub fn may_everything(&self) -> bool {
            self.is_unrestricted()
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `covers_channels_of`")]
        pub fn hears_as_much_as(&self, other: &Self) -> bool {
            self.covers_channels_of(other)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `describe`")]
        pub fn shown(&self) -> Reply {
            self.describe()
        }
    }

    impl Users {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `from_rules`")]
        pub fn made_of(version: u64, all: Vec<(Bytes, Vec<Bytes>)>) -> Result<Self, BadBytes> {
            Self::from_rules(version, all)
        }
    }

    impl Write {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `min_cluster_version`")]
        pub fn level(&self) -> ClusterVersion {
            self.min_cluster_version()
        }
    }

    impl<'a> Speculation<'a> {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `publish`")]
        pub fn say(&mut self, message: Emitted) {
            self.publish(message)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `defer`")]
        pub fn put_off(&self) {
            self.defer()
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `must_retry`")]
        pub fn is_spoiled(&self) -> bool {
            self.must_retry()
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `execute_command`")]
        pub fn carry_out(&mut self, command: &Parsed) -> Reply {
            self.execute_command(command)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `cache_script`")]
        pub fn note_script(&mut self, text: &Bytes, sha1: &[u8]) {
            self.cache_script(text, sha1)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `record_missing_keys`")]
        pub fn lacks_keys_of(&mut self, command: &Parsed) -> bool {
            self.record_missing_keys(command)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `record_missing_script`")]
        pub fn lacks_script(&mut self, sha1: &Bytes) {
            self.record_missing_script(sha1)
        }
    }
}
