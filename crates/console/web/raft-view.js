// The view of a Raft group, live or simulated: the ring, the replay of its last election, and the logs.

import { h, withValue } from "./dom.js";
import { lastElection, sentence, stateAfter } from "./election.js";
import { capitalize, duration } from "./format.js";
import { logsCard } from "./logs.js";
import { ring } from "./ring.js";
import { badge, button, card, empty, legend, note } from "./widgets.js";

/** The number of log entries shown. */
const LOG_CELLS = 32;
/** The time for which the replay shows each step. */
const STEP_MS = 1400;
/** The time for which a vote stays visible in the live ring. */
const VOTE_VISIBLE_MS = 400;

/** @type {(snapshot: RaftSnapshot) => number[]} */
function membersOf({ replicas, voters }) {
  const members = [...voters, ...replicas.flatMap((replica) => [replica.node, ...replica.members])];
  return [...new Set(members)].sort((left, right) => left - right);
}

/** @type {(snapshot: RaftSnapshot, node: number) => string} */
function absence({ missing }, node) {
  const reason = missing[node] ?? "no replica";
  return capitalize({ unreachable: "no response", unsupported: "older release" }[reason] ?? reason);
}

/** Returns the messages that an election step sends. @type {(step: ElectionEvent, members: number[]) => import("./ring.js").Flow[]} */
function flowsOf({ node: from, step, peer, objection }, members) {
  if (step === "step-down") return [];
  if (peer !== null) return [{ from, to: peer, kind: step === "follow" ? "reply" : objection ? "refusal" : "grant" }];
  return members.map((to) => ({ from, to, kind: step === "won" ? "append" : "request" }));
}

/** @type {(snapshot: RaftSnapshot, previous?: RaftSnapshot) => VNode} */
function liveRing(snapshot, previous) {
  const members = membersOf(snapshot);
  const nodes = members.map((id) => {
    const replica = snapshot.replicas.find(({ node }) => node === id);
    if (!replica) return { id, role: "absent", label: absence(snapshot, id) };
    const { role, term, timer, quiescent } = replica;
    const remark = snapshot.isolated.includes(id) ? ", isolated" : quiescent ? ", idle" : "";
    return { id, role, term, label: capitalize(role) + remark, timer: timer ? timer.left_ms / timer.timeout_ms : 0 };
  });
  const seconds = previous ? (snapshot.time - previous.time) / 1000 : 0;
  /** @type {import("./ring.js").Flow[]} */
  const flows = [];
  for (const { node: from, sent } of snapshot.replicas) {
    for (const { to, ...counts } of sent) {
      const before = previous?.replicas.find(({ node }) => node === from)?.sent.find((it) => it.to === to);
      if (!before || seconds <= 0) continue;
      const [heartbeats, replies, appends] = /** @type {const} */ (["heartbeats", "replies", "appends"]).map(
        (kind) => (counts[kind] - before[kind]) / seconds,
      );
      if (appends > 0) flows.push({ from, to, kind: "append", rate: appends });
      else if (heartbeats > 0) flows.push({ from, to, kind: "heartbeat" });
      else if (replies > 0) flows.push({ from, to, kind: "reply", rate: replies >= 100 ? replies : 0 });
    }
  }
  const votes = snapshot.events.filter(
    ({ time, step }) => time > snapshot.time - VOTE_VISIBLE_MS && step !== "won" && step !== "follow",
  );
  flows.push(...votes.flatMap((event) => flowsOf(event, members)));
  const isolations = snapshot.isolated.flatMap((node) =>
    members.flatMap((peer) => [
      [node, peer],
      [peer, node],
    ]),
  );
  return ring(nodes, flows, snapshot.cuts ?? isolations);
}

/** @type {(members: number[], steps: ElectionEvent[], index: number) => VNode} */
function replayRing(members, steps, index) {
  const nodes = members.map((id) => {
    const state = stateAfter(steps, index + 1, id);
    if (!state) return { id, role: "absent", label: "No record" };
    return { id, ...state, label: capitalize(state.role), isMarked: steps[index].node === id };
  });
  return ring(nodes, flowsOf(steps[index], members));
}

