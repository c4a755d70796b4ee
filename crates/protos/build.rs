//! Protobuf compilation without a system `protoc`.

use std::error::Error;
use std::path::PathBuf;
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

/// The RPCs that the server of a bootstrapping node, and the tests' fake nodes, need not implement.
const OPTIONAL_RPCS: [(&str, &str); 12] = [
    ("Kv", "key_usage"),
    ("Kv", "describe_store"),
    ("Admin", "pause_moves"),
    ("Admin", "cordon"),
    ("Admin", "check_removal"),
    ("Kv", "command"),
    ("Kv", "rest"),
    ("Kv", "end_rest"),
    ("Kv", "import"),
    ("Kv", "import_status"),
    ("Kv", "merge_lineage"),
    ("Kv", "finish_restore"),
];

fn main() -> Result<(), Box<dyn Error>> {
    for (dir, files) in SOURCES {
        println!("cargo:rerun-if-changed={dir}");
        let descriptors = protox::compile(files, [dir])?;
        tonic_prost_build::configure().bytes(".").compile_fds(descriptors)?;
    }
    let out = PathBuf::from(env::var("OUT_DIR")?);
    for (service, method) in OPTIONAL_RPCS {
        let path = out.join("kontiki.v1.rs");
        let mut code = fs::read_to_string(&path)?;
        provide_method(&mut code, service, method).ok_or(format!("no RPC {service}::{method}"))?;
        fs::write(path, code)?;
    }
    for (file, net) in [("kontiki.v1.rs", "crate"), ("kontiki.mapreduce.v1.rs", "kontiki_net")] {
        let mut code = fs::read_to_string(out.join(file))?;
        erase_clients(&mut code, net).ok_or("tonic's generated clients have changed")?;
        erase_servers(&mut code, net).ok_or("tonic's generated servers have changed")?;
        fs::write(out.join(file), code)?;
    }
    Ok(())
}

/// Replaces the body of each unary client method by a call into the module `unary` of crate `net`.
fn erase_clients(code: &mut String, net: &str) -> Option<()> {
    const LAST: &str = "self.inner.unary(req, path, codec)";
    code.find(LAST)?;
    while let Some(last) = code.find(LAST) {
        let start = code[..last].rfind("self.inner\n")?;
        let path = between(&code[start..last], "\"/", "\"")?;
        let call =
            format!("{net}::unary::call(&mut self.inner, \"/{path}\", request.into_request())");
        code.replace_range(start..last + LAST.len(), &call);
    }
    Some(())
}

/// Does the same for each unary arm of a server's dispatch.
fn erase_servers(code: &mut String, net: &str) -> Option<()> {
    const CALL: &str = "grpc.unary(method, req)";
    const LAST: &str = "Box::pin(fut)";
    code.find(CALL)?;
    while let Some(call) = code.find(CALL) {
        let start = code[..call].rfind("#[allow(non_camel_case_types)]")?;
        let end = call + code[call..].find(LAST)? + LAST.len();
        let method = between(&code[start..call], "<T as ", "(")?;
        let arm =
            format!("{net}::unary::serve(settings, req, &self.inner, |s, r| <T as {method}(s, r))");
        code.replace_range(start..end, &arm);
    }
    const DISPATCH: &str = "match req.uri().path() {";
    let settings = format!(
        "let settings = {net}::unary::Settings {{
                compression: [self.accept_compression_encodings, self.send_compression_encodings],
                bytes_max: [self.max_decoding_message_size, self.max_encoding_message_size],
            }};
            {DISPATCH}"
    );
    *code = code.replace(DISPATCH, &settings);
    Some(())
}

fn between<'a>(text: &'a str, before: &str, after: &str) -> Option<&'a str> {
    Some(text.split_once(before)?.1.split_once(after)?.0)
}

/// Gives a trait method a default body. tonic's `generate_default_stubs` does not fit,
/// because it removes the associated types of streaming RPCs.
fn provide_method(code: &mut String, service: &str, method: &str) -> Option<()> {
    let mut end = code.find(&format!("pub trait {service}:"))?;
    end += code[end..].find(&format!("async fn {method}("))?;
    end += code[end..].find(';')?;
    let body =
        format!(" {{\n            Err(tonic::Status::unimplemented({method:?}))\n        }}");
    code.replace_range(end..=end, &body);
    Some(())
}
