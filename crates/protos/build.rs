//! Protobuf compilation without a system `protoc`.

use std::error::Error;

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

fn main() -> Result<(), Box<dyn Error>> {
    for (dir, files) in SOURCES {
        println!("cargo:rerun-if-changed={dir}");
        let descriptors = protox::compile(files, [dir])?;
        tonic_prost_build::configure().bytes(".").compile_fds(descriptors)?;
    }
    Ok(())
}
