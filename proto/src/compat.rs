//! What earlier releases can do. Other code asks for an ability by its name, and never compares versions.
//!
//! A [level](crate::Level) says which formats a connected node reads. A [`Release`] says how a node behaves. It comes from the
//! member record, so it is also known of a member that is down.

use crate::member::MemberRecord;

/// The behavior of a node, as far as other nodes must adapt to it. Each release has the abilities of those before it, so
/// the least one of several nodes says what they all can do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Release(Series);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Series {
    /// 7d0ca8e, a03b87d and c6f502c.
    V0_1,
    /// 1d7c95e.
    V0_2,
    /// a9a3312.
    V0_3,
    /// d079c79.
    V0_4,
    Later,
}

impl Release {
    /// The release of this build. It has all abilities.
    pub const THIS: Release = Release(Series::Later);

    /// Parses a version such as `0.3.0+a9a3312`. An empty one is unknown, and has no abilities.
    #[must_use]
    pub fn parse(version: &str) -> Release {
        let mut numbers = version.splitn(3, '.');
        Release(match (numbers.next(), numbers.next()) {
            (Some(""), None) | (Some("0"), Some("1")) => Series::V0_1,
            (Some("0"), Some("2")) => Series::V0_2,
            (Some("0"), Some("3")) => Series::V0_3,
            (Some("0"), Some("4")) => Series::V0_4,
            _ => Series::Later,
        })
    }

    /// It lets the voters follow the living (F1 to F7).
    #[must_use]
    pub fn has_succession(self) -> bool {
        self.0 >= Series::V0_2
    }

    /// It tells the other nodes which virtual routers it has.
    #[must_use]
    pub fn reports_routers(self) -> bool {
        self.0 >= Series::V0_2
    }

    /// It says whether the service of a virtual router still answers while a check is down.
    #[must_use]
    pub fn reports_answering_routers(self) -> bool {
        self.0 >= Series::V0_3
    }

    /// It ranks nodes by what clients would get there (G6).
    #[must_use]
    pub fn ranks_by_service(self) -> bool {
        self.0 >= Series::V0_3
    }

    /// As one of two owners, it gives way if no host has answered it since its takeover (P4).
    #[must_use]
    pub fn yields_if_unconfirmed(self) -> bool {
        self.0 >= Series::V0_3
    }

    /// As one of two voters, its adverts say on what basis it owns a VIP (P4).
    #[must_use]
    pub fn marks_footing(self) -> bool {
        self.0 >= Series::V0_4
    }

    /// If it remains of two owners, it begins a new term and records the other owner itself (P8).
    #[must_use]
    pub fn begins_term_after_contest(self) -> bool {
        self.0 >= Series::V0_4
    }

    /// It tests port 80 of a proxy that is only checked by its process, unless that is closed on all nodes.
    #[must_use]
    pub fn tests_port_of_proxy(self) -> bool {
        self.0 >= Series::Later
    }
}

impl MemberRecord {
    /// The release that the member runs.
    #[must_use]
    pub fn release(&self) -> Release {
        Release::parse(&self.version)
    }

    /// See [`Release::has_succession`].
    #[must_use]
    pub fn has_succession(&self) -> bool {
        self.release().has_succession()
    }

    /// See [`Release::ranks_by_service`].
    #[must_use]
    pub fn ranks_by_service(&self) -> bool {
        self.release().ranks_by_service()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn release_follows_from_the_first_two_numbers() {
        for (version, series) in [
            ("", Series::V0_1),
            ("0.1.0", Series::V0_1),
            ("0.1.0+c6f502c", Series::V0_1),
            ("0.2.0+1d7c95e", Series::V0_2),
            ("0.3.1", Series::V0_3),
            ("0.4.0+d079c79", Series::V0_4),
            ("0.10.0", Series::Later),
            ("0.30.0", Series::Later),
            ("1.1.0", Series::Later),
        ] {
            assert_eq!(Release::parse(version), Release(series), "{version}");
        }
        assert_eq!(Release::parse(env!("CARGO_PKG_VERSION")), Release::THIS);
    }
}
