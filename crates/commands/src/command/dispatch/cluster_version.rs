//! The minimum cluster version ([`ClusterVersion`]) of each command.
//!
//! Every log encoding declares the version that introduced it: data commands in `command!`, and the
//! others in the exhaustive matches here. A new encoding therefore does not compile without a
//! version, and a new version does not change the requirements of existing encodings.

use bytes::Bytes;
use kontiki_types::{ClusterVersion, split_key};
use kontiki_values::collection::field_expiry::FieldExpiry;
use kontiki_values::collection::stream::PENDING_PARTS;
use kontiki_values::{Kind, Reply};

use crate::command::framework::error;
use crate::command::generic::dump::LargeRestore;
use crate::command::generic::dump::Restore;
use crate::command::generic::keys::{Exists, ObjectUse, Touch};
use crate::command::generic::keyspace::ScanRequest;
use crate::command::scripting::functions::Fcall;
use crate::command::scripting::scripts::{Eval, ExecScripts};
use crate::command::scripting::seed::Seed;
use crate::command::table::tags;
use crate::command::types::bit_fields::BitField;
use crate::command::types::bits::SetBit;
use crate::command::types::lcs::RefusedLcs;
use crate::command::types::streams::XRead;
use crate::command::{Parsed, Read, Write, grown_bytes_max};

impl Parsed {
    /// Returns the cluster version that a group needs to execute the command.
    pub fn min_cluster_version(&self) -> ClusterVersion {
        match self {
            Self::Read(read) => read.min_cluster_version(),
            Self::Write(write) => write.min_cluster_version(),
        }
    }

    /// Downgrades the command to an encoding that `version` supports, if one exists.
    #[must_use]
    pub fn downgrade_to(self, version: ClusterVersion) -> Self {
        if version < ClusterVersion::SEVENTH && matches!(&self, Self::Write(it) if has_seed(it)) {
            return self.without_seed();
        }
        if let Some(Touch { keys }) = self.data().filter(|_| version < ClusterVersion::FOURTH) {
            return Exists { keys: keys.clone() }.into();
        }
        if let Some(restore) =
            self.data::<LargeRestore>().filter(|_| version < ClusterVersion::FOURTH)
        {
            return restore.downgraded().downgrade_to(version);
        }
        if let Self::Write(write) = &self
            && let Some(refusal) = write.bit_offset_refusal(version)
        {
            return Self::Read(Read::Answer(refusal));
        }
        if version == ClusterVersion::FIRST { downgrade_to_version_1(self) } else { self }
    }

    /// Removes the [`Seed`] of a script or function call.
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

    /// Returns whether the write calls a script without a seed, as below cluster version 7. Each
    /// execution of it draws other numbers, so it must not be probed.
    pub fn has_unseeded_call(&self) -> bool {
        let Some(ExecScripts { commands, .. }) = self.data() else {
            return self.seed() == Some(Seed(None));
        };
        commands.iter().any(|it| matches!(it, Parsed::Write(write) if write.has_unseeded_call()))
    }

    /// Returns the error for a bit offset beyond the strings of `version`. Replicas do not check
    /// offsets, and the parser knows only the newest limit.
    pub(crate) fn bit_offset_refusal(&self, version: ClusterVersion) -> Option<Reply> {
        let offset = match (self.data(), self.data()) {
            (Some(SetBit { offset, .. }), _) => *offset,
            (_, Some(BitField { ops, .. })) => ops.iter().map(|op| op.offset).max()?,
            _ => return None,
        };
        (offset / 8 >= grown_bytes_max(kontiki_values::Rules::of(version)) as u64)
            .then(|| error::fixed(error::BIT_OFFSET))
    }

