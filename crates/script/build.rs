//! Makes Lua hash every byte of a string.
//!
//! Lua 5.1 interns all strings, and hashes only 32 bytes of a long one. Jobs that differ in an id then share a
//! hash, and reading them takes quadratic time. So this compiles `lstring.c` of `lua-src` once more with one
//! line changed. The linker takes that object whole, and then has no use for the original.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

const SAMPLED: &str = "size_t step = (l>>5)+1;";

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=build.rs");
    let sources = lua_sources()?;
    let original = fs::read_to_string(sources.join("lstring.c"))?;
    assert!(original.contains(SAMPLED), "Lua's string hash has changed");
    let patched = PathBuf::from(env::var("OUT_DIR")?).join("lstring.c");
    fs::write(&patched, original.replace(SAMPLED, "size_t step = 1;"))?;
    cc::Build::new()
        .include(sources)
        .file(patched)
        .warnings(false)
        .link_lib_modifier("+whole-archive")
        .try_compile("lstring")?;
    Ok(())
}

/// Asks Cargo, since `lua-src` does not export its directory.
fn lua_sources() -> Result<PathBuf, Box<dyn Error>> {
    let args = ["metadata", "--format-version=1", "--filter-platform", &env::var("TARGET")?];
    let output = Command::new(env::var("CARGO")?).args(args).output()?;
    let metadata = String::from_utf8(output.stdout)?;
    let manifests = metadata.split('"').filter(|text| text.ends_with("Cargo.toml"));
    let mut sources = manifests.map(|it| Path::new(it).with_file_name("lua-5.1.5"));
    let errors = String::from_utf8_lossy(&output.stderr);
    Ok(sources.find(|it| it.is_dir()).ok_or(format!("lua-src was not found: {errors}"))?)
}