/**
 * Creates a view, which keeps the position of its replay between renderings.
 * @param {() => void} redraw
 * @param {number} [logCells]
 */
export function raftView(redraw, logCells = LOG_CELLS) {
  /** The replay, which holds on to its election. @type {{ steps: ElectionEvent[], index: number } | undefined} */
  let replay;
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  let timer;

  /** @type {(next: typeof replay, isPlaying?: boolean) => void} */
  function seek(next, isPlaying) {
    clearTimeout(timer);
    replay = next;
    const hasMore = next && isPlaying && next.index + 1 < next.steps.length;
    timer = hasMore ? setTimeout(() => seek({ ...next, index: next.index + 1 }, true), STEP_MS) : undefined;
    redraw();
    // Only the list scrolls, so that the ring stays in view.
    const item = /** @type {HTMLElement | undefined} */ (document.querySelectorAll(".steps li")[next?.index ?? 0]);
    item?.parentElement?.scrollTo({ top: item.offsetTop - item.parentElement.clientHeight / 2 });
  }

  /** @type {(steps: ElectionEvent[]) => VNode} */
  function election(steps) {
    if (steps.length === 0) return card("Last election", null, empty("No running node remembers an election."));
    const last = steps.length - 1;
    const index = replay?.index ?? last;
    const winner = steps.find(({ step }) => step === "won");
    const isDecided = winner || steps.some(({ step }) => step === "follow");
    const outcome = winner && note(`Term ${winner.term}, won in ${duration(1000 * (winner.time - steps[0].time))}`);
    const slider = h("input", {
      type: "range",
      min: 0,
      max: last,
      "aria-label": "Step of the election",
      "aria-valuetext": sentence(steps[index]),
      value: index,
      oninput: withValue((value) => seek({ steps, index: Number(value) })),
    });
    const play = () => seek({ steps, index: timer || index < last ? index : 0 }, !timer);
    const items = steps.map((step, at) =>
      h(
        "li",
        { "aria-current": replay?.index === at && "step", class: at > index && "future" },
        h("span.note", null, `+${duration(Math.round(1000 * (step.time - steps[0].time)))}`),
        h("span", { class: step.step === "won" && "strong" }, sentence(step)),
      ),
    );
    return card(
      "Last election",
      isDecided ? outcome : badge("warn", "No winner yet"),
      h("div.player", null, button(timer ? "Pause" : "Replay", play), slider),
      h("ol.steps", { tabindex: 0, "aria-label": "Steps of the election" }, items),
    );
  }

  return {
    /** Leaves the replay. */
    reset: () => replay && seek(undefined),

    /** @type {(snapshot: RaftSnapshot, history: LogHistory, previous?: RaftSnapshot) => Record<"ring" | "election" | "logs", VNode>} */
    render(snapshot, history, previous) {
      const members = membersOf(snapshot).map((node) => ({
        node,
        absence: snapshot.replicas.some((it) => it.node === node) ? undefined : absence(snapshot, node),
      }));
      const hasLeader = snapshot.replicas.some(({ role }) => role === "leader");
      const isIdle = snapshot.replicas.length > 0 && snapshot.replicas.every(({ quiescent }) => quiescent);
      const keys = { append: "Appends", heartbeat: "Heartbeats", request: "Requests", grant: "Votes" };
      const hasTimers = snapshot.replicas.some(({ timer }) => timer);
      const hint = isIdle ? "An idle group sends no heartbeats" : hasTimers && "Arcs are election timers";
      return {
        ring: card(
          replay ? `Step ${replay.index + 1} of ${replay.steps.length}` : "Replicas",
          replay ? button("Leave the replay", () => seek(undefined)) : note(hint),
          replay ? replayRing(membersOf(snapshot), replay.steps, replay.index) : liveRing(snapshot, previous),
          legend(Object.entries({ ...keys, refusal: "Refusals", severed: "Cut link" })),
        ),
        election: election(replay?.steps ?? lastElection(snapshot.events, hasLeader)),
        logs: logsCard(history, members, logCells),
      };
    },
  };
}
