//! Defines when two states are the same: it encodes an engine as numbers, in which times and sequence numbers are
//! relative to the present.
//!
//! The engine does not know about this. Its serializer passes the name of each field, so the tables here list the
//! fields that are left out, and why they cannot change the result of the model.

use crate::world::HOSTS;
use haclusterd_engine::time::Instant;
use serde::ser::{self, Serialize};
use std::fmt::Error;
use std::path::Path;

/// Age in µs from which on all times are the same. It is longer than a lease, than the time after which a peer has
/// failed, and than the round-trip time whose triple is a second.
const MAX_AGE: u64 = 400_000;
/// An ARP probe counts for four seconds (in µs).
const PROBE_VALIDITY: u64 = 4_000_000;

/// Terms that are at least this far behind the highest one count as equal.
const MAX_TERM_DISTANCE: u64 = 8;

/// Fields that are ignored when two states are compared.
const LEFT_OUT: [(&str, &[&str]); 14] = [
    // They are the same in all states of a run.
    ("Voter", &["timers", "incarnation"]),
    ("Check", &["config"]),
    ("VipAddresses", &["refresh", "fence_until"]),
    // They are also the same in all states, or only used for `status` or for the two-node mode.
    ("Node", &["config", "started"]),
    ("Election", &["me", "name", "role", "timers", "voters", "next_housekeeping", "bids"]),
    ("LocalHealth", &["hold_down", "changed_at", "has_links"]),
    ("Outbox", &["published", "saved_state"]),
    // `next_idle_advert` is only used for peers that do not vote, and those only listen here. Like `bids` and `has_links`
    // above, the others are derived from the other fields.
    ("Due", &["next_idle_advert"]),
    ("Vip", &["config", "until"]),
    ("Ownership", &["owner", "since", "earlier_owners", "takeover"]),
    ("Peer", &["record", "since", "was_alive", "changed_at"]),
    ("Owner", &["since"]),
    // Number of announcements.
    ("Held", &["announcing", "verifying"]),
    // The time of an advert only matters for its answer, and is part of the packet.
    ("Lease", &["sent", "incarnation"]),
];
/// Fields with the number of an advert of one node.
const ADVERTS: [&str; 4] = ["seq", "last_seq", "answered", "omitted"];
/// Fields with the number of a session of one voter.
const SESSIONS: [&str; 3] = ["id", "next_session", "session"];

/// Counters for which three is the same as any higher number.
const COUNTED_TO_THREE: [(&str, &str); 2] = [("AddressProber", "unanswered"), ("Candidacy", "failures")];
/// Field with the time of an ARP probe.
const PROBED_AT: (&str, &str) = ("AddressProber", "probed_at");
/// Field with the node to which a voter has granted the VIP.
const HOLDER: (&str, &str) = ("GrantRecord", "holder");
/// Maps by node. The values contain numbers of this node's adverts.
const BY_SENDER: [(&str, &str); 2] = [("Voter", "sessions"), ("Peers", "peers")];
/// Map by voter. The values contain numbers of this voter's sessions.
const BY_VOTER: (&str, &str) = ("Lease", "voters");

/// The nodes to which the numbers in a value belong: the sender of its adverts, and the voter of its sessions.
#[derive(Clone, Copy, Debug)]
pub struct Numbering {
    pub adverts: usize,
    pub sessions: usize,
}

#[derive(Debug)]
pub struct StateEncoder {
    now: Instant,
    words: Vec<u64>,
    /// Numbers of which only the order matters: value and position in `words`. One list for each series.
    numbers: [Vec<(u64, usize)>; 2 * HOSTS],
    terms: Vec<(u64, usize)>,
    numbering: Numbering,
    /// Meaning of the numbers that belong to the key of the current map.
    by_key: Option<Meaning>,
    meaning: Meaning,
    node: u64,
    holder: Option<u64>,
}

/// Meaning of the next number.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Meaning {
    Plain,
    Time,
    /// Only matters as long as the probe counts.
    ProbeTime,
    /// Three is the same as any higher number.
    CountedToThree,
    Advert,
    Session,
    Term,
    Node,
}

