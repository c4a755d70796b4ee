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

fn path(relative: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(relative)
}

fn main() -> std::io::Result<()> {
    for (file, text) in FILES {
        std::fs::write(path(file), text)?;
        println!("crates/{file}");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_code_is_up_to_date() {
        for (file, text) in FILES {
            let checked_in = std::fs::read_to_string(path(file)).unwrap_or_default();
            assert!(
                checked_in == text,
                "crates/{file} is out of date: cargo run -p kontiki-protos"
            );
        }
    }
}
