//! Model checking of the node's own synchronisation primitives, in every interleaving. A lost wake-up
//! shows as a deadlock.

#[path = "../src/runtime/monitor.rs"]
mod monitor;
#[path = "../src/runtime/semaphore.rs"]
mod semaphore;

use std::sync::Arc;
use std::time::Duration;

use loom::future::block_on;
use loom::{sync, thread};
use monitor::Monitor;
use semaphore::{Pool, Reservation};

#[test]
fn monitor_delivers_every_item_in_order() {
    // Loom's timeouts never expire.
    for timeout in [None, Some(Duration::from_secs(1))] {
        loom::model(move || {
            let monitor = Arc::new(Monitor::new(Vec::new(), |items| !items.is_empty()));
            for items in [&[1, 2][..], &[3]] {
                let monitor = Arc::clone(&monitor);
                thread::spawn(move || {
                    items.iter().for_each(|it| monitor.update(|all| all.push(*it)))
                });
            }
            let mut items = Vec::new();
            while items.len() < 3 {
                monitor.wait(timeout, |queued| items.append(queued));
            }
            items.retain(|item| *item != 3);
            assert_eq!(items, [1, 2]);
        });
    }
}

fn request(pool: &Arc<Pool>, amount: usize) -> Reservation {
    let mut reservation = Reservation::default();
    reservation.try_acquire(pool, amount);
    reservation
}

fn granted(mut reservation: Reservation) -> Reservation {
    if reservation.is_pending() {
        block_on(reservation.granted());
    }
    reservation
}

#[test]
fn semaphore_grants_in_fifo_order() {
    loom::model(|| {
        let pool = Pool::new(10);
        let [first, excess, second, third] = [5, 3, 5, 1].map(|amount| request(&pool, amount));
        // There is enough capacity for the third, but another request is ahead.
        assert!(second.is_pending() && third.is_pending());
        drop(excess);
        let second = granted(second);
        assert!(first.is_held() && second.is_held());
        thread::spawn(move || drop(first));
        assert!(granted(third).is_held());
    });
}

#[test]
fn oversized_request_is_granted_alone() {
    loom::model(|| {
        let pool = Pool::new(10);
        let [small, large] = [1, 20].map(|amount| request(&pool, amount));
        assert!(large.is_pending());
        thread::spawn(move || drop(small));
        let _large = granted(large);
        assert!(request(&pool, 1).is_pending());
    });
}

#[test]
fn cancelled_request_does_not_block_the_queue() {
    loom::model(|| {
        let pool = Pool::new(10);
        let [_held, large] = [5, 10].map(|amount| request(&pool, amount));
        thread::spawn(move || drop(large));
        assert!(granted(request(&pool, 1)).is_held());
    });
}

#[test]
fn racing_grant_and_cancellation_leak_nothing() {
    loom::model(|| {
        let pool = Pool::new(10);
        let reservations = [10, 10].map(|amount| request(&pool, amount));
        let threads = reservations.map(|reservation| thread::spawn(move || drop(reservation)));
        pool.set_limit(20);
        threads.into_iter().for_each(|thread| thread.join().unwrap());
        assert!(request(&pool, 20).is_held());
    });
}
