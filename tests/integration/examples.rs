//! Compiles and runs programs that were written for the crates of earlier releases. If one fails, fix the crate, for example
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

#[test]
fn driver_of_1d7c95e_announces_as_often_as_with_that_release() {
    mod driver {
        include!("../released/1d7c95e/examples/driver.rs");
        pub const MAIN: fn() = main;
    }
    (driver::MAIN)();
}

#[test]
fn driver_of_a9a3312_announces_as_often_as_with_that_release() {
    mod driver {
        include!("../released/a9a3312/examples/driver.rs");
        pub const MAIN: fn() = main;
    }
    (driver::MAIN)();
}

#[test]
fn driver_of_d079c79_can_tell_repeated_announcements_from_the_first() {
    mod driver {
        include!("../released/d079c79/examples/driver.rs");
        pub const MAIN: fn() = main;
    }
    (driver::MAIN)();
}

#[test]
fn driver_of_cebd6f0_gives_a_service_time_to_start() {
    mod driver {
        include!("../released/cebd6f0/examples/driver.rs");
        pub const MAIN: fn() = main;
    }
    (driver::MAIN)();
}
