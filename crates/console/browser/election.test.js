// The story of an election, for event sequences that a real cluster rarely produces on demand.

import assert from "node:assert/strict";
import { test } from "node:test";
import { lastElection, sentence, stateAfter } from "../web/election.js";

const event = (time, node, term, step, peer = null, objection = null) => ({ time, node, term, step, peer, objection });
const story = (events, hasLeader) => lastElection(events, hasLeader).map(sentence);

const FIRST = [event(0, 1, 1, "won"), event(1, 2, 1, "follow", 1)];
const SECOND = [
  event(9000, 3, 2, "timeout"),
  event(9001, 2, 2, "pre-vote", 3, "longer-log"),
  event(9050, 2, 2, "timeout"),
  event(9051, 3, 2, "pre-vote", 2),
  event(9052, 2, 2, "campaign"),
  event(9053, 3, 2, "vote", 2),
  event(9054, 2, 2, "won"),
  event(9055, 3, 2, "follow", 2),
];
const SECOND_STORY = [
  "Node 3 times out, and asks for pre-votes for term 2.",
  "Node 2 refuses node 3 its pre-vote: its log is longer.",
  "Node 2 times out, and asks for pre-votes for term 2.",
  "Node 3 grants node 2 its pre-vote.",
  "Node 2 starts term 2, votes for itself and asks for votes.",
  "Node 3 votes for node 2 in term 2.",
  "Node 2 has a majority, and leads term 2.",
  "Node 3 follows node 2 in term 2.",
];

test("effects follow their causes although a clock is off", () => {
  for (const skew of [-3, 0, 3]) {
    const skewed = SECOND.map((it) => ({ ...it, time: it.time + (it.node === 3 && it.time > 9010 ? skew : 0) }));
    assert.deepEqual(story([...FIRST, ...skewed], true), SECOND_STORY, `${skew} ms`);
  }
});

test("earlier attempts, restarts and a replica that is cut off are no part of an election", () => {
  const noise = [event(3000, 3, 2, "timeout"), event(20_000, 1, 2, "follow", 2), event(30_000, 3, 3, "timeout")];
  assert.deepEqual(story([...FIRST, ...SECOND, ...noise], true), SECOND_STORY);
  assert.deepEqual(lastElection([...FIRST, ...SECOND, ...noise], false), [noise[2]]);
  assert.deepEqual(story([], false), []);
});

test("a pre-vote leaves the terms alone", () => {
  const states = (count) => [1, 2, 3].map((node) => Object.values(stateAfter(SECOND, count, node) ?? {}).join(" "));
  assert.deepEqual(states(4), ["", "pre-candidate 1", "pre-candidate 1"]);
  assert.deepEqual(states(7), ["", "leader 2", "follower 2"]);
});

test("a handover right after an election does not hide it", () => {
  const withHandoverAt = (time) => [...FIRST, ...SECOND, event(time, 3, 3, "transfer"), event(time + 2, 3, 3, "won")];
  const handover = [
    "The leader hands over to node 3, which starts term 3.",
    "Node 3 has a majority, and leads term 3.",
  ];
  assert.deepEqual(story(withHandoverAt(11_000), true), [...SECOND_STORY, ...handover]);
  assert.deepEqual(story(withHandoverAt(60_000), true), handover);
});