impl StateEncoder {
    pub fn new(now: Instant) -> StateEncoder {
        StateEncoder {
            now,
            words: Vec::with_capacity(512),
            numbers: Default::default(),
            terms: Vec::with_capacity(32),
            numbering: Numbering { adverts: 0, sessions: 0 },
            by_key: None,
            meaning: Meaning::Plain,
            node: 0,
            holder: None,
        }
    }

    pub fn add(&mut self, numbering: Numbering, value: &impl Serialize) {
        self.numbering = numbering;
        value.serialize(&mut *self).unwrap();
    }

    pub fn finish(mut self) -> Vec<u64> {
        for series in &mut self.numbers {
            series.sort_unstable_by(|a, b| b.cmp(a));
            let ranks = series.chunk_by(|a, b| a.0 == b.0).zip(1..);
            ranks.for_each(|(same, rank)| same.iter().for_each(|(_, at)| self.words[*at] = rank));
        }
        let highest = self.terms.iter().map(|(term, _)| *term).max().unwrap_or(0);
        for (term, at) in self.terms {
            self.words[at] = (highest - term).min(MAX_TERM_DISTANCE);
        }
        self.words
    }

    fn number(&mut self, number: u64) {
        let ago = self.now.micros().saturating_sub(number);
        let word = match self.meaning {
            Meaning::Plain => number,
            Meaning::Time if ago == 0 => number - self.now.micros(),
            Meaning::Time => u64::MAX - ago.min(MAX_AGE),
            Meaning::ProbeTime => u64::from(ago >= 20_000) + u64::from(ago >= PROBE_VALIDITY),
            Meaning::CountedToThree => number.min(3),
            Meaning::Advert => self.ranked_later(self.numbering.adverts, number),
            Meaning::Session if number == 0 => 0, // no session
            Meaning::Session => self.ranked_later(HOSTS + self.numbering.sessions, number),
            Meaning::Term => {
                self.terms.push((number, self.words.len()));
                0
            }
            Meaning::Node => {
                self.node = number;
                return;
            }
        };
        self.words.push(word);
    }

    fn ranked_later(&mut self, series: usize, number: u64) -> u64 {
        self.numbers[series].push((number, self.words.len()));
        0
    }

    fn field(&mut self, of: &str, name: &str, value: &(impl Serialize + ?Sized)) -> Result<(), Error> {
        let (meaning, by_key) = (self.meaning, self.by_key);
        let field = (of, name);
        self.by_key = match field {
            _ if has_field(&BY_SENDER, field) => Some(Meaning::Advert),
            BY_VOTER => Some(Meaning::Session),
            _ => None,
        };
        self.meaning = match field {
            _ if has_field(&COUNTED_TO_THREE, field) => Meaning::CountedToThree,
            PROBED_AT => Meaning::ProbeTime,
            _ if has_name(&ADVERTS, name) => Meaning::Advert,
            _ if has_name(&SESSIONS, name) => Meaning::Session,
            _ => Meaning::Plain,
        };
        self.node = 0;
        value.serialize(&mut *self)?;
        if field == HOLDER {
            self.holder = Some(self.node).filter(|node| *node > 0);
        }
        (self.meaning, self.by_key) = (meaning, by_key);
        Ok(())
    }
}

/// Returns the node to which this engine's voter has granted the VIP, counted from 1.
pub fn holder(engine: &impl Serialize) -> Option<u64> {
    let mut encoder = StateEncoder::new(Instant::default());
    encoder.add(Numbering { adverts: 0, sessions: 0 }, engine);
    encoder.holder
}

// A debug build inlines no iterator, so `contains` and `find` would take half of a search's time here.

fn has_name(mut names: &[&str], name: &str) -> bool {
    while let [first, rest @ ..] = names {
        if is_same(first, name) {
            return true;
        }
        names = rest;
    }
    false
}

fn has_field(mut fields: &[(&str, &str)], (of, name): (&str, &str)) -> bool {
    while let [first, rest @ ..] = fields {
        if is_same(first.0, of) && is_same(first.1, name) {
            return true;
        }
        fields = rest;
    }
    false
}

