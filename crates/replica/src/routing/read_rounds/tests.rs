use kontiki_commands::command::Parsed;
use kontiki_commands::command::read_round::{RoundAnswer, RunBuilder};
use kontiki_commands::command::strings::Get;
use kontiki_types::LogTime;

use super::*;

type Outcome = (Vec<Reply>, RunVerdict);

const TIMEOUT: Duration = Duration::from_secs(5);

/// A gateway on which the keys `a` to `m` belong to group 1, and the others to group 2.
#[derive(Default)]
struct Gateway {
    rounds: ReadRounds,
    now: Instant,
}

impl Gateway {
    fn with(&mut self, action: impl FnOnce(&mut ReadRounds, RoundContext<'_>)) {
        let owner_of = &|slot: Slot| Some(GroupId(if slot.get() <= b'm'.into() { 1 } else { 2 }));
        action(&mut self.rounds, RoundContext { now: self.now, timeout: TIMEOUT, owner_of });
    }

    /// Starts a run with a `GET` of each letter.
    fn start(&mut self, keys: &str, reply_bytes: usize) {
        let mut run = RunBuilder::with_capacity(0);
        for key in keys.bytes() {
            run.push(Slot::new(key.into()).unwrap(), 1, &Get { key: vec![key].into() }.into());
        }
        let (run, _) = run.finish(reply_bytes);
        let caller = Caller { connection: 1, ticket: 0 };
        self.with(|rounds, context| rounds.start(caller, &run, context));
    }

    /// Checks the rounds that are due by phase and keys, and returns their ids in that order.
    #[track_caller]
    fn expect<const N: usize>(&mut self, expected: [&str; N]) -> [RoundId; N] {
        let describe = |(id, read, _): (RoundId, Read, Instant)| {
            let round: &ReadRound = read.data().unwrap();
            let phase = if round.is_first_phase { "versions" } else { "replies" };
            let keys = round.decode().map(|read| char::from(Parsed::Read(read).keys()[0][0]));
            (format!("{phase} {}", String::from_iter(keys)), id)
        };
        let mut sent: Vec<_> =
            std::iter::from_fn(|| self.rounds.next_round()).map(describe).collect();
        sent.sort_by(|one, other| one.0.cmp(&other.0));
        assert_eq!(Vec::from_iter(sent.iter().map(|it| &it.0[..])), expected);
        std::array::from_fn(|index| sent[index].1)
    }

    fn answer(&mut self, id: RoundId, answer: Response) {
        self.with(|rounds, context| rounds.on_answer(id, answer, context));
    }

    /// Answers that all keys have version 1.
    fn versions(&mut self, id: RoundId, keys: usize) {
        self.answer(id, Response::Reply(Reply::Bulk(1u64.to_le_bytes().repeat(keys).into())));
    }

    /// Answers each read with its key's version, or skips it.
    fn replies(&mut self, id: RoundId, versions: &[Option<u64>], window: Range<u64>) {
        let (reads, traits) = Default::default();
        let round = ReadRound { reads, is_first_phase: false, answer_bytes: 0, traits };
        let mut answer = RoundAnswer::new(&round, LogTime(window.start));
        for version in versions {
            match *version {
                Some(it) => assert!(answer.push(&Reply::Integer(it as i64), 0, window.end, &[it])),
                None => answer.skip(),
            }
        }
        self.answer(id, Response::Reply(answer.into_reply()));
    }

    fn outcomes(&mut self) -> Vec<Outcome> {
        let outcome = |(_, answer)| match answer {
            Response::Reply(reply) => RunAnswer::decode(&reply).unwrap(),
            Response::Failed(failure) => panic!("{failure:?}"),
        };
        self.rounds.take_answers().into_iter().map(outcome).collect()
    }

    #[track_caller]
    fn assert_idle(&mut self) {
        self.expect([]);
        assert_eq!((self.rounds.len(), self.rounds.lanes.len()), (0, 0));
    }
}

/// Returns an outcome with these replies, after `change` has adjusted its verdict.
fn outcome(replies: &[i64], change: impl FnOnce(&mut RunVerdict)) -> Outcome {
    let mut verdict =
        RunVerdict { length: replies.len(), share_a_time: true, ..RunVerdict::default() };
    change(&mut verdict);
    (replies.iter().copied().map(Reply::Integer).collect(), verdict)
}

fn valid(replies: &[i64]) -> Outcome {
    outcome(replies, |_| {})
}

#[test]
fn reads_join_only_unsent_rounds() {
    let mut gateway = Gateway::default();
    gateway.start("ab", 0);
    gateway.start("c", 0);
    let [first] = gateway.expect(["versions abc"]);
    gateway.start("a", 0);
    gateway.expect(["versions a"]);
    gateway.start("d", 0);
    gateway.start("ax", 0);
    gateway.expect(["versions x"]);
    gateway.versions(first, 3);
    gateway.expect(["replies abc", "versions da"]);
}

#[test]
fn second_phase_waits_for_all_of_the_first_but_not_for_other_runs() {
    let mut gateway = Gateway::default();
    gateway.start("ax", 0);
    gateway.start("b", 0);
    let [one, two] = gateway.expect(["versions ab", "versions x"]);
    gateway.versions(one, 2);
    let [own] = gateway.expect(["replies b"]);
    gateway.replies(own, &[Some(1)], 0..9);
    assert_eq!(gateway.outcomes(), [valid(&[1])]);
    gateway.versions(two, 1);
    gateway.expect(["replies a", "replies x"]);
}

#[test]
fn skips_conflicts_and_expiries_affect_only_their_own_runs() {
    let mut gateway = Gateway::default();
    for keys in ["axb", "cyd", "ef", "gz"] {
        gateway.start(keys, 0);
    }
    let [one, two] = gateway.expect(["versions abcdefg", "versions xyz"]);
    gateway.versions(one, 7);
    gateway.versions(two, 3);
    let [one, two] = gateway.expect(["replies efabcdg", "replies xyz"]);
    gateway.replies(one, &[Some(1); 7], 0..9);
    gateway.replies(two, &[None, Some(2), Some(1)], 9..u64::MAX);
    let late = outcome(&[1, 1], |it| it.share_a_time = false);
    let conflict = outcome(&[1, 2], |it| (it.share_a_time, it.has_conflict) = (false, true));
    assert_eq!(gateway.outcomes(), [valid(&[1, 1]), valid(&[1]), conflict, late]);
    gateway.assert_idle();
}

#[test]
fn each_member_has_its_own_timeout() {
    let mut gateway = Gateway::default();
    gateway.start("a", 0);
    gateway.now = gateway.now + Duration::from_secs(1);
    gateway.start("b", 0);
    let [round] = gateway.expect(["versions ab"]);
    gateway.now = Instant::default() + TIMEOUT;
    gateway.answer(round, Response::Failed(Failure::Unavailable));
    assert_eq!(gateway.outcomes(), [outcome(&[], |it| it.unavailable = vec![GroupId(1)])]);
    gateway.expect(["versions b"]);
}

#[test]
fn unusable_answer_skips_the_reads() {
    for answer in [
        Response::Failed(Failure::Overloaded),
        Response::Failed(Failure::Unavailable),
        Response::Reply(Reply::Bulk("short".into())),
        Response::Reply(Reply::Error(Bytes::new())),
    ] {
        let mut gateway = Gateway::default();
        gateway.start("a", 0);
        let [round] = gateway.expect(["versions a"]);
        gateway.answer(round, answer);
        assert_eq!(gateway.outcomes(), [valid(&[])]);
        gateway.assert_idle();
    }
}

#[test]
fn round_is_dissolved_when_a_slot_moves() {
    let mut gateway = Gateway::default();
    gateway.start("a", 0);
    gateway.start("x", 0);
    let [_, moved] = gateway.expect(["versions a", "versions x"]);
    let owner_of = &|_| Some(GroupId(1));
    gateway.rounds.dissolve_moved(RoundContext { now: gateway.now, timeout: TIMEOUT, owner_of });
    assert_eq!(gateway.outcomes(), [valid(&[])]);
    gateway.versions(moved, 1);
    gateway.expect([]);
    assert_eq!(gateway.rounds.len(), 1);
}

#[test]
fn rounds_are_bounded_in_keys_bytes_and_number() {
    let mut gateway = Gateway::default();
    let keys = "a".repeat(WEIGHT_MAX);
    (0..FULL_ROUNDS_MAX + 2).for_each(|_| gateway.start(&keys, 0));
    gateway.expect([&format!("versions {keys}")[..]; FULL_ROUNDS_MAX]);

    gateway.start("xy", ROUND_BYTES_MAX);
    gateway.start("z", 0);
    let [round] = gateway.expect(["versions xyz"]);
    gateway.versions(round, 3);
    gateway.expect(["replies xy", "replies z"]);
}