    /// Returns the cluster version that a group needs to execute the command. Slot ownership
    /// commands are opaque here, so only the ownership component knows their real requirement.
    pub fn min_cluster_version(&self) -> ClusterVersion {
        let required = match self {
            _ if has_seed(self) => ClusterVersion::SEVENTH,
            _ if has_field_deadlines(self) => ClusterVersion::FOURTH,
            Self::Data(command) if command.is_no_touch() => ClusterVersion::FOURTH,
            Self::Data(command) => {
                let nested = self.data().map(|exec: &ExecScripts| highest_version(&exec.commands));
                tags::write_cluster_version(command.tag()).max(nested.unwrap_or_default())
            }
            Self::Exec { commands, .. } | Self::Transaction { commands, .. } => {
                highest_version(commands)
            }
            Self::PutIfVersion { .. } | Self::FlushSlots { .. } | Self::Steward { .. } => {
                ClusterVersion::FIRST
            }
            Self::InDatabase { write, .. } => {
                write.min_cluster_version().max(ClusterVersion::SECOND)
            }
            // Older replicas would ignore the part.
            Self::PutForm { before, .. } if *before >= PENDING_PARTS as u64 => {
                ClusterVersion::THIRD
            }
            Self::PutForm { .. } | Self::Joint { .. } => ClusterVersion::SECOND,
            Self::Txn { .. } => ClusterVersion::THIRD,
        };
        required.max(version_of_keys(|visit| self.each_key(visit)))
    }
}

impl Read {
    /// Returns the cluster version that a group needs to execute the command.
    pub fn min_cluster_version(&self) -> ClusterVersion {
        let required = match self {
            Self::Data(command) if command.is_no_touch() => ClusterVersion::FOURTH,
            Self::Data(_) if self.data().is_some_and(XRead::reads_last_entry) => {
                ClusterVersion::FOURTH
            }
            Self::Data(command) => tags::read_cluster_version(command.tag()),
            Self::Answer(reply) => version_of_reply(reply),
            Self::IfLive { .. }
            | Self::Versions { .. }
            | Self::GetWithVersion { .. }
            | Self::CountSlots { .. }
            | Self::KeysOfSlots { .. }
            | Self::Steward { .. } => ClusterVersion::FIRST,
            Self::IfKind { .. } | Self::Unsettled {} | Self::Values { .. } => {
                ClusterVersion::SECOND
            }
            Self::InDatabase { read, .. } => read.min_cluster_version().max(ClusterVersion::SECOND),
            Self::InDoubt {}
            | Self::Fetch { .. }
            | Self::Waiting { .. }
            | Self::WithValues { .. } => ClusterVersion::THIRD,
            Self::Ready { attempts: commands, .. }
            | Self::Wait { attempts: commands, .. }
            | Self::Begin { reads: commands }
            | Self::Dated { reads: commands, .. } => {
                highest_version(commands).max(ClusterVersion::SECOND)
            }
        };
        required.max(version_of_keys(|visit| self.each_key(visit)))
    }
}

fn has_seed(write: &Write) -> bool {
    write.seed().is_some_and(|seed| seed.0.is_some())
}

/// Returns whether a write carries a whole hash in the encoding with deadlines.
fn has_field_deadlines(write: &Write) -> bool {
    match (write, write.data()) {
        (Write::PutForm { kind, form, .. }, _) | (_, Some(Restore { kind, form, .. })) => {
            FieldExpiry::read(*kind, form).is_some()
        }
        _ => false,
    }
}

/// Returns the cluster version that the keys require. Version 1 has only database 0.
fn version_of_keys<'a>(each_key: impl FnOnce(&mut dyn FnMut(&'a Bytes))) -> ClusterVersion {
    let mut version = ClusterVersion::FIRST;
    each_key(&mut |key| {
        if split_key(key).0 > 0 {
            version = ClusterVersion::SECOND;
        }
    });
    version
}

fn highest_version(commands: &[Parsed]) -> ClusterVersion {
    commands.iter().map(Parsed::min_cluster_version).max().unwrap_or_default()
}

fn version_of_reply(reply: &Reply) -> ClusterVersion {
    let pairs_version = |pairs: &[(Reply, Reply)]| {
        let versions =
            pairs.iter().map(|(key, value)| version_of_reply(key).max(version_of_reply(value)));
        versions.max().unwrap_or_default()
    };
    match reply {
        Reply::Ok
        | Reply::Simple(_)
        | Reply::Status(_)
        | Reply::Nil
        | Reply::NilArray
        | Reply::Integer(_)
        | Reply::Bulk(_)
        | Reply::Verbatim(_)
        | Reply::Error(_) => ClusterVersion::FIRST,
        Reply::Array(items) | Reply::Set(items) => {
            items.iter().map(version_of_reply).max().unwrap_or_default()
        }
        Reply::Map(pairs) => pairs_version(pairs),
        Reply::Pairs(pairs) | Reply::Keyed(pairs) => {
            pairs_version(pairs).max(ClusterVersion::SECOND)
        }
        Reply::Double(_) | Reply::Decimal(_) | Reply::Boolean(_) | Reply::BigNumber(_) => {
            ClusterVersion::SECOND
        }
    }
}

