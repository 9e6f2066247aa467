//! One account of how well a node would serve a VIP. All that the ranking says about health follows from it.

use super::fitness::Severity;
use crate::sites::Freshness;
use crate::text::reason::Blockage;
use haclusterd_proto::control::Degree;
use haclusterd_proto::findings::Standing;
use haclusterd_proto::ranking::Service;

/// The evidence against a node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Health {
    /// What its checks say about the service, whatever their weights. Never [`Service::Blocked`].
    pub checks: Service,
    /// What it advertises. With `strict_health = false`, a check with a weight is no failure here.
    pub standing: Standing,
    /// How bad that failure is. `None`: there is none.
    pub of_standing: Option<Severity>,
    pub blockage: Option<Blockage>,
    pub cloud_refuses: bool,
    /// L2: the number of the VIP's ports on which it does not listen.
    pub lacks: usize,
    /// L2: the number of the VIP's sites that its nginx would not serve.
    pub lacks_sites: usize,
    /// L5: how its files compare with the owner's.
    pub files: Freshness,
}

impl Default for Health {
    fn default() -> Health {
        Health {
            checks: Service::Serves,
            standing: Standing::default(),
            of_standing: None,
            blockage: None,
            cloud_refuses: false,
            lacks: 0,
            lacks_sites: 0,
            files: Freshness::Current,
        }
    }
}

impl Health {
    /// What clients would get there.
    pub(crate) fn service(self) -> Service {
        self.group().max(self.checks)
    }

    /// The same without the failures that the operator's weights are meant to decide on (G5).
    pub(super) fn group(self) -> Service {
        if self.checks == Service::Dead
            && let Some(severity) = self.of_standing
        {
            // A check with a weight may not test the service, so it is no reason to prefer a blocked node.
            return if severity.is_fatal { Service::Dead } else { Service::Blocked };
        }

        if self.cloud_refuses || self.blockage.is_some_and(|why| why != Blockage::Link) {
            Service::Blocked
        } else if self.is_sound() {
            Service::Serves
        } else {
            Service::Impaired
        }
    }

    /// How badly its checks, ports and links fail. `None`: they do not.
    pub(crate) fn severity(self) -> Option<Severity> {
        // A blocked node ranks before one whose service is down, because a port test can be wrong.
        let of_ports =
            self.blockage.map(|why| Severity { is_fatal: why != Blockage::Link, degree: Degree::Page });
        self.of_standing.max(of_ports)
    }

    /// Whether no check, port or link fails.
    pub(crate) fn is_sound(self) -> bool {
        self.severity().is_none()
    }

    /// See [`Fitness::failure`](super::Fitness::failure).
    pub(crate) fn failure(self) -> Option<Degree> {
        self.standing.failure.max(self.blockage.map(Blockage::degree))
    }

    /// The same without hold-down, lacks and an old configuration, and without a failure that still lets the node serve.
    pub(super) fn excused(mut self) -> Health {
        self.standing.is_held_down = false;
        (self.lacks, self.lacks_sites, self.files) = (0, 0, Freshness::Current);
        if self.group() == Service::Impaired {
            self.of_standing = None;
            self.blockage = None;
        }
        self
    }

    /// Why the node ranks after a healthier one.
    pub(super) fn reason(self) -> String {
        match self.blockage {
            Some(blockage) if self.service() != Service::Dead || self.standing.failure.is_none() => {
                blockage.to_string()
            }
            _ if self.cloud_refuses => "the cloud would not move the VIP there".into(),
            _ if self.service() == Service::Dead && self.lacks > 0 => {
                "it listens on none of the VIP's ports".into()
            }
            _ => "a check has failed, so it ranks below all healthy nodes and lesser failures".into(),
        }
    }
}
