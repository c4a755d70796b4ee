//! The commands that a group at cluster version 6 cannot execute, for the rolling upgrade to 7.
//!
//! Version 7 adds a few internal writes, hashed locks, script and function calls that carry a random
//! [`Seed`], `INCREX`, four operations of `BITOP`, `AGGREGATE COUNT` and `XREADGROUP … CLAIM`.

use kontiki_types::ClusterVersion;
use kontiki_values::Reply;

use crate::command::framework::error;
use crate::command::keyspace_read::AdvanceTime;
use crate::command::record::CopyRecord;
use crate::command::run::WriteRun;
use crate::command::scripting::functions::Fcall;
use crate::command::scripting::scripts::{Eval, ExecScripts};
use crate::command::scripting::seed::Seed;
use crate::command::settings::ChangeSettings;
use crate::command::txn::locks::LockSet;
use crate::command::txn::protocol::Step;
use crate::command::types::bits::BitOp;
use crate::command::types::bounded_increment::IncrEx;
use crate::command::types::sorted_sets::combine::{Aggregate, ZCombine, ZCombineStore};
use crate::command::types::streams::read_group::XReadGroupClaim;
use crate::command::write_round::WriteRound;
use crate::command::{Parsed, Write};

impl Parsed {
    /// Returns a client's command as a group at cluster version 6 can decode it.
    ///
    /// # Errors
    /// The reply to a command that version 6 lacks.
    pub fn for_version_6(self) -> Result<Self, Reply> {
        if self.has_new_command() {
            return Err(error::cluster_version(ClusterVersion::SEVENTH, ClusterVersion::SIXTH));
        }
        Ok(self.without_seed())
    }

    fn has_new_command(&self) -> bool {
        match self {
            Self::Read(read) => {
                read.data().is_some_and(|it: &ZCombine| it.merge.aggregate == Aggregate::Count)
            }
            Self::Write(write) => write.has_new_command(),
        }
    }

    /// Removes the [`Seed`] of a script or function call, which gives the encoding of version 6.
    #[must_use]
    pub fn without_seed(self) -> Self {
        let seed = Seed::default();
        let call: Self = match (self.data::<Eval>(), self.data::<Fcall>()) {
            (Some(script), _) => Eval { seed, ..script.clone() }.into(),
            (_, Some(call)) => Fcall { seed, ..call.clone() }.into(),
            _ => return self,
        };
        call.with_no_touch(self.is_no_touch())
    }
}

impl Write {
    /// Returns the seed of a script or function call, or `None` for any other write.
    fn seed(&self) -> Option<Seed> {
        let of_script = self.data().map(|script: &Eval| script.seed);
        of_script.or_else(|| self.data().map(|call: &Fcall| call.seed))
    }

    /// Returns whether the write is or contains a client's command that version 6 lacks.
    pub fn has_new_command(&self) -> bool {
        let run = self.data().map(|it: &WriteRun| &it.commands.0[..]);
        self.data::<IncrEx>().is_some()
            || self.data::<XReadGroupClaim>().is_some()
            || self.data().is_some_and(|it: &BitOp| it.operation.needs_version_7())
            || self.data().is_some_and(|it: &ZCombineStore| it.merge.aggregate == Aggregate::Count)
            || run
                .or(self.queued_commands())
                .is_some_and(|it| it.iter().any(Parsed::has_new_command))
    }

    /// Returns the commands of a transaction, or `None` for any other write.
    fn queued_commands(&self) -> Option<&[Parsed]> {
        match (self, self.data()) {
            (Self::Exec { commands, .. } | Self::Transaction { commands, .. }, _)
            | (_, Some(ExecScripts { commands, .. })) => Some(commands),
            _ => None,
        }
    }

    /// Returns whether the write, or a command in it, is a call whose seed satisfies `predicate`.
    fn has_call(&self, predicate: fn(Seed) -> bool) -> bool {
        let Some(commands) = self.queued_commands() else {
            return self.seed().is_some_and(predicate);
        };
        commands.iter().any(|it| matches!(it, Parsed::Write(write) if write.has_call(predicate)))
    }

    /// Returns whether the write calls a script without a seed, as below cluster version 7. Each
    /// execution of it draws other numbers, so it must not be probed.
    pub fn has_unseeded_call(&self) -> bool {
        self.has_call(|seed| seed.0.is_none())
    }

    /// Returns the cluster version that a group needs to admit the command. Slot ownership commands
    /// are opaque here, so only the ownership component knows their real requirement.
    pub fn min_cluster_version(&self) -> ClusterVersion {
        let is_new = self.data::<ChangeSettings>().is_some()
            || self.data::<CopyRecord>().is_some()
            || self.data::<AdvanceTime>().is_some()
            || self.data::<WriteRound>().is_some()
            || matches!(self, Self::Txn { step } if matches!(**step,
                Step::Execute { .. } | Step::Prepare { locks: LockSet::Hashes(_), .. }));
        match is_new || self.has_new_command() || self.has_call(|seed| seed.0.is_some()) {
            true => ClusterVersion::SEVENTH,
            false => ClusterVersion::SIXTH,
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use kontiki_types::codec::Field;

    use super::*;
    use crate::command::{parse, scripts};

    #[test]
    fn version_6_refuses_only_the_commands_that_it_lacks() {
        for (line, is_new) in [
            ("INCREX k", true),
            ("XREADGROUP GROUP g c CLAIM 0 STREAMS k >", true),
            ("XREADGROUP GROUP g c STREAMS k >", false),
            ("BITOP ONE k k", true),
            ("BITOP ANDOR k k k", true),
            ("BITOP XOR k k k", false),
            ("ZUNION 1 k AGGREGATE COUNT", true),
            ("ZINTERSTORE k 1 k AGGREGATE COUNT", true),
            ("ZINTERSTORE k 1 k AGGREGATE MAX", false),
        ] {
            let words: Vec<Bytes> = line.split(' ').map(Bytes::from).collect();
            let command = parse(&words, 3).unwrap();
            let exec = scripts::exec(Vec::new(), vec![command.clone()]);
            let run = WriteRun::new(vec![Parsed::Write(exec.clone())]).into();
            for write in [exec, run] {
                let version = write.min_cluster_version();
                assert_eq!(version == ClusterVersion::SEVENTH, is_new, "{line}");
            }
            assert_eq!(command.for_version_6().is_err(), is_new, "{line}");
        }
    }

    #[test]
    fn only_version_7_has_seeds() {
        for (line, released) in [
            ("EVAL s 0", &[1, 146, 0, 1, b's', 0, 0, 0, 0, 0][..]),
            ("FCALL_RO f 0", &[1, 168, 1, b'f', 0, 0, 1, 0, 0, 0]),
        ] {
            let words: Vec<Bytes> = line.split(' ').map(Bytes::from).collect();
            let seeded = parse(&words, 0).unwrap();
            let unseeded = seeded.clone().without_seed();
            let mut encoded = Vec::new();
            unseeded.put(&mut encoded);
            assert_eq!(encoded, released, "{line}");
            let marked = seeded.clone().with_no_touch(true);
            assert!(marked.without_seed().is_no_touch());
            for (call, version) in
                [(seeded, ClusterVersion::SEVENTH), (unseeded, ClusterVersion::SIXTH)]
            {
                let Parsed::Write(alone) = call.clone() else { panic!("{line} is a write") };
                for write in [alone, scripts::exec(Vec::new(), vec![call])] {
                    assert_eq!(write.min_cluster_version(), version, "{line}");
                    assert_eq!(write.has_unseeded_call(), version == ClusterVersion::SIXTH);
                }
            }
        }
    }
}
