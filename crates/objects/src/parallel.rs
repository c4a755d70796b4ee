//! Concurrent blocking I/O, which hides the latency of one file or object after another.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, PoisonError};
use std::thread;

/// The number of concurrent calls. They mostly wait, so it does not depend on the cores.
pub(crate) const THREADS: usize = 16;

/// The most results that are held at once.
const BATCH_ITEMS: usize = 2048;

/// Maps `items` concurrently, and yields the results in order. The caller must stop at the first
/// error, since items after it are skipped.
pub fn try_map<'a, T: Sync, R: Send, E: Send>(
    items: &'a [T],
    map: impl Fn(&'a T) -> Result<R, E> + Sync,
) -> impl Iterator<Item = Result<R, E>> {
    items.chunks(BATCH_ITEMS).flat_map(move |batch| {
        let results: Vec<Mutex<Option<Result<R, E>>>> =
            batch.iter().map(|_| Mutex::new(None)).collect();
        for_each_index(batch.len(), &|index| {
            let Some((item, result)) = batch.get(index).zip(results.get(index)) else {
                return false;
            };
            result.lock().unwrap_or_else(PoisonError::into_inner).insert(map(item)).is_ok()
        });
        results
            .into_iter()
            .map_while(|result| result.into_inner().unwrap_or_else(PoisonError::into_inner))
    })
}

/// Calls `visit` with ascending indexes, until it returns false.
fn for_each_index(count: usize, visit: &(dyn Fn(usize) -> bool + Sync)) {
    let next = AtomicUsize::new(0);
    let work = || {
        while visit(next.fetch_add(1, Relaxed)) {}
        next.fetch_max(count, Relaxed);
    };
    thread::scope(|scope| {
        for _ in (1..count.min(THREADS)).take_while(|_| next.load(Relaxed) < count) {
            // If a thread cannot be spawned, the others do its share.
            let _ = thread::Builder::new().spawn_scoped(scope, work);
        }
        work();
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn yields_all_results_up_to_the_first_error() {
        let items: Vec<u32> = (0..5000).collect();
        let results = try_map(&items, |item| if *item < 4321 { Ok(*item) } else { Err(*item) });
        assert!(results.take(4322).eq((0..4321).map(Ok).chain([Err(4321)])));
    }
}
