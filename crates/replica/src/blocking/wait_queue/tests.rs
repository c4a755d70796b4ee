use kontiki_commands::command::parse;

use super::*;

fn key(name: &str) -> Bytes {
    Bytes::copy_from_slice(name.as_bytes())
}

fn command(line: &str) -> Parsed {
    let args: Vec<Bytes> = line.split(' ').map(key).collect();
    parse(&args, 0).expect("a command")
}

fn waiter(client: u64, since: u64, attempts: &[&str]) -> Waiter {
    let client = ClientId { connection: client, ..ClientId::default() };
    let attempts = attempts.iter().map(|line| command(line)).collect();
    Waiter { client, since: LogTime(since), is_new: false, attempts }
}

/// A wait queue in which each client's id equals its request number.
#[derive(Default)]
struct Test {
    queue: WaitQueue,
    now: Instant,
}

impl Test {
    fn wait(&mut self, client: u64, since: u64, attempts: &[&str]) -> Vec<Bytes> {
        self.queue.add(WakeTarget::Local(client), waiter(client, since, attempts))
    }

    /// Queries a key that can serve `counts` clients per attempt. Returns the woken clients and
    /// their attempts.
    fn query(&mut self, name: &str, counts: &[i64]) -> Vec<(u64, usize)> {
        let Some(asked) = self.queue.begin_query(&key(name)) else { return Vec::new() };
        assert_eq!(asked.len(), counts.len(), "{asked:?}");
        self.finish_query(name, counts)
    }

    fn finish_query(&mut self, name: &str, counts: &[i64]) -> Vec<(u64, usize)> {
        numbers(self.queue.finish_query(&key(name), counts, self.now).wakeups)
    }

    fn complete(&mut self, client: u64) -> Vec<Bytes> {
        self.queue.complete_wakeups(ClientId { connection: client, ..ClientId::default() })
    }
}

fn numbers(wakeups: Vec<Wakeup>) -> Vec<(u64, usize)> {
    let number = |wakeup: Wakeup| match wakeup.target {
        WakeTarget::Local(number) => (number, wakeup.attempt),
        WakeTarget::Remote(..) => panic!("all clients are local"),
    };
    wakeups.into_iter().map(number).collect()
}

#[test]
fn wakes_one_client_per_element_in_fifo_order() {
    let mut test = Test::default();
    for (client, since) in [(1, 30), (2, 10), (3, 20), (4, 40)] {
        assert_eq!(test.wait(client, since, &["LPOP k"]), [key("k")]);
    }
    assert_eq!(test.query("k", &[0]), []);
    assert_eq!(test.query("k", &[2]), [(2, 0), (3, 0)]);
    assert_eq!(test.query("k", &[2]), [], "both elements are reserved");
    assert_eq!(test.complete(2), [key("k")]);
    assert_eq!(test.query("k", &[1]), [], "the element is still reserved");
    assert_eq!(test.complete(3), [key("k")]);
    assert_eq!(test.query("k", &[1]), [(1, 0)]);
}

#[test]
fn different_commands_share_one_fifo_order() {
    let mut test = Test::default();
    test.wait(1, 10, &["RPOP k"]);
    test.wait(2, 20, &["LPOP k"]);
    test.wait(3, 30, &["GET k"]);
    test.wait(4, 40, &["RPOP k"]);
    test.wait(5, 50, &["GET k"]);
    // Read-only waiters reserve no elements.
    assert_eq!(test.query("k", &[2, 2, i64::MAX]), [(1, 0), (2, 0), (3, 0), (5, 0)]);
}

#[test]
fn change_during_query_triggers_another() {
    let mut test = Test::default();
    test.wait(1, 10, &["LPOP k"]);
    assert!(test.queue.begin_query(&key("k")).is_some());
    assert!(test.queue.begin_query(&key("k")).is_none());
    let QueryOutcome { wakeups, is_changed, .. } =
        test.queue.finish_query(&key("k"), &[0], test.now);
    assert!(wakeups.is_empty() && is_changed);
    assert_eq!(test.query("k", &[1]), [(1, 0)]);
}

