//! The commands and categories of Redis 8 and Valkey 9 that Kontiki lacks.
//!
//! ACL rules may name them, so that users carry over. Such a rule is stored, and will apply if the
//! command is ever added. Any other unknown name stays an error, since it is probably a typo. The
//! list decides the result of log entries, so it can grow only with the cluster version, and keeps
//! the commands that have been added since.

const NAMES: &str = "@array @bloom @cms @cuckoo @json @search @tdigest @timeseries @topk \
    arcount ardel ardelrange arget argetrange argrep arinfo arinsert arlastitems arlen armget \
    armset arnext arop arring arscan arseek arset client|capa client|import-source \
    cluster|addslots cluster|addslotsrange cluster|bumpepoch cluster|cancelslotmigrations \
    cluster|count-failure-reports cluster|delslots cluster|delslotsrange cluster|failover \
    cluster|flushslot cluster|flushslots cluster|forget cluster|getslotmigrations cluster|meet \
    cluster|migrateslots cluster|migration cluster|replicate cluster|reset cluster|saveconfig \
    cluster|set-config-epoch cluster|setslot cluster|slot-stats cluster|syncslots clusterscan \
    commandlog debug failover hotkeys increx lolwut memory|malloc-stats memory|stats migrate \
    module|load module|loadex module|unload psync replicaof restore-asking script|show slaveof \
    trimslots vadd vcard vdim vemb vgetattr vinfo vismember vlinks vrandmember vrange vrem \
    vsetattr vsim xcfgset xidmprecord xnack";

const MODULE_PREFIXES: [&str; 8] =
    ["bf.", "cf.", "cms.", "ft.", "json.", "tdigest.", "topk.", "ts."];

/// Returns whether the lower-case name in a rule is one of these.
pub(super) fn is_unsupported(name: &[u8]) -> bool {
    let is_listed =
        |listed: &str| matches!(name.strip_prefix(listed.as_bytes()), Some([] | [b'|', ..]));
    name.iter().all(|byte| byte.is_ascii_alphanumeric() || b"@|-_.".contains(byte))
        && (NAMES.split(' ').any(is_listed)
            || MODULE_PREFIXES.iter().any(|prefix| name.starts_with(prefix.as_bytes())))
}
