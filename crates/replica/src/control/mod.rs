//! A node's control plane: the roster, the placement of replicas, and the health of the nodes.
//!
//! It exchanges reports with its peers, feeds them to the pure planners of [`crate::membership`] and
//! [`crate::health`], and turns their decisions into [`Directive`]s. It is off the path of requests,
//! except for the [fence](fence) around a starting node.

mod automation;
mod copies;
mod directive;
mod evidence;
mod fence;
mod health;
mod membership;
mod reconciler;

use std::collections::BTreeMap;

use kontiki_types::GroupId;

use crate::cluster::Capacity;
pub(crate) use directive::{Directive, ReconcilerCall};

#[derive(Debug, Default)]
pub(crate) struct ControlPlane {
    pub(crate) membership: membership::MembershipState,
    pub(crate) fence: fence::Fence,
    pub(crate) health: health::HealthState,
    pub(crate) reconciler: reconciler::Reconciler,
    capacity: Capacity,
    /// For the led groups.
    copies: BTreeMap<GroupId, copies::Copies>,
    /// Empty between calls of the core.
    pub(crate) directives: Vec<Directive>,
}
