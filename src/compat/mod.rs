//! All that keeps the scripts, files and clusters of earlier releases working. Other code asks for what it needs by name.
//!
//! The formats of old files are read beside the present ones, in `src/io/cluster/state`. The engine and `haclusterd-proto` have
//! modules like this one.
//!
//! `old_checks` and `old_settings` are above `config` and `io`, and may import them. The other modules are
//! below both.

pub(crate) mod old_names;
