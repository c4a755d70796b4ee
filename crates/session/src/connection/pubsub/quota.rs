//! Memory accounting for subscriptions and tracking prefixes, against a node-wide budget.

use bytes::Bytes;

use crate::connection::multi::queue_budget::{QueueBudget, QueueReservation};

/// Approximate memory per name in the connection's and the node's tables, excluding the name.
const ENTRY_BYTES: usize = 320;

/// The share of the budget for one set of names. Unlimited by default.
#[derive(Debug, Default)]
pub(crate) struct NameQuota {
    reservation: Option<QueueReservation>,
    bytes: usize,
}

impl NameQuota {
    pub(crate) fn new(budget: QueueBudget) -> Self {
        Self { reservation: Some(QueueReservation::new(budget)), bytes: 0 }
    }

    /// Charges for all of `names`, or for none and returns the error line.
    pub(crate) fn acquire<'a>(
        &mut self,
        names: impl IntoIterator<Item = &'a Bytes>,
    ) -> Result<(), String> {
        let added: usize = names.into_iter().map(|name| name.len() + ENTRY_BYTES).sum();
        if let Some(reservation) = &mut self.reservation
            && !reservation.resize(self.bytes + added)
        {
            return Err(format!(
                "ERR the subscriptions of all clients of this node need more than {} bytes, their \
                 share of the setting memory",
                reservation.max()
            ));
        }
        self.bytes += added;
        Ok(())
    }

    pub(crate) fn release(&mut self, name: &Bytes) {
        self.shrink_to(self.bytes - name.len() - ENTRY_BYTES);
    }

    pub(crate) fn release_all(&mut self) {
        self.shrink_to(0);
    }

    fn shrink_to(&mut self, bytes: usize) {
        self.bytes = bytes;
        if let Some(reservation) = &mut self.reservation {
            reservation.resize(bytes);
        }
    }
}
