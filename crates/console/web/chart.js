// A line chart over time, with marks for events.

import { h } from "./dom.js";
import { clock } from "./format.js";

/**
 * @typedef {object} Chart
 * @property {string} label
 * @property {[number, number]} span The first and the last time.
 * @property {number} step The time between two points.
 * @property {{ name: string, tone: string, points: [number, number | null][] }[]} lines
 * @property {JournalEntry[]} marks
 * @property {(value: number) => string} format
 * @property {number | undefined} cursor The time under the pointer.
 * @property {(time?: number) => void} moveCursor
 */

/** Rounds up to a number whose half is also round. @type {(value: number) => number} */
function ceiling(value) {
  const unit = 10 ** Math.floor(Math.log10(value));
  return unit * ([1, 2, 3, 4, 6, 8].find((factor) => factor * unit >= value) ?? 10);
}

/** @type {(chart: Chart) => Content} */
export function chart({ label, span: [from, to], step, lines, marks, format, cursor, moveCursor }) {
  const top = ceiling(Math.max(1, ...lines.flatMap(({ points }) => points.map(([, value]) => value ?? 0))));
  const x = (/** @type {number} */ time) => Math.min(100, Math.max(0, (100 * (time - from)) / (to - from))).toFixed(2);
  const paths = lines.map(({ tone, points }) => {
    const segments = points.map(([time, value], index) => {
      if (value === null) return "";
      const isJoined = index > 0 && points[index - 1][1] !== null && time - points[index - 1][0] <= step;
      return `${isJoined ? "L" : "M"}${x(time)} ${(100 - (100 * value) / top).toFixed(2)}h0`;
    });
    return h("path", { class: tone, d: segments.join("") });
  });
  /** @type {(name: string, time: number, title?: string) => VNode} */
  const rule = (name, time, title) =>
    h("line", { class: name, x1: x(time), x2: x(time), y1: 0, y2: 100 }, title && h("title", null, title));
  const onpointermove = (/** @type {PointerEvent} */ { currentTarget, clientX }) => {
    const { left, width } = /** @type {Element} */ (currentTarget).getBoundingClientRect();
    moveCursor(Math.round((from + ((clientX - left) / width) * (to - from)) / step) * step);
  };
  const readings = lines.map(({ name, tone, points }) => {
    const value = points.find(([time]) => time === (cursor ?? to))?.[1] ?? null;
    return h(
      "li",
      null,
      h("span.swatch", { class: tone }),
      `${name} `,
      h("b", null, value === null ? "–" : format(value)),
    );
  });
  const labels = (/** @type {string[]} */ texts) => texts.map((text) => h("span", null, text));
  return [
    h(
      "div.chart",
      null,
      h("div.y-axis", null, labels([format(top), format(top / 2), "0"])),
      h(
        "svg",
        {
          viewBox: "0 0 100 100",
          preserveAspectRatio: "none",
          role: "img",
          "aria-label": label,
          onpointermove,
          onpointerleave: () => moveCursor(),
        },
        h("path.grid", { d: "M0 0H100M0 50H100M0 100H100" }),
        marks.filter(({ time }) => time >= from).map(({ kind, time, text }) => rule(kind, time, text)),
        paths,
        cursor !== undefined && rule("cursor", cursor),
      ),
      h("div.x-axis", null, labels([from, (from + to) / 2, to].map(clock))),
    ),
    h("ul.legend", null, readings, h("li", null, `at ${clock(cursor ?? to)}`)),
  ];
}