#[test]
fn unresponsive_client_loses_reservation() {
    let mut test = Test::default();
    test.wait(1, 10, &["LPOP a", "LPOP k"]);
    test.wait(2, 20, &["LPOP k"]);
    assert_eq!(test.query("k", &[1]), [(1, 1)]);
    test.now = test.queue.deadline().expect("a wake-up is outstanding");
    let (wakeups, keys) = test.queue.resend_overdue(test.now);
    assert_eq!((numbers(wakeups), keys), (vec![(1, 1)], vec![key("k")]));
    assert_eq!(test.query("k", &[1]), [(2, 0)]);
    // Neither client responds.
    for _ in 0..2 * WAKEUPS_MAX {
        test.now = test.now + WAKEUP_TIMEOUT;
        test.queue.resend_overdue(test.now);
    }
    assert_eq!((test.queue.len(), test.queue.keys.len(), test.queue.deadline()), (0, 0, None));
}

#[test]
fn removed_client_frees_its_reservation() {
    let mut test = Test::default();
    test.wait(1, 10, &["LPOP k"]);
    test.wait(2, 20, &["LPOP k"]);
    assert_eq!(test.queue.remove(WakeTarget::Local(7)), None);
    assert_eq!(test.query("k", &[1]), [(1, 0)]);
    assert_eq!(test.queue.remove(WakeTarget::Local(1)), Some(key("k")));
    assert_eq!(test.query("k", &[1]), [(2, 0)]);
    assert_eq!(test.complete(2), [key("k")]);
    assert!(test.queue.keys.is_empty() && test.queue.positions.is_empty());
}

#[test]
fn only_new_waiters_wake_on_error() {
    let mut test = Test::default();
    test.wait(1, 10, &["LPOP k"]);
    assert_eq!(test.query("k", &[-1]), []);
    let new = Waiter { is_new: true, ..waiter(2, 20, &["LPOP k"]) };
    test.queue.add(WakeTarget::Local(2), new);
    assert_eq!(test.query("k", &[-1]), [(2, 0)]);
}

#[test]
fn waiter_that_arrives_during_a_query_wakes_on_error() {
    let mut test = Test::default();
    test.wait(1, 10, &["LPOP k"]);
    assert!(test.queue.begin_query(&key("k")).is_some());
    let new = Waiter { is_new: true, ..waiter(2, 20, &["LPOP k"]) };
    test.queue.add(WakeTarget::Local(2), new);
    assert_eq!(test.finish_query("k", &[0]), []);
    assert_eq!(test.query("k", &[-1]), [(2, 0)]);
}

#[test]
fn waiter_is_blocked_once_all_its_keys_are_queried() {
    let mut test = Test::default();
    test.wait(1, 10, &["LPOP a", "LPOP b"]);
    test.wait(2, 20, &["LPOP b"]);
    let mut blocked_by_query = |name| {
        test.queue.begin_query(&key(name)).expect("a query");
        test.queue.finish_query(&key(name), &[0], test.now).blocked
    };
    assert_eq!(blocked_by_query("b"), [WakeTarget::Local(2)]);
    assert_eq!(blocked_by_query("a"), [WakeTarget::Local(1)]);
    assert_eq!(blocked_by_query("a"), []);
}

#[test]
fn dismiss_returns_all_waiters_of_key() {
    let mut test = Test::default();
    test.wait(1, 10, &["LPOP a", "LPOP b"]);
    test.wait(2, 10, &["LPOP b"]);
    assert!(test.queue.begin_query(&key("b")).is_some());
    assert_eq!(test.queue.dismiss(&key("b")), [WakeTarget::Local(1), WakeTarget::Local(2)]);
    assert!(test.queue.keys.is_empty() && test.queue.positions.is_empty());
}

#[test]
fn repeated_key_is_queried_once() {
    let mut test = Test::default();
    test.wait(1, 0, &["XREAD STREAMS s 1-1", "XREAD STREAMS s 1-2", "XREAD STREAMS s 1-3"]);
    assert_eq!(test.query("s", &[1]), [(1, 0)]);
}

#[test]
fn drops_remote_clients_that_are_not_refreshed() {
    let mut test = Test::default();
    let forwarded_id = ForwardedId { boot_id: Default::default(), number: 1 };
    let [crashed, alive] = [2, 3].map(|node| WakeTarget::Remote(NodeId(node), forwarded_id));
    test.wait(1, 0, &["LPOP local"]);
    test.queue.add(crashed, waiter(2, 0, &["LPOP crashed"]));
    test.queue.add(alive, waiter(3, 0, &["LPOP alive"]));
    for (halves, expected) in [(0, 3), (1, 3), (2, 2), (4, 2)] {
        test.queue.renew_lease(alive, test.now + LEASE / 2 * halves);
        assert_eq!(test.queue.len(), expected);
    }
    assert!(test.queue.keys().eq(&[key("alive"), key("local")]));
}