fn left_out(of: &str) -> &'static [&'static str] {
    let mut rows = &LEFT_OUT[..];
    while let [(owner, names), rest @ ..] = rows {
        if is_same(owner, of) {
            return names;
        }
        rows = rest;
    }
    &[]
}

fn is_same(one: &str, other: &str) -> bool {
    one.len() == other.len() && one == other
}

fn index(node: u64) -> usize {
    usize::try_from(node - 1).unwrap()
}

#[derive(Debug)]
pub struct Fields<'a> {
    encoder: &'a mut StateEncoder,
    of: &'static str,
    left_out: &'static [&'static str],
}

impl<'a> Fields<'a> {
    fn new(encoder: &'a mut StateEncoder, of: &'static str) -> Fields<'a> {
        Fields { encoder, of, left_out: left_out(of) }
    }
}

macro_rules! numbers {
    ($($name:ident: $type:ty),*) => {
        $(fn $name(self, v: $type) -> Result<(), Error> {
            self.number(v as u64);
            Ok(())
        })*
    };
}

impl<'a> ser::Serializer for &'a mut StateEncoder {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Fields<'a>;
    type SerializeStructVariant = Fields<'a>;

    numbers!(serialize_bool: bool, serialize_char: char, serialize_f32: f32, serialize_f64: f64);
    numbers!(serialize_i8: i8, serialize_i16: i16, serialize_i32: i32, serialize_i64: i64);
    numbers!(serialize_u8: u8, serialize_u16: u16, serialize_u32: u32, serialize_u64: u64);

    fn serialize_u128(self, v: u128) -> Result<(), Error> {
        self.words.extend([(v >> 64) as u64, v as u64]);
        Ok(())
    }

    fn serialize_str(self, v: &str) -> Result<(), Error> {
        self.serialize_bytes(v.as_bytes())
    }

    fn serialize_bytes(self, v: &[u8]) -> Result<(), Error> {
        self.words.push(v.len() as u64);
        self.words.extend(v.iter().map(|byte| u64::from(*byte)));
        Ok(())
    }

    fn serialize_none(self) -> Result<(), Error> {
        self.words.push(0);
        Ok(())
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Error> {
        self.words.push(1);
        value.serialize(self)
    }

    fn serialize_unit(self) -> Result<(), Error> {
        Ok(())
    }

    fn serialize_unit_struct(self, _: &'static str) -> Result<(), Error> {
        Ok(())
    }

    fn serialize_unit_variant(self, _: &'static str, at: u32, _: &'static str) -> Result<(), Error> {
        self.words.push(at.into());
        Ok(())
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        name: &'static str,
        value: &T,
    ) -> Result<(), Error> {
        let before = self.meaning;
        self.node = 0;
        self.meaning = match name {
            "Instant" if before == Meaning::ProbeTime => Meaning::ProbeTime,
            "Instant" => Meaning::Time,
            "NodeId" => Meaning::Node,
            "Term" => Meaning::Term,
            _ => Meaning::Plain,
        };
        value.serialize(&mut *self)?;
        if name == "NodeId" {
            self.words.push(self.node);
        }
        self.meaning = before;
        Ok(())
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        at: u32,
        _: &'static str,
        value: &T,
    ) -> Result<(), Error> {
        self.words.push(at.into());
        value.serialize(self)
    }

    fn serialize_seq(self, len: Option<usize>) -> Result<Self, Error> {
        self.words.push(len.unwrap_or(0) as u64);
        Ok(self)
    }

    fn serialize_tuple(self, _: usize) -> Result<Self, Error> {
        Ok(self)
    }

    fn serialize_tuple_struct(self, _: &'static str, _: usize) -> Result<Self, Error> {
        Ok(self)
    }

    fn serialize_tuple_variant(
        self,
        _: &'static str,
        at: u32,
        _: &'static str,
        _: usize,
    ) -> Result<Self, Error> {
        self.words.push(at.into());
        Ok(self)
    }

    fn serialize_map(self, len: Option<usize>) -> Result<Self, Error> {
        self.serialize_seq(len)
    }

    fn serialize_struct(self, of: &'static str, _: usize) -> Result<Fields<'a>, Error> {
        Ok(Fields::new(self, of))
    }

    fn serialize_struct_variant(
        self,
        _: &'static str,
        at: u32,
        of: &'static str,
        _: usize,
    ) -> Result<Fields<'a>, Error> {
        self.words.push(at.into());
        Ok(Fields::new(self, of))
    }
}

macro_rules! elements {
    ($($of:ident: $add:ident),*) => {
        $(impl ser::$of for &mut StateEncoder {
            type Ok = ();
            type Error = Error;

            fn $add<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
                value.serialize(&mut **self)
            }

            fn end(self) -> Result<(), Error> {
                Ok(())
            }
        })*
    };
}

