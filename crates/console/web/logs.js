// The drawing of a group's logs: their ends, and the latest point of divergence.

import { termAt } from "./divergence.js";
import { h } from "./dom.js";
import { count } from "./format.js";
import { card, legend, note } from "./widgets.js";

/** The number of common entries shown before a point of divergence. */
const CONTEXT_CELLS = 4;

/** @type {(first: number, length: number) => number[]} */
const indexRange = (first, length) => Array.from({ length }, (_, offset) => first + offset);

/**
 * Returns the indexes to show. If the end has moved far from `focus`, a `null` stands for the entries between them.
 * @param {number} width
 * @param {number} end
 * @param {number} [focus]
 * @returns {(number | null)[]}
 */
function logColumns(width, end, focus = Infinity) {
  const [start, tailStart] = [focus - CONTEXT_CELLS, end - width + 1].map((index) => Math.max(1, index));
  if (start >= tailStart) return indexRange(tailStart, width);
  const half = width / 2;
  return [...indexRange(start, half), null, ...indexRange(end - half + 2, half - 1)];
}

/** @type {(first: number, last: number) => string} */
const entrySpan = (first, last) =>
  first === last ? `entry ${count(first)}` : `entries ${count(first)} to ${count(last)}`;

/** @type {(replica: Replica, index: number | null, divergesAt?: number) => VNode} */
function logCell(replica, index, divergesAt = Infinity) {
  if (index === null) return h("span.cell.blank", null, "…");
  const term = termAt(replica, index);
  if (term === undefined) return h("span.cell", { class: index <= replica.last && "compacted" });
  const classes = [`tone-${term % 8}`, index > replica.commit && "uncommitted", index >= divergesAt && "divergent"];
  return h(
    "span.cell.entry",
    { class: classes.filter(Boolean).join(" "), title: `Entry ${index}, term ${term}` },
    term,
  );
}

/** Draws the entries that a repair replaced. @type {(overwrite: Overwrite, columns: (number | null)[]) => VNode} */
function overwrittenCells({ from, before }, columns) {
  const cells = columns.map((index) => {
    const term = index !== null && index >= from ? termAt(before, index) : undefined;
    if (term === undefined) return h("span.cell.blank");
    return h("span.cell.overwritten", { title: `Entry ${index} had term ${term}` }, term);
  });
  return h("div.cells.former", null, cells);
}

/** @type {(history: LogHistory, member: LogMember, columns: (number | null)[], end: number) => VNode} */
function logRow(history, { node, absence }, columns, end) {
  const replica = history.replicas.get(node);
  /** @type {(...content: Content[]) => VNode} */
  const row = (...content) => h("div.log", { "data-node": node }, h("span.log-name", null, `Node ${node}`), content);
  if (!replica) return row(h("span.log-absent", null, absence));
  if (replica.last + 1 < (columns[0] ?? 0)) {
    const lag = `${count(end - replica.last)} entries behind`;
    return row(h("span.log-absent", null, `${absence ?? lag}: its log ends at ${count(replica.last)}`));
  }
  const overwrite = history.overwritten.get(node);
  const cells = columns.map((index) => logCell(replica, index, history.divergent.get(node)));
  const marks = /** @type {const} */ (["durable", "commit", "applied"]).map((mark) => {
    const covered = columns.findLastIndex((index) => index !== null && index <= replica[mark]) + 1;
    return h("span.mark", { class: mark, style: `width:${absence ? 0 : (100 * covered) / columns.length}%` });
  });
  const [durable, committed, applied] = [replica.durable, replica.commit, replica.applied].map(count);
  const indexes = `durable ${durable}\ncommitted ${committed}\napplied ${applied}`;
  return row(
    h(
      "div",
      { "aria-hidden": "true" },
      overwrite && columns.includes(overwrite.from) && overwrittenCells(overwrite, columns),
      h("div.cells", null, cells),
      marks,
    ),
    h("span.log-indexes", null, absence ? `${absence},\nas last seen` : indexes),
  );
}

/** Describes a node's divergent or overwritten tail. @type {(history: LogHistory, node: number, columns: (number | null)[]) => string | undefined} */
function tailSentence({ divergent, overwritten }, node, columns) {
  const [from, overwrite] = [divergent.get(node), overwritten.get(node)];
  if (from !== undefined) return `Node ${node} diverges at entry ${count(from)}.`;
  if (!overwrite || !columns.includes(overwrite.from)) return undefined;
  return `Node ${node} had ${entrySpan(overwrite.from, overwrite.before.last)} overwritten.`;
}

/**
 * @param {LogHistory} history
 * @param {LogMember[]} members
 * @param {number} width The number of columns, which is even.
 */
export function logsCard(history, members, width) {
  const end = Math.max(0, ...[...history.replicas.values()].map(({ last }) => last));
  const columns = logColumns(width, end, history.focus);
  // Long indexes need the room of their neighbours.
  const anchor = Math.max(0, columns.indexOf(history.focus ?? 0));
  const labels = columns.map((index, at) => {
    const isLabelled = index !== null && (end < 100 || (at - anchor) % 4 === 0);
    return h("span", { class: index === history.focus && "focus" }, isLabelled && count(index));
  });
  const sentences = members.flatMap(({ node }) => tailSentence(history, node, columns) ?? []);
  const keys = { durable: "Durable", commit: "Committed", applied: "Applied" };
  return card(
    "Logs",
    note("An entry shows its term, and is hollow until committed"),
    h("div.log.ruler", { "aria-hidden": "true" }, h("span", null, "Index"), h("div.cells", null, labels)),
    members.map((member) => logRow(history, member, columns, end)),
    h("p", { role: "status" }, sentences.join(" ")),
    legend(Object.entries({ ...keys, divergent: "Divergent", overwritten: "Overwritten" })),
  );
}
