//! Compiles and runs the examples that a03b87d showed for its crates. If one fails, fix the crate, for example
//! with `pub use`: the copies in `tests/released` are never edited.

#![allow(warnings, reason = "later lints do not apply to the copies")]

/// `src/engine/examples/engine.rs` without its inner attributes, which `include!` does not accept.
#[test]
fn engine_example_of_a03b87d_runs() {
    mod example {
        include!("../released/a03b87d/examples/engine.rs");
        pub const MAIN: fn() = main;
    }
    (example::MAIN)();
}

/// The example at the top of `src/keepalived-conf/lib.rs`, with its hidden assertions.
#[test]
fn keepalived_conf_example_of_a03b87d_runs() {
    include!("../released/a03b87d/examples/keepalived_conf.rs");
}
