//! Protobuf compilation without a system `protoc`.

use std::error::Error;
use std::path::Path;
use std::{env, fs};

const SOURCES: [(&str, &[&str]); 3] = [
    (
        "../net/proto",
        &[
            "kontiki/v1/kv.proto",
            "kontiki/v1/admin.proto",
            "kontiki/v1/peer.proto",
            "kontiki/v1/monitor.proto",
            "kontiki/v1/metadata.proto",
        ],
    ),
    ("../mapreduce/proto", &["kontiki/mapreduce/v1/mapreduce.proto"]),
    ("../bench/proto", &["etcd.proto"]),
];

/// The RPCs that a service gained after its first release.
const ADDED_RPCS: [(&str, &str); 6] = [
    ("Kv", "command"),
    ("Kv", "rest"),
    ("Kv", "end_rest"),
    ("Kv", "import"),
    ("Kv", "import_status"),
    ("Kv", "merge_lineage"),
];

fn main() -> Result<(), Box<dyn Error>> {
    for (dir, files) in SOURCES {
        println!("cargo:rerun-if-changed={dir}");
        let descriptors = protox::compile(files, [dir])?;
        tonic_prost_build::configure().bytes(".").compile_fds(descriptors)?;
    }
    let path = Path::new(&env::var("OUT_DIR")?).join("kontiki.v1.rs");
    let mut code = fs::read_to_string(&path)?;
    for (service, method) in ADDED_RPCS {
        provide_method(&mut code, service, method).ok_or(format!("no RPC {service}::{method}"))?;
    }
    Ok(fs::write(path, code)?)
}

/// Gives a trait method a default body, so that older implementations still compile. tonic's
/// `generate_default_stubs` does not fit, because it removes the associated types of streaming RPCs.
fn provide_method(code: &mut String, service: &str, method: &str) -> Option<()> {
    let mut end = code.find(&format!("pub trait {service}:"))?;
    end += code[end..].find(&format!("async fn {method}("))?;
    end += code[end..].find(';')?;
    let body =
        format!(" {{\n            Err(tonic::Status::unimplemented({method:?}))\n        }}");
    code.replace_range(end..=end, &body);
    Some(())
}
