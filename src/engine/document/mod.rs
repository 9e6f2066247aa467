//! The cluster document and its next version. Independent of [`Engine`](crate::Engine).

pub mod consensus;
pub mod founding;
pub mod membership;
