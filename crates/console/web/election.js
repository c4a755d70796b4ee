// The story of an election, put together from the events of its replicas.

/** A longer silence separates an election from earlier, futile attempts. */
const GAP_MS = 2000;

/** The time within which a handover belongs to the election before it. */
const SEQUEL_MS = 10_000;

/** The steps in causal order. */
const STEP_ORDER = ["step-down", "timeout", "pre-vote", "campaign", "transfer", "vote", "won", "follow"];

/** Returns the terms that are known to have had a leader, in order. @type {(events: ElectionEvent[]) => number[]} */
function ledTerms(events) {
  const terms = events.filter(({ step }) => step === "won" || step === "follow").map(({ term }) => term);
  return [...new Set(terms)].sort((left, right) => left - right);
}

/**
 * Returns the steps of the last election in order. While a group has a leader, the pre-votes of a replica that is cut
 * off do not count as an election.
 * @param {ElectionEvent[]} events
 * @param {boolean} hasLeader
 * @returns {ElectionEvent[]}
 */
export function lastElection(events, hasLeader) {
  const [current = 0, previous = 0, earlier = 0] = ledTerms(events).reverse();
  if (!hasLeader && events.some(({ term }) => term > current)) return stepsBetween(events, current, Infinity);
  const [before, last] = [decidedElection(events, earlier, previous), decidedElection(events, previous, current)];
  // A failover is often followed by a handover that evens out the leaderships, which must not hide it.
  const isSequel = last[0]?.step === "transfer" && last[0].time - (before.at(-1)?.time ?? -Infinity) < SEQUEL_MS;
  return isSequel ? [...before, ...last] : last;
}

/** @type {(events: ElectionEvent[], after: number, upTo: number) => ElectionEvent[]} */
function stepsBetween(events, after, upTo) {
  return inCausalOrder(
    events.filter(({ step, term }) => (step === "step-down" ? term === after : term > after && term <= upTo)),
  );
}

/** @type {(events: ElectionEvent[], previousTerm: number, term: number) => ElectionEvent[]} */
function decidedElection(events, previousTerm, term) {
  const steps = stepsBetween(events, previousTerm, term);
  // Keep the burst around the decision. A replica that restarts later also reports whom it follows.
  const decision = steps.findIndex(({ step }) => step === "won" || step === "follow");
  const starts = steps.map((step, index) => index === 0 || step.time - steps[index - 1].time > GAP_MS);
  const end = starts.indexOf(true, decision + 1);
  return steps.slice(starts.lastIndexOf(true, decision), end < 0 ? undefined : end);
}

/** @type {(cause: ElectionEvent, effect: ElectionEvent) => boolean} */
function causes(cause, effect) {
  const isGrant = cause.peer === effect.node && cause.objection === null;
  const isFromPeer = cause.node === effect.peer;
  const rules = {
    "pre-vote": cause.step === "timeout" && isFromPeer,
    campaign: cause.step === "pre-vote" && isGrant,
    vote: (cause.step === "campaign" || cause.step === "transfer") && isFromPeer,
    won: cause.step === "vote" && isGrant,
    follow: cause.step === "won",
  };
  return cause.term === effect.term && Reflect.get(rules, effect.step) === true;
}

/**
 * Sorts events by time. The nodes' clocks differ by more than a message takes, so an event is first moved behind its
 * earliest cause.
 * @param {ElectionEvent[]} events
 */
function inCausalOrder(events) {
  /** @type {ElectionEvent[]} */
  const placed = [];
  for (const event of events.toSorted((a, b) => STEP_ORDER.indexOf(a.step) - STEP_ORDER.indexOf(b.step))) {
    const times = placed.filter((cause) => causes(cause, event)).map(({ time }) => time);
    placed.push({ ...event, time: times.length ? Math.max(event.time, Math.min(...times)) : event.time });
  }
  return placed.sort((left, right) => left.time - right.time);
}

/** @type {(event: ElectionEvent) => string} */
export function sentence({ node, term, step, peer, objection, voted_for }) {
  if (objection !== null) {
    const reason = {
      "later-term": step === "vote" ? "it is in a later term" : `it has already reached term ${term}`,
      "leader-alive": "it heard from a leader too recently",
      "already-voted": voted_for === node ? "it has voted for itself" : `it has voted for node ${voted_for}`,
      "newer-log": "its log ends in a later term",
      "longer-log": "its log is longer",
    }[objection];
    return `Node ${node} refuses node ${peer} its ${step}: ${reason}.`;
  }
  return {
    timeout: `Node ${node} times out, and asks for pre-votes for term ${term}.`,
    "pre-vote": `Node ${node} grants node ${peer} its pre-vote.`,
    campaign: `Node ${node} starts term ${term}, votes for itself and asks for votes.`,
    transfer: `The leader hands over to node ${node}, which starts term ${term}.`,
    vote: `Node ${node} votes for node ${peer} in term ${term}.`,
    won: `Node ${node} has a majority, and leads term ${term}.`,
    follow: `Node ${node} follows node ${peer} in term ${term}.`,
    "step-down": `Node ${node} steps down as the leader of term ${term}.`,
  }[step];
}

/**
 * Returns a replica's role and term after the first `count` steps, or `undefined` if it took no part in the election.
 * @param {ElectionEvent[]} steps
 * @param {number} count
 * @param {number} node
 */
export function stateAfter(steps, count, node) {
  const first = steps.find((step) => step.node === node);
  if (!first) return undefined;
  const wasLeader = first.step === "step-down";
  const state = { role: wasLeader ? "leader" : "follower", term: wasLeader ? first.term : first.term - 1 };
  for (const { step, term, objection } of steps.slice(0, count).filter((step) => step.node === node)) {
    if (step === "timeout") state.role = "pre-candidate";
    else if (step === "campaign" || step === "transfer") Object.assign(state, { role: "candidate", term });
    else if (step === "won") Object.assign(state, { role: "leader", term });
    else if (step === "follow" || step === "step-down") Object.assign(state, { role: "follower", term });
    // A pre-vote changes nothing at the voter, and neither does a request that it ignores.
    else if (step === "vote" && term > state.term && objection !== "leader-alive") {
      Object.assign(state, { role: "follower", term });
    }
  }
  return state;
}
