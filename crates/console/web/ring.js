// The drawing of a Raft group: its nodes in a ring, and the messages between them.

import { h } from "./dom.js";

/**
 * @typedef {object} RingNode
 * @property {number} id
 * @property {string} role A Raft role, or `absent`.
 * @property {string} label
 * @property {number} [term]
 * @property {number} [timer] The fraction of the election timeout that is left.
 * @property {boolean} [isMarked]
 *
 * @typedef {object} Flow The messages of one kind from one node to another.
 * @property {number} from
 * @property {number} to
 * @property {"heartbeat" | "append" | "reply" | "request" | "grant" | "refusal"} kind
 * @property {number} [rate] Messages per second.
 */

/** The rate from which single messages merge into a band. */
const BAND_RATE = 100;

/**
 * @param {RingNode[]} nodes
 * @param {Flow[]} flows
 * @param {number[][]} [cuts] The links that drop all messages, each as sender and receiver.
 */
export function ring(nodes, flows, cuts = []) {
  /** @type {(from: number, to: number) => boolean} */
  const isCut = (from, to) => from !== to && cuts.some((cut) => cut[0] === from && cut[1] === to);
  const radius = nodes.length > 6 ? 28 : 38;
  const angles = nodes.map((_, index) => (2 * Math.PI * index) / nodes.length);
  // An odd ring has no node at the bottom, so it is centred by its extent.
  const lowest = Math.max(...angles.map((angle) => -Math.cos(angle)));
  const orbit = nodes.length > 1 ? 236 / (1 + lowest) : 0;
  const top = nodes.length > 1 ? 72 : 190;
  const centres = new Map(
    nodes.map(({ id }, index) => [
      id,
      { x: 240 + 1.12 * orbit * Math.sin(angles[index]), y: top + orbit * (1 - Math.cos(angles[index])) },
    ]),
  );

  /** Each direction has a lane of its own. @type {(from: number, to: number, shift: number) => Record<string, number>} */
  const lane = (from, to, shift) => {
    const [a, b] = [centres.get(from), centres.get(to)];
    if (!a || !b) throw new Error(`no lane from node ${from} to node ${to}`);
    const length = Math.hypot(b.x - a.x, b.y - a.y);
    const [x, y, gap] = [(b.x - a.x) / length, (b.y - a.y) / length, radius + 14];
    const [x1, y1] = [a.x + x * gap - y * shift, a.y + y * gap + x * shift];
    return { x1, y1, x2: x1 + x * (length - 2 * gap), y2: y1 + y * (length - 2 * gap), pathLength: 100 };
  };
  /** Draws a cut on the link, or on one lane if the other direction works. @type {(from: number, to: number) => Content} */
  const cut = (from, to) => {
    const isMutual = isCut(to, from);
    if (!isCut(from, to) || (isMutual && from > to)) return null;
    const { x1, y1, x2, y2 } = lane(from, to, isMutual ? 0 : 7);
    return h(
      "g.cut",
      null,
      h("title", null, isMutual ? `Cut between nodes ${from} and ${to}` : `Cut from node ${from} to node ${to}`),
      h("line", { x1, y1, x2, y2 }),
      h("path", { d: `M${(x1 + x2) / 2 - 6} ${(y1 + y2) / 2 - 6}l12 12m0 -12l-12 12` }),
    );
  };
  const delivered = flows.filter(({ from, to }) => !isCut(from, to));
  // Every lane is always drawn, so that an update does not restart the animation of the others.
  const lanes = nodes.flatMap(({ id: from }) =>
    nodes.map(({ id: to }) => {
      const { kind, rate = 0 } = delivered.findLast((flow) => flow.from === from && flow.to === to) ?? {};
      const density = rate >= BAND_RATE ? "band" : rate > 10 && kind !== "heartbeat" ? "dense" : "";
      const width = rate >= BAND_RATE ? `stroke-width:${Math.min(2 * Math.log10(rate) + 1, 10).toFixed(1)}` : "";
      return [
        from < to && !(isCut(from, to) && isCut(to, from)) && h("line.edge", { ...lane(from, to, 0) }),
        cut(from, to),
        from !== to && h("line.flow", { ...lane(from, to, 7), class: `${kind ?? "idle"} ${density}`, style: width }),
      ];
    }),
  );

  const circles = nodes.map(({ id, role, label, term, timer, isMarked }) => {
    const { x, y } = centres.get(id) ?? { x: 0, y: 0 };
    // A label stands on the outside, clear of the lanes.
    const [isAbove, shift] = [y < 150, Math.abs(x - 240) > 135 && y < 250 ? 34 * Math.sign(x - 240) : 0];
    return h(
      "g.ring-node",
      { class: `${role} ${isMarked ? "marked" : ""}`, transform: `translate(${x} ${y})`, "data-node": id },
      h("circle.timer", { r: radius + 6, pathLength: 1, style: `stroke-dasharray:${timer ?? 0} 2` }),
      h("circle.body", { r: radius }),
      h("text.name", { y: term === undefined ? 5 : -2 }, `Node ${id}`),
      h("text.term", { y: 15 }, term !== undefined && `term ${term}`),
      h("text.role", { x: shift, y: isAbove ? -radius - 16 : radius + 26 }, label),
    );
  });
  const description = nodes.map(({ id, label }) => `Node ${id}: ${label}`).join(". ");
  return h("svg.ring", { viewBox: "0 0 480 384", role: "img", "aria-label": description }, lanes, circles);
}
