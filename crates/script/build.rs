//! Builds Lua 5.1 from the sources in the `lua-src` crate, with the patches in `lua/patches.rs`.

#[path = "lua/patches.rs"]
mod patches;

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::{env, fs};

/// Set in the child processes of [`locate_sources`]: the file that receives the directory.
const REPORT: &str = "KONTIKI_LUA_REPORT";

fn main() -> ExitCode {
    if let Some(report) = env::var_os(REPORT) {
        intercept(Path::new(&report));
        return ExitCode::FAILURE;
    }
    println!("cargo::rerun-if-changed=lua");
    let out = PathBuf::from(env::var_os("OUT_DIR").expect("Cargo sets OUT_DIR"));
    let patched = out.join("patched");
    patch(&locate_sources(&out), &patched);

    let mut build = cc::Build::new();
    if env::var_os("CARGO_CFG_UNIX").is_some() {
        build.define("LUA_USE_POSIX", None);
    }
    build
        .file("lua/kontiki.c")
        .include(&patched)
        // Lua 5.1 tests for signed overflow after the fact, which a compiler may otherwise remove.
        .flag("-fwrapv")
        .warnings(false)
        // `mlua` comes later on the linker's command line, and needs the same archive.
        .link_lib_modifier("+whole-archive")
        .compile("kontiki_lua");
    ExitCode::SUCCESS
}

/// Returns the directory of the Lua 5.1 sources.
///
/// `lua-src` can only compile its sources and does not expose their path. So a child process runs
/// its build with this program as the C compiler, which reports the path and fails. Unlike a search
/// of Cargo's directories, that works with every kind of registry, vendoring included.
fn locate_sources(out: &Path) -> PathBuf {
    let report = out.join("sources.txt");
    let this = env::current_exe().expect("the build script has a path");
    let target = env::var("TARGET").expect("Cargo sets TARGET");
    let _ = fs::remove_file(&report);
    let child = Command::new(&this)
        .env(REPORT, &report)
        .env(format!("CC_{target}"), &this)
        .env_remove("RUSTC_WRAPPER")
        .output()
        .expect("the build script can run itself");
    let directory = fs::read_to_string(&report);
    directory.unwrap_or_else(|_| panic!("cannot locate the sources of lua-src: {child:?}")).into()
}

/// Runs the build of `lua-src` or, when given arguments, acts as its compiler.
fn intercept(report: &Path) {
    let arguments: Vec<PathBuf> = env::args_os().skip(1).map(PathBuf::from).collect();
    if arguments.is_empty() {
        eprintln!("{:?}", lua_src::Build::new().try_build(lua_src::Lua51));
    } else if let Some(directory) = arguments.iter().find(|path| path.join("lua.h").is_file()) {
        fs::write(report, directory.as_os_str().as_encoded_bytes()).expect("OUT_DIR is writable");
    }
}

/// Copies the sources and applies the patches. Fails unless each patch matches exactly once.
fn patch(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("OUT_DIR is writable");
    for entry in fs::read_dir(from).expect("the Lua sources are readable") {
        let path = entry.expect("the Lua sources are readable").path();
        let text = fs::read(&path).expect("the Lua sources are readable");
        let name = path.file_name().expect("a directory entry has a name");
        fs::write(to.join(name), text).expect("OUT_DIR is writable");
    }
    for patch in patches::all() {
        let path = to.join(patch.file);
        let text = fs::read_to_string(&path).expect("a patch names a source file");
        let matches = text.matches(patch.old).count();
        assert_eq!(matches, 1, "{}: matches of `{}`", patch.file, patch.old);
        fs::write(&path, text.replace(patch.old, &patch.new)).expect("OUT_DIR is writable");
    }
}
