//! Parking: a request that waits for a slow webhook gives up its seat, so that its priority level keeps serving.
//!
//! Parked requests share a byte budget. When that is used up, further requests keep their seats.

use std::cell::RefCell;
use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::Permit;

/// Maximum total size of the objects of parked requests.
const MAX_PARKED_BYTES: usize = 64 << 20;
/// The minimum that a request is charged, which limits their number to 512.
const MIN_CHARGE: usize = 128 << 10;

tokio::task_local! {
    static CURRENT: RefCell<Holding>;
}

/// The seat or budget that the current request holds until it ends.
enum Holding {
    Seat { _permit: Option<Permit>, memory: Option<OwnedSemaphorePermit>, budget: Arc<Semaphore> },
    Parked { _charge: OwnedSemaphorePermit },
}

/// The budget of a server's parked requests.
pub(crate) struct Parking(Arc<Semaphore>);

impl Default for Parking {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(MAX_PARKED_BYTES)))
    }
}

impl Parking {
    /// Runs a handler, which holds `permit` and `memory` until it ends or calls [`park`].
    pub(crate) fn hold<F: Future>(
        &self,
        permit: Option<Permit>,
        memory: Option<OwnedSemaphorePermit>,
        handler: F,
    ) -> impl Future<Output = F::Output> + use<F> {
        CURRENT.scope(RefCell::new(Holding::Seat { _permit: permit, memory, budget: Arc::clone(&self.0) }), handler)
    }
}

/// Releases the seat of the current request, whose objects have `bytes` bytes, if the budget allows it.
pub(crate) fn park(bytes: usize) {
    // Outside a request there is no seat.
    let _ = CURRENT.try_with(|holding| {
        let mut holding = holding.borrow_mut();
        if let Holding::Seat { budget, memory, .. } = &*holding
            && let bytes = memory.as_ref().map_or(MIN_CHARGE, OwnedSemaphorePermit::num_permits).max(bytes)
            && let Ok(charge) = Arc::clone(budget).try_acquire_many_owned(bytes.try_into().unwrap_or(u32::MAX))
        {
            *holding = Holding::Parked { _charge: charge };
        }
    });
}
