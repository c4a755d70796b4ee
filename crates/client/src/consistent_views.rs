//! The client's half of the snapshot barrier, without I/O or clocks, so that the simulator runs it too.

use std::time::Duration;

use kontiki_net::proto::Resting;

use crate::error::{Error, Reason};

/// The most groups that a snapshot barrier can cover, which is the most that a store can have.
pub const BARRIER_GROUPS_MAX: usize = 4096;

/// The shortest delay between attempts.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// The calls and the clock that opening views needs.
#[doc(hidden)]
#[expect(
    async_fn_in_trait,
    reason = "callers know the implementation, and so whether it is `Send`"
)]
pub trait ViewSource {
    type View;

    fn epoch(view: &Self::View) -> u64;

    /// Returns the time since some fixed instant.
    fn elapsed(&self) -> Duration;

    async fn sleep(&mut self, time: Duration);

    /// Tries once to open a view of every group. Returns `None` if their epochs differ.
    async fn open_all(&mut self) -> Result<Option<Vec<Self::View>>, Error>;

    async fn close(&mut self, views: Vec<Self::View>);

    async fn acquire_barrier(&mut self) -> Result<Resting, Error>;

    /// Releases a barrier, and returns whether it has held until now.
    async fn release_barrier(&mut self, barrier: Resting) -> Result<bool, Error>;
}

/// Opens a view of every group in one epoch, and returns whether they show the state of one instant.
///
/// # Errors
/// No node can open a view of some group, or the epoch keeps changing until `timeout`.
#[doc(hidden)]
pub async fn open_consistent_views<S: ViewSource>(
    source: &mut S,
    timeout: Duration,
) -> Result<(Vec<S::View>, bool), Error> {
    let deadline = source.elapsed().saturating_add(timeout);
    let (mut may_lock, mut delay) = (true, Duration::ZERO);
    loop {
        // A first pass without a barrier finds the replicas, so that nothing is paused while a
        // node that is slow or lacks a group is tried.
        let views = open_in_one_epoch(source, deadline).await?;
        if views.len() == 1 || !may_lock {
            let are_whole = views.len() == 1;
            return Ok((views, are_whole));
        }
        source.close(views).await;

        let start = source.elapsed();
        match open_under_barrier(source).await {
            Ok(Some(views)) => return Ok((views, true)),
            // A node of 0.6.0 has no barrier for this many groups.
            Err(Error::NotApplied { .. }) => may_lock = false,
            Ok(None) | Err(_) => may_lock = source.elapsed() < deadline,
        }
        // Writers get at least as long as they were paused. The last attempt starts at the deadline.
        delay += RETRY_DELAY;
        if may_lock {
            let now = source.elapsed();
            source
                .sleep(delay.max(now.saturating_sub(start)).min(deadline.saturating_sub(now)))
                .await;
        }
    }
}

/// Opens the views under a snapshot barrier. Returns `None` unless the barrier covered them all.
async fn open_under_barrier<S: ViewSource>(source: &mut S) -> Result<Option<Vec<S::View>>, Error> {
    let barrier = source.acquire_barrier().await?;
    if barrier.groups.is_empty() {
        return Ok(None);
    }
    let (epoch, views) = (barrier.epoch, source.open_all().await);
    let has_held = source.release_barrier(barrier).await.unwrap_or(false);
    let Ok(Some(views)) = views else { return Ok(None) };
    // If the epoch changed, slots may have migrated to a group outside the barrier.
    if has_held && views.iter().all(|view| S::epoch(view) == epoch) {
        return Ok(Some(views));
    }
    source.close(views).await;
    Ok(None)
}

/// Opens a view of every group, and retries until `deadline` while the failure is transient.
async fn open_in_one_epoch<S: ViewSource>(
    source: &mut S,
    deadline: Duration,
) -> Result<Vec<S::View>, Error> {
    let mut last_error = None;
    loop {
        match source.open_all().await {
            Ok(Some(views)) => return Ok(views),
            Ok(None) => {}
            // A migration in progress, or a group without a leader.
            Err(error @ Error::MayRetry { .. }) => last_error = Some(error),
            Err(error) => return Err(error),
        }
        if source.elapsed() >= deadline {
            let message = "cannot open all views in one epoch: slots keep migrating".to_owned();
            return Err(last_error.unwrap_or(Error::MayRetry { reason: Reason::Conflict, message }));
        }
        source.sleep(RETRY_DELAY).await;
    }
}
