//! What the parts of a VIP may read about the rest of it.

use crate::election::candidacy::Phase;
use crate::interface::VipConfig;
use crate::text::reason::Ineligible;
use crate::view::View;
use haclusterd_proto::{NodeId, Term};
use std::sync::Arc;

/// A VIP's state at one moment. Each step makes several, so it has nothing expensive, such as the ranking.
pub(crate) struct Facts {
    pub config: Arc<VipConfig>,
    pub phase: Phase,
    /// The owner with its term, as of the last step. `None`: there is none.
    pub owner: Option<(NodeId, Term)>,
    /// The VIP's interface can be used.
    pub has_interface: bool,
    /// Why a further interface of its addresses or routes cannot be used. `None`: all can.
    pub link_down: Option<Ineligible>,
    /// The VIP has a virtual router.
    pub has_router: bool,
    /// This host has an address of the VIP that haclusterd did not add.
    pub has_unmanaged: bool,
    /// This node has handed the VIP over, and still serves its connections.
    pub is_finishing: bool,
    /// Only routes lead to the VIP, because it is in a cloud or on the loopback interface.
    pub is_routed: bool,
    /// The VIP has an owner. Its cloud, if it has one, has confirmed that it routes there.
    pub is_routed_to_owner: bool,
    /// The VIP's cloud, if it has one, has confirmed that it routes to this node.
    pub is_routed_here: bool,
}

impl Facts {
    /// Whether this node owns the VIP, or is still handing it over.
    pub(crate) fn is_held(&self) -> bool {
        matches!(self.phase, Phase::Owner { .. } | Phase::Releasing { .. })
    }

    pub(crate) fn owner_node(&self) -> Option<NodeId> {
        self.owner.map(|(node, _)| node)
    }

    /// The owner and its term, if that is another node.
    pub(crate) fn owning_peer(&self, view: &View) -> Option<(NodeId, Term)> {
        self.owner.filter(|(node, _)| *node != view.me())
    }
}
