// The playground of `kontiki up`: faults at the press of a button, under a checked workload.

import { messageOf, request, subscribe } from "./api.js";
import { h } from "./dom.js";
import { capitalize, count, duration, groupName } from "./format.js";
import { verdict } from "./overview.js";
import { liveGroup } from "./raft.js";
import { badge, button, card, empty, figure, heading, loaded, note } from "./widgets.js";

/** Each fault, with the state that it causes and the action that ends it. */
const FAULTS = [
  { action: "kill", state: "stopped", undo: "restart" },
  { action: "pause", state: "paused", undo: "resume" },
  { action: "isolate", state: "isolated", undo: "reconnect" },
];

/** The number of updates in the strip of acknowledgements. */
const PULSES = 90;

/** @type {Page} */
export function playgroundPage(context) {
  /** Whether any write was acknowledged, for each recent update. @type {boolean[]} */
  const pulses = [];
  /** @type {Feed<PlaygroundSnapshot>} */
  const playground = subscribe(context, "playground", ({ counter }, before) => {
    if (before?.counter.acknowledged) pulses.push(counter.acknowledged > before.counter.acknowledged);
    pulses.splice(0, pulses.length - PULSES);
  });
  /** @type {Feed<Overview>} */
  const overview = subscribe(context, "overview");
  const renderGroup = liveGroup(context);
  let message = "";

  /** @type {(action: string, node?: number) => Promise<void>} */
  async function act(action, node) {
    /** @type {Promise<{ message: string | null }>} */
    const response = request("playground", { action, node });
    message = await response.then((it) => it.message ?? "", messageOf);
    context.redraw();
  }

  /** @type {(node: PlaygroundSnapshot["nodes"][0], leader?: number) => VNode} */
  function controls({ id, state }, leader) {
    const buttons = FAULTS.map((fault) => {
      const isActive = state === fault.state;
      const action = isActive ? fault.undo : fault.action;
      const isPossible = isActive || state === "running" || fault.action === "kill";
      const attributes = { "aria-label": `${capitalize(action)} node ${id}`, class: isActive && "primary" };
      return button(capitalize(action), () => act(action, id), { ...attributes, disabled: !isPossible });
    });
    const status =
      state === "running"
        ? badge(id === leader ? "accent" : "plain", id === leader ? "Leader" : "Running")
        : badge(state === "stopped" ? "bad" : "warn", capitalize(state));
    return h("div.node-controls", null, h("span.strong", null, `Node ${id}`), h("span", null, status), buttons);
  }

  /** @type {(counter: PlaygroundSnapshot["counter"]) => VNode} */
  function tally({ key, group, acknowledged, lost, longest_gap_ms }) {
    const bars = Array.from({ length: PULSES }, (_, index) => pulses[index - PULSES + pulses.length]);
    return card(
      "Counter",
      note(h("code", null, `INCR ${key}`), group !== null && ` in ${groupName(group).toLowerCase()}`),
      h(
        "dl.figures",
        null,
        figure("Acknowledged", count(acknowledged)),
        figure("Lost", count(lost), lost ? "bad" : "good"),
        figure("Longest gap", duration(1000 * longest_gap_ms)),
      ),
      h(
        "div.pulses",
        { "aria-hidden": "true" },
        bars.map((isAcknowledged) => h("span", { class: isAcknowledged ? "on" : isAcknowledged === false && "off" })),
      ),
    );
  }

  return () => [
    overview.data && !overview.failure ? verdict(overview.data) : heading("Playground"),
    loaded(playground, ({ nodes, counter }) => {
      const { data: group, failure } = renderGroup(counter.group);
      const leaders = group?.snapshot.replicas.filter(({ role }) => role === "leader");
      const leader = leaders?.toSorted((left, right) => right.term - left.term)[0]?.node;
      const faults = card(
        "Faults",
        button("Migrate slots", () => act("migrate"), { disabled: counter.group === null }),
        nodes.map((node) => controls(node, leader)),
        h("p.note", { role: "status" }, message || "Kill the leader, and watch the counter."),
      );
      const ring = group && !failure ? group.ring : card("Replicas", null, empty(failure ?? "Loading…"));
      return [
        h("div.columns", null, ring, h("div.stack", null, tally(counter), faults)),
        group && [group.election, group.logs],
      ];
    }),
  ];
}
