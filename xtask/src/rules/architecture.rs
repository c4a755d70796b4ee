//! The workspace architecture: each crate's layer, and whether it is a sans-I/O core.

/// A crate's position in the layering.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Layer {
    /// A layer. Within the workspace, the crate may depend only on lower layers.
    Number(u8),
    /// A tool. It may depend on every layer, and only the binary and other tools may depend on it.
    Tool,
}

/// A workspace crate.
pub struct CrateInfo {
    /// The directory under `crates/`. The package name adds the prefix `kontiki-`.
    pub dir: &'static str,
    pub layer: Layer,
    /// Whether the crate is a sans-I/O core: no I/O, clocks, threads or ambient randomness.
    pub pure: bool,
    /// Whether its own code obeys the rules for cores, even if it uses types of crates that do I/O.
    pub is_deterministic: bool,
}

const fn core(dir: &'static str, layer: u8) -> CrateInfo {
    CrateInfo { dir, layer: Layer::Number(layer), pure: true, is_deterministic: true }
}

const fn driver(dir: &'static str, layer: u8) -> CrateInfo {
    CrateInfo { dir, layer: Layer::Number(layer), pure: false, is_deterministic: false }
}

const fn tool(dir: &'static str) -> CrateInfo {
    CrateInfo { dir, layer: Layer::Tool, pure: false, is_deterministic: false }
}

/// All crates: the layers from bottom to top, then the tools.
pub const CRATES: [CrateInfo; 34] = [
    core("types", 0),
    driver("platform", 0),
    core("raft", 1),
    core("values", 1),
    core("shard", 1),
    core("schedule", 1),
    core("resp", 1),
    driver("objects", 1),
    core("commands", 2),
    driver("wal", 2),
    driver("net", 2),
    driver("console", 2),
    core("kv", 3),
    core("routing", 3),
    driver("client", 3),
    core("session", 4),
    driver("script", 3),
    driver("storage", 3),
    driver("mapreduce", 4),
    driver("terminal", 4),
    core("replica", 4),
    driver("apply", 5),
    driver("health", 5),
    CrateInfo { is_deterministic: true, ..driver("driver", 6) },
    driver("node", 7),
    driver("bulk", 8),
    driver(BINARY, 9),
    tool("sim"),
    tool("chaos"),
    tool("bench"),
    tool("runtime"),
    tool("raft-comparison"),
    tool("protos"),
    tool("testkit"),
];

/// The directory and name of the binary's package, the only one without a prefix.
pub const BINARY: &str = "kontiki";

/// Third-party crates that a core may use. None does I/O, reads a clock or draws randomness; check
/// that before adding one.
pub const PURE_DEPENDENCIES: [&str; 11] = [
    "bytes",
    "thiserror",
    "crc",
    "crc32c",
    "hashbrown",
    "libm",
    "num-bigint",
    "sha1",
    "sha2",
    "smallvec",
    "xxhash-rust",
];

/// Looks up a crate by its directory under `crates/`.
pub fn find_by_dir(dir: &str) -> Option<&'static CrateInfo> {
    CRATES.iter().find(|info| info.dir == dir)
}

/// Looks up a crate by its package name.
pub fn find_by_package(name: &str) -> Option<&'static CrateInfo> {
    CRATES.iter().find(|info| package_name(info.dir) == name)
}

/// Returns the name of the package in `dir`.
pub fn package_name(dir: &str) -> String {
    if dir == BINARY { BINARY.to_string() } else { format!("kontiki-{dir}") }
}
