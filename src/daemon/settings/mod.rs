//! The cluster settings, which are a part of the cluster document: how they are checked, changed, and combined with a node's file.

pub(super) mod active_config;
mod checker;
mod reader;
pub(super) mod reload;
mod replaced;
pub(super) mod requests;
mod trial;
pub(super) mod versions;

pub(super) use checker::Checker;
pub(crate) use reader::{Edited, Reader};
pub(crate) use replaced::replaced_vips;
pub(crate) use trial::{Caution, SettingsChange, Trial};