elements!(SerializeSeq: serialize_element);
elements!(SerializeTupleStruct: serialize_field, SerializeTupleVariant: serialize_field);

impl ser::SerializeTuple for &mut StateEncoder {
    type Ok = ();
    type Error = Error;

    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        match self.meaning == Meaning::Node && self.node > 0 {
            true => Ok(()), // here, all sixteen bytes of a node ID are the same
            false => value.serialize(&mut **self),
        }
    }

    fn end(self) -> Result<(), Error> {
        Ok(())
    }
}

impl ser::SerializeMap for &mut StateEncoder {
    type Ok = ();
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        key.serialize(&mut **self)
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        let numbering = self.numbering;
        match self.by_key {
            Some(Meaning::Advert) => self.numbering.adverts = index(self.node),
            Some(_) => self.numbering.sessions = index(self.node),
            None => {}
        }
        value.serialize(&mut **self)?;
        self.numbering = numbering;
        Ok(())
    }

    fn end(self) -> Result<(), Error> {
        Ok(())
    }
}

macro_rules! fields {
    ($($of:ident),*) => {
        $(impl ser::$of for Fields<'_> {
            type Ok = ();
            type Error = Error;

            fn serialize_field<T: Serialize + ?Sized>(
                &mut self,
                name: &'static str,
                value: &T,
            ) -> Result<(), Error> {
                if has_name(self.left_out, name) {
                    return Ok(());
                }
                self.encoder.field(self.of, name, value)
            }

            fn end(self) -> Result<(), Error> {
                Ok(())
            }
        })*
    };
}

fields!(SerializeStruct, SerializeStructVariant);

/// The tables above name types and fields of the engine. If the engine renamed one of them alone, the model would
/// compare too much or too little.
#[test]
fn engine_has_every_field_named_in_these_tables() {
    let engine = read_sources(Path::new(env!("CARGO_MANIFEST_DIR")));
    let proto = read_sources(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../../proto/src"));
    let left_out = LEFT_OUT.iter().flat_map(|(owner, fields)| fields.iter().map(|field| (*owner, *field)));
    let special = COUNTED_TO_THREE.into_iter().chain(BY_SENDER).chain([PROBED_AT, HOLDER, BY_VOTER]);
    for (owner, field) in left_out.chain(special) {
        let head = format!(" {owner} {{");
        let mut bodies = engine.split(&head).skip(1).filter_map(|text| text.split('}').next());
        assert!(bodies.any(|body| body.contains(&format!(" {field}:"))), "{owner} has no field {field}");
    }
    for field in ADVERTS.iter().chain(&SESSIONS) {
        assert!(
            [&engine, &proto].iter().any(|text| text.contains(&format!(" {field}: "))),
            "no field {field}"
        );
    }
    for name in ["Instant", "NodeId", "Term"] {
        assert!(
            [&engine, &proto].iter().any(|text| text.contains(&format!("struct {name}("))),
            "no type {name}"
        );
    }
}

fn read_sources(dir: &Path) -> String {
    let paths = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    paths
        .map(|path| if path.is_dir() { read_sources(&path) } else { std::fs::read_to_string(path).unwrap() })
        .collect()
}
