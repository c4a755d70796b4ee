//! Protobuf code generator. `cargo run -p kontiki-protos` writes the generated Rust code into the
//! crates that include it.
//!
//! The generated code is checked in, so building Kontiki does not require building a protobuf
//! compiler. A test fails if the code is out of date.

use std::path::{Path, PathBuf};

/// Each generated file's path relative to `crates/`, and its contents.
const FILES: [(&str, &str); 3] = [
    ("net/src/generated/kontiki.v1.rs", include_str!(concat!(env!("OUT_DIR"), "/kontiki.v1.rs"))),
    (
        "mapreduce/src/rpc/generated/kontiki.mapreduce.v1.rs",
        include_str!(concat!(env!("OUT_DIR"), "/kontiki.mapreduce.v1.rs")),
    ),
    (
        "bench/src/generated/etcdserverpb.rs",
        include_str!(concat!(env!("OUT_DIR"), "/etcdserverpb.rs")),
    ),
];

fn path(below_crates: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(below_crates)
}

fn main() -> std::io::Result<()> {
    for (place, text) in FILES {
        std::fs::write(path(place), text)?;
        println!("crates/{place}");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_code_is_what_the_proto_files_say() {
        for (place, text) in FILES {
            let written = std::fs::read_to_string(path(place)).unwrap_or_default();
            assert!(written == text, "crates/{place} is old: cargo run -p kontiki-protos");
        }
    }
}
