//! Reads the files of release 0.1.0, whose clusters had a certificate authority (CA). Nothing here writes them.
//!
//! ```text
//! identity.pem    the node's key, its certificate with its name and role, and the CA's certificate
//! voters.json     the voter set, signed by the CA
//! settings.json   the cluster settings, signed by the CA
//! issuer.json     only on the node with the CA's key: the join tokens, and the names of the nodes that have joined
//! ```
//! The dates of the certificates are ignored, because a member no longer needs one.

use super::{IDENTITY, SETTINGS, StateError, format};
use crate::io::cluster::identity::store::read_private;
use data_encoding::HEXLOWER;
use haclusterd_proto::cluster::{Step, VoterSet};
use haclusterd_proto::document::Member;
use haclusterd_proto::key::PublicKey;
use haclusterd_proto::settings::Settings;
use haclusterd_proto::token::{MAX_USED_BY, TokenKey, TokenRecord};
use haclusterd_proto::{ClusterId, NodeId, Role};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::Path;
use x509_parser::extensions::GeneralName;

pub(super) const VOTERS: &str = "voters.json";
pub(super) const ISSUER: &str = "issuer.json";
pub(super) const CA_KEY: &str = "ca.key";

/// What the certificates in `identity.pem` say.
pub(super) struct Certificates {
    pub member: Member,
    ca: PublicKey,
}

/// The content of `issuer.json`.
#[derive(Default)]
pub(super) struct Issuer {
    pub tokens: Vec<TokenRecord>,
    pub names: BTreeMap<NodeId, String>,
}

#[derive(Deserialize)]
struct SignedVoters {
    set: OldVoterSet,
    signature: Vec<u8>,
}

#[derive(Deserialize)]
struct OldVoterSet {
    cluster: ClusterId,
    version: u64,
    step: Step,
    voters: Vec<NodeId>,
    confirm: Vec<NodeId>,
    witnesses: Vec<NodeId>,
    chosen: bool,
    strict: bool,
    removed: Vec<NodeId>,
}

#[derive(Deserialize)]
struct SignedSettings {
    settings: OldSettings,
    signature: Vec<u8>,
}

#[derive(Deserialize)]
struct OldSettings {
    cluster: ClusterId,
    version: u64,
    text: String,
}

#[derive(Deserialize)]
struct OldIssuer {
    tokens: Vec<OldToken>,
    names: BTreeMap<String, OldName>,
}

#[derive(Deserialize)]
struct OldToken {
    id: String,
    key: String,
    node: Option<String>,
    role: Role,
    created: u64,
    expires: u64,
    uses_left: u32,
    used_by: Vec<String>,
    last_used: Option<u64>,
    revoked: Option<u64>,
}

#[derive(Deserialize)]
struct OldName {
    node: String,
}

impl Certificates {
    /// `None`: the file has no certificate, so a later release has written it.
    pub(crate) fn load(dir: &Path) -> Result<Option<Certificates>, StateError> {
        let path = dir.join(IDENTITY);
        let pem = read_private(&path)?.unwrap_or_default();
        let all: Vec<_> = CertificateDer::pem_slice_iter(&pem).collect();
        let parsed = match &all[..] {
            [] => return Ok(None),
            [Ok(own), Ok(ca)] => Certificates::parse(own, ca),
            _ => None,
        };
        parsed.map(Some).ok_or_else(|| format::unreadable(&path, "its certificates are damaged"))
    }

    fn parse(own: &[u8], ca: &[u8]) -> Option<Certificates> {
        let (_, own) = x509_parser::parse_x509_certificate(own).ok()?;
        let (_, ca) = x509_parser::parse_x509_certificate(ca).ok()?;
        let names = &own.subject_alternative_name().ok()??.value.general_names;
        let name = names.iter().find_map(|name| match name {
            GeneralName::DNSName(name) => name.strip_suffix(".node.haclusterd.internal"),
            _ => None,
        })?;
        let role = names.iter().find_map(|name| match name {
            GeneralName::URI(uri) => uri.split_once("/role/")?.1.parse().ok(),
            _ => None,
        })?;
        // Every node computes the same ID of the state.
        let member =
            Member { key: PublicKey::new(own.public_key().raw)?, name: name.into(), role, state_id: 0 };
        Some(Certificates { member, ca: PublicKey::new(ca.public_key().raw)? })
    }

    /// The voter set. `None`: the node has joined, but has never run.
    pub(crate) fn voters(&self, dir: &Path) -> Result<Option<VoterSet>, StateError> {
        let path = dir.join(VOTERS);
        let Some(SignedVoters { set, signature }) = format::load(&path)? else { return Ok(None) };
        let OldVoterSet { cluster, version, step, voters, confirm, witnesses, chosen, strict, removed } = set;
        let mut signed = [&b"haclusterd voter set v1\0"[..], &cluster.0, &version.to_be_bytes()].concat();
        signed.extend([step as u8, u8::from(chosen), u8::from(strict)]);
        for list in [&voters, &confirm, &witnesses, &removed] {
            signed.push(u8::try_from(list.len()).unwrap_or(u8::MAX));
            signed.extend(list.iter().flat_map(|node| node.0));
        }
        self.verify(&path, &signed, &signature)?;
        // Every node must choose the same one. It ends a Prepare, if the set is one.
        let proposer = confirm.iter().chain(&voters).next().copied().unwrap_or_default();
        let first = VoterSet::first(cluster, proposer);
        Ok(Some(VoterSet { version, step, voters, confirm, witnesses, chosen, strict, removed, ..first }))
    }

    /// The cluster settings. Version 0: there are none.
    pub(crate) fn settings(&self, dir: &Path) -> Result<Settings, StateError> {
        let path = dir.join(SETTINGS);
        let Some(SignedSettings { settings, signature }) = format::load(&path)? else {
            return Ok(Settings::default());
        };
        let OldSettings { cluster, version, text } = settings;
        let parts = [&b"haclusterd settings v1\0"[..], &cluster.0, &version.to_be_bytes(), text.as_bytes()];
        self.verify(&path, &parts.concat(), &signature)?;
        Ok(Settings { version, text })
    }

    fn verify(&self, path: &Path, signed: &[u8], signature: &[u8]) -> Result<(), StateError> {
        if !self.ca.verifies(signed, signature) {
            return Err(format::unreadable(path, "the cluster's CA has not signed it"));
        }
        Ok(())
    }
}

impl Issuer {
    /// On other nodes than the one with the CA's key, the result is empty.
    pub(crate) fn load(dir: &Path) -> Result<Issuer, StateError> {
        let path = dir.join(ISSUER);
        let Some(OldIssuer { tokens, names }) = format::load(&path)? else { return Ok(Issuer::default()) };
        let tokens: Option<_> = tokens.into_iter().map(OldToken::convert).collect();
        let names: Option<_> =
            names.into_iter().map(|(name, of)| Some((of.node.parse().ok()?, name))).collect();
        let issuer = tokens.zip(names).map(|(tokens, names)| Issuer { tokens, names });
        issuer.ok_or_else(|| format::unreadable(&path, "an ID or a key in it is damaged"))
    }
}

impl OldToken {
    fn convert(self) -> Option<TokenRecord> {
        let OldToken { id, key, node, role, created, expires, uses_left, mut used_by, last_used, revoked } =
            self;
        let id = id.parse().ok()?;
        let key = TokenKey(HEXLOWER.decode(key.as_bytes()).ok()?.try_into().ok()?);
        used_by.drain(..used_by.len().saturating_sub(MAX_USED_BY));
        Some(TokenRecord { id, key, node, role, created, expires, uses_left, used_by, last_used, revoked })
    }
}