/// Downgrades a command to its version 1 encoding. Some requests got a new encoding when value
/// types and databases were added. The old one is equivalent while all values are strings in one
/// database.
fn downgrade_to_version_1(command: Parsed) -> Parsed {
    if let (Some(0), command) = command.clone().of_database() {
        return downgrade_to_version_1(command);
    }
    if let Parsed::Read(Read::IfKind { key, kind: Kind::String, live, absent }) = command {
        return Parsed::Read(Read::IfLive { key, live, absent });
    }
    if let Some(object_use @ ObjectUse { key, .. }) = command.data() {
        let (key, live) = (key.clone(), object_use.reply(None));
        return Parsed::Read(Read::IfLive { key, live, absent: Reply::Nil });
    }
    if let Some(RefusedLcs { refusal, .. }) = command.data() {
        return Parsed::Read(Read::Answer(refusal.clone()));
    }
    match ScanRequest::of(&command) {
        Some(scan) => {
            let kind = scan.kind.filter(|kind| *kind != Some(Kind::String)).map(|_| None);
            ScanRequest { kind, ..scan }.into()
        }
        None => command,
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::command::parse_in;

    fn parse_line(line: &str) -> Parsed {
        let words: Vec<Bytes> =
            line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
        parse_in(0, &words, 0).unwrap()
    }

    #[test]
    fn only_version_7_has_seeds() {
        let encode = |command: &Parsed| {
            let mut bytes = Vec::new();
            kontiki_values::codec::Field::put(command, &mut bytes);
            bytes
        };
        for (line, released) in [
            ("EVAL s 0", &[1, 146, 0, 1, b's', 0, 0, 0, 0, 0][..]),
            ("FCALL_RO f 0", &[1, 168, 1, b'f', 0, 0, 1, 0, 0, 0]),
        ] {
            let seeded = parse_line(line).downgrade_to(ClusterVersion::SEVENTH);
            assert_eq!(seeded.min_cluster_version(), ClusterVersion::SEVENTH);
            let unseeded = seeded.clone().downgrade_to(ClusterVersion::SIXTH);
            assert_eq!(unseeded.min_cluster_version(), ClusterVersion::SECOND);
            assert_eq!(encode(&unseeded), released, "{line}");
            let marked = seeded.clone().with_no_touch(true);
            assert!(marked.downgrade_to(ClusterVersion::SIXTH).is_no_touch());
            for (call, is_unseeded) in [(seeded, false), (unseeded, true)] {
                let exec = crate::command::scripts::exec(Vec::new(), vec![call]);
                assert_eq!(exec.has_unseeded_call(), is_unseeded);
            }
        }
    }

    #[test]
    fn strings_need_version_1_and_hashes_version_2() {
        for line in ["SET k v", "GET k", "DEL k", "SCAN 0", "SCAN 0 MATCH a* COUNT 5", "TYPE k"] {
            assert_eq!(parse_line(line).min_cluster_version(), ClusterVersion::FIRST, "{line}");
            assert_eq!(
                parse_line(line).downgrade_to(ClusterVersion::FIRST),
                parse_line(line),
                "{line}"
            );
        }
        for line in ["HSET k f v", "HGET k f", "HSCAN k 0 COUNT x"] {
            assert_eq!(
                parse_line(line).downgrade_to(ClusterVersion::FIRST).min_cluster_version(),
                ClusterVersion::SECOND,
                "{line}"
            );
        }
    }

    #[test]
    fn later_commands_and_options_need_version_4() {
        let lines = "SET k v IFEQ w; DELEX k; DELIFEQ k v; DIGEST k; MSETEX 1 k v; \
                     ZRANK k m WITHSCORE; HSCAN k 0 NOVALUES; XREAD STREAMS a b 0 +; \
                     XDELEX k IDS 1 1; XACKDEL k g IDS 1 1; XTRIM k MAXLEN 1 ACKED; \
                     XADD k DELREF MAXLEN 1 * f v";
        for line in lines.split("; ") {
            let command = parse_line(line).downgrade_to(ClusterVersion::THIRD);
            let exec = ExecScripts { watched: Vec::new(), commands: vec![command.clone()] };
            for command in [command, exec.into()] {
                assert_eq!(command.min_cluster_version(), ClusterVersion::FOURTH, "{line}");
            }
        }
        assert_eq!(parse_line("XTRIM k MAXLEN 1 KEEPREF"), parse_line("XTRIM k MAXLEN 1"));
    }

    /// The request path does not check versions above `ALL_COMMANDS`.
    #[test]
    fn no_command_is_newer_than_all_commands() {
        for (_, entry) in crate::command::table::CommandId::all() {
            for encoding in [entry.encoding, entry.other_encoding].into_iter().flatten() {
                assert!(encoding.since <= ClusterVersion::ALL_COMMANDS, "{}", entry.name);
            }
        }
    }

    #[test]
    fn only_client_writes_skip_the_version_check() {
        let is_client_write = |write: Write| {
            let mut encoded = Vec::new();
            write.encode(&mut encoded);
            Write::is_client_write(&encoded)
        };
        for line in ["SET k v", "HEXPIRE k 1 FIELDS 1 f", "FLUSHDB"] {
            let Parsed::Write(write) = parse_line(line) else { panic!("{line} is a write") };
            assert!(is_client_write(write), "{line}");
        }
        assert!(is_client_write(Write::Exec { watched: Vec::new(), commands: Vec::new() }));
        assert!(!is_client_write(Write::Steward { call: Bytes::new() }));
    }

    #[test]
    fn large_restore_is_a_plain_one_before_version_4() {
        let value = kontiki_values::Value::String(vec![7; 1 << 20].into());
        let payload = kontiki_values::rdb::dump(&value).unwrap();
        let words = ["RESTORE".into(), "k".into(), "0".into(), payload];
        let command = crate::command::parse(&words, 0).unwrap();
        assert_eq!(command.min_cluster_version(), ClusterVersion::FOURTH);
        let downgraded = command.downgrade_to(ClusterVersion::THIRD);
        assert!(downgraded.data::<crate::command::dump::Restore>().is_some());
    }

    #[test]
    fn other_databases_need_version_2() {
        let words = [&b"SET"[..], b"k", b"v"].map(Bytes::from_static);
        let set = |database| parse_in(database, &words, 0).unwrap().min_cluster_version();
        assert_eq!((set(0), set(1)), (ClusterVersion::FIRST, ClusterVersion::SECOND));
    }

    #[test]
    fn transaction_needs_highest_command_version() {
        let exec = |lines: &[&str]| {
            let commands = lines.iter().map(|line| parse_line(line)).collect();
            Write::Exec { watched: Vec::new(), commands }.min_cluster_version()
        };
        assert_eq!(exec(&["SET k v", "GET k"]), ClusterVersion::FIRST);
        assert_eq!(exec(&["SET k v", "HGET k f"]), ClusterVersion::SECOND);
        let pairs = Reply::Array(vec![Reply::Nil, Reply::Pairs(Vec::new())]);
        assert_eq!(Read::Answer(pairs).min_cluster_version(), ClusterVersion::SECOND);
    }

    #[test]
    fn downgrades_to_version_1_encoding() {
        let cases = [
            ("SCAN 0 TYPE string", "SCAN 0"),
            ("SCAN 7 COUNT 5 TYPE hash", "SCAN 7 COUNT 5 TYPE nosuch"),
        ];
        for (line, old) in cases {
            assert!(parse_line(line).min_cluster_version() > ClusterVersion::FIRST, "{line}");
            assert_eq!(
                parse_line(line).downgrade_to(ClusterVersion::FIRST),
                parse_line(old),
                "{line}"
            );
            assert_eq!(
                parse_line(line).downgrade_to(ClusterVersion::NEWEST),
                parse_line(line),
                "{line}"
            );
        }
        assert!(parse_line("FLUSHDB").min_cluster_version() > ClusterVersion::FIRST);
        assert_eq!(
            parse_line("FLUSHDB").downgrade_to(ClusterVersion::FIRST),
            parse_line("FLUSHALL")
        );
        for line in ["GETEX k EX x", "LCS a b FOO"] {
            let command = parse_line(line).downgrade_to(ClusterVersion::FIRST);
            assert!(
                matches!(command, Parsed::Read(Read::IfLive { .. } | Read::Answer(_))),
                "{line}"
            );
        }
    }
}
