use kontiki_kv::command::parse;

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
    line: WaitQueue,
    now: Instant,
}

impl Test {
    fn wait(&mut self, client: u64, since: u64, attempts: &[&str]) -> Vec<Bytes> {
        self.line.add(WakeTarget::Here(client), waiter(client, since, attempts))
    }

    /// Queries a key that can serve `counts` clients per attempt. Returns the woken clients and
    /// their attempts.
    fn look(&mut self, name: &str, counts: &[i64]) -> Vec<(u64, usize)> {
        let Some(asked) = self.line.look(&key(name)) else { return Vec::new() };
        assert_eq!(asked.len(), counts.len(), "{asked:?}");
        self.found(name, counts)
    }

    fn found(&mut self, name: &str, counts: &[i64]) -> Vec<(u64, usize)> {
        let (calls, _) = self.line.found(&key(name), counts, self.now);
        numbers(calls)
    }

    fn came(&mut self, client: u64) -> Vec<Bytes> {
        self.line.came(ClientId { connection: client, ..ClientId::default() })
    }
}

fn numbers(calls: Vec<Wakeup>) -> Vec<(u64, usize)> {
    let number = |call: Wakeup| match call.whom {
        WakeTarget::Here(number) => (number, call.attempt),
        WakeTarget::Node(..) => panic!("no other node is here"),
    };
    calls.into_iter().map(number).collect()
}

#[test]
fn as_many_are_called_as_there_are_elements_and_who_waits_longest_first() {
    let mut test = Test::default();
    for (client, since) in [(1, 30), (2, 10), (3, 20), (4, 40)] {
        assert_eq!(test.wait(client, since, &["LPOP k"]), [key("k")]);
    }
    assert_eq!(test.look("k", &[0]), []);
    assert_eq!(test.look("k", &[2]), [(2, 0), (3, 0)]);
    assert_eq!(test.look("k", &[2]), [], "they are on their way");
    assert_eq!(test.came(2), [key("k")]);
    assert_eq!(test.look("k", &[1]), [], "the other one is still to come");
    assert_eq!(test.came(3), [key("k")]);
    assert_eq!(test.look("k", &[1]), [(1, 0)]);
}

#[test]
fn clients_with_different_commands_share_the_elements_in_one_order() {
    let mut test = Test::default();
    test.wait(1, 10, &["RPOP k"]);
    test.wait(2, 20, &["LPOP k"]);
    test.wait(3, 30, &["GET k"]);
    test.wait(4, 40, &["RPOP k"]);
    test.wait(5, 50, &["GET k"]);
    // Read-only waiters reserve no elements.
    assert_eq!(test.look("k", &[2, 2, i64::MAX]), [(1, 0), (2, 0), (3, 0), (5, 0)]);
}

#[test]
fn a_change_while_a_key_is_looked_at_has_it_looked_at_again() {
    let mut test = Test::default();
    test.wait(1, 10, &["LPOP k"]);
    assert!(test.line.look(&key("k")).is_some());
    assert!(test.line.look(&key("k")).is_none());
    let (calls, is_changed) = test.line.found(&key("k"), &[0], test.now);
    assert!(calls.is_empty() && is_changed);
    assert_eq!(test.look("k", &[1]), [(1, 0)]);
}

#[test]
fn who_was_called_and_does_not_come_is_called_again_and_holds_up_nobody() {
    let mut test = Test::default();
    test.wait(1, 10, &["LPOP a", "LPOP k"]);
    test.wait(2, 20, &["LPOP k"]);
    assert_eq!(test.look("k", &[1]), [(1, 1)]);
    test.now = test.line.deadline().expect("one was called");
    let (calls, keys) = test.line.overdue(test.now);
    assert_eq!((numbers(calls), keys), (vec![(1, 1)], vec![key("k")]));
    assert_eq!(test.look("k", &[1]), [(2, 0)]);
    // Neither client responds.
    for _ in 0..2 * WAKEUPS_MAX {
        test.now = test.now + WAKEUP_TIMEOUT;
        test.line.overdue(test.now);
    }
    assert_eq!((test.line.len(), test.line.keys.len(), test.line.deadline()), (0, 0, None));
}

#[test]
fn who_leaves_makes_room_for_the_next() {
    let mut test = Test::default();
    test.wait(1, 10, &["LPOP k"]);
    test.wait(2, 20, &["LPOP k"]);
    assert_eq!(test.line.remove(WakeTarget::Here(7)), None);
    assert_eq!(test.look("k", &[1]), [(1, 0)]);
    assert_eq!(test.line.remove(WakeTarget::Here(1)), Some(key("k")));
    assert_eq!(test.look("k", &[1]), [(2, 0)]);
    assert_eq!(test.came(2), [key("k")]);
    assert!(test.line.keys.is_empty() && test.line.places.is_empty());
}

#[test]
fn only_who_has_just_come_hears_of_errors() {
    let mut test = Test::default();
    test.wait(1, 10, &["LPOP k"]);
    assert_eq!(test.look("k", &[-1]), []);
    let new = Waiter { is_new: true, ..waiter(2, 20, &["LPOP k"]) };
    test.line.add(WakeTarget::Here(2), new);
    assert_eq!(test.look("k", &[-1]), [(2, 0)]);
}

#[test]
fn those_whose_key_has_gone_elsewhere_are_told() {
    let mut test = Test::default();
    test.wait(1, 10, &["LPOP a", "LPOP b"]);
    test.wait(2, 10, &["LPOP b"]);
    assert!(test.line.look(&key("b")).is_some());
    assert_eq!(test.line.dismiss(&key("b")), [WakeTarget::Here(1), WakeTarget::Here(2)]);
    assert!(test.line.keys.is_empty() && test.line.places.is_empty());
}

#[test]
fn a_key_that_a_client_names_many_times_is_queried_once() {
    let mut test = Test::default();
    test.wait(1, 0, &["XREAD STREAMS s 1-1", "XREAD STREAMS s 1-2", "XREAD STREAMS s 1-3"]);
    assert_eq!(test.look("s", &[1]), [(1, 0)]);
}
