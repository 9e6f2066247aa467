//! Options for the linker. In release builds, it puts rarely used code together. See `src/io/memory.rs`.

use std::env;

fn main() {
    let script = env::var("CARGO_MANIFEST_DIR").unwrap_or_default() + "/src/link/rare_code.ld";
    println!("cargo::rerun-if-changed={script}");
    println!("cargo::rustc-check-cfg=cfg(rare_code)");
    // The script needs the names that .cargo/config.toml selects. RUSTFLAGS overrides that file.
    let has_names =
        env::var("CARGO_ENCODED_RUSTFLAGS").is_ok_and(|flags| flags.contains("mangling-version=v0"));
    if env::var("PROFILE").is_ok_and(|profile| profile == "debug") {
        // The tests start these large programs thousands of times. At a fixed address, they need no relocation.
        println!("cargo::rustc-link-arg=-no-pie");
    } else if has_names {
        println!("cargo::rustc-link-arg=-T{script}");
        println!("cargo::rustc-cfg=rare_code");
    }
}
