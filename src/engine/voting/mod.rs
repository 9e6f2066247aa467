//! This node's part in changes of the voters. [`crate::election`] has the rules, and this folder applies them to the present state.

pub(crate) mod majority;
mod updates;
pub(crate) mod yielding;
