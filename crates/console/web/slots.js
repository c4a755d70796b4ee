// The slots page: a heat map of the 16,384 slots, their owners, and the migrations in progress.

import { subscribe } from "./api.js";
import { h } from "./dom.js";
import { bytes, capitalize, compact, count, groupName, plural } from "./format.js";
import { badge, card, empty, heading, legend, loaded, meter, missingNodes, note, table } from "./widgets.js";

const SLOTS = 16_384;
const COLUMNS = 256;
const CELL_PIXELS = 8;
const OWNERS_SHOWN = 16;
/** The share of all requests from which a slot gets a halo. */
const HALO_SHARE = 0.02;

/** @type {(group: number | null) => string} */
const toneOfGroup = (group) => (group === null ? "muted" : `tone-${(group + 7) % 8}`);

/** @type {(canvas: HTMLCanvasElement, snapshot: SlotsSnapshot) => void} */
function paint(canvas, { ranges, heat, migrations }) {
  const context = canvas.getContext("2d");
  if (!context) return;
  const style = getComputedStyle(document.documentElement);
  /** @type {(first: number, last: number, colour: string, opacity: number, stride?: number) => void} */
  const fill = (first, last, colour, opacity, stride = 1) => {
    Object.assign(context, { fillStyle: style.getPropertyValue(`--${colour}`), globalAlpha: opacity });
    for (let slot = first; slot <= last; slot++) {
      const [column, row] = [slot % COLUMNS, Math.floor(slot / COLUMNS)];
      if ((column + row) % stride > 0) continue;
      context.fillRect(column * CELL_PIXELS, row * CELL_PIXELS, CELL_PIXELS, CELL_PIXELS);
    }
  };
  context.clearRect(0, 0, canvas.width, canvas.height);
  // Colours cannot tell many owners apart, so shades then only mark the boundaries.
  const hasManyOwners = new Set(ranges.map(([, , group]) => group)).size > OWNERS_SHOWN;
  ranges.forEach(([first, last, group], index) => {
    if (hasManyOwners) fill(first, last, "tone-0", index % 2 ? 0.08 : 0.16);
    else fill(first, last, toneOfGroup(group), 0.2);
  });
  for (const { ranges } of migrations ?? []) {
    for (const [first, last] of ranges) {
      fill(first, last, "text", 0.2);
      fill(first, last, "text", 0.6, 3);
    }
  }
  const total = heat.reduce((sum, [, rate]) => sum + rate, 0);
  // The scale is logarithmic, or one hot slot would hide all others.
  const hottest = Math.log1p(heat.reduce((highest, [, rate]) => Math.max(highest, rate), 10));
  for (const [slot, rate] of heat) {
    const intensity = (Math.log1p(rate) / hottest) ** 2;
    fill(slot, slot, "heat", 0.08 + 0.92 * intensity);
    if (intensity < 0.3 || rate < HALO_SHARE * total) continue;
    // A single cell is easy to miss, so an outlier gets a halo.
    const [x, y] = [slot % COLUMNS, Math.floor(slot / COLUMNS)].map((cell) => (cell + 0.5) * CELL_PIXELS);
    context.globalAlpha = 0.3;
    context.beginPath();
    context.arc(x, y, (1 + 2.5 * intensity) * CELL_PIXELS, 0, 2 * Math.PI);
    context.fill();
  }
}

/** @type {(ranges: [number, number, ...unknown[]][]) => string} */
function rangeList(ranges) {
  const shown = ranges.slice(0, 3).map(([first, last]) => (first === last ? first : `${first}–${last}`));
  return shown.join(", ") + (ranges.length > 3 ? ` and ${ranges.length - 3} more` : "");
}

/** @type {(snapshot: SlotsSnapshot) => VNode} */
function owners({ ranges, heat }) {
  const rates = new Float64Array(SLOTS);
  for (const [slot, rate] of heat) rates[slot] = rate;
  /** @type {Map<number | null, { ranges: SlotsSnapshot["ranges"], slots: number, rate: number }>} */
  const groups = new Map();
  for (const range of ranges) {
    const [first, last, group] = range;
    const owner = groups.get(group) ?? { ranges: [], slots: 0, rate: 0 };
    owner.ranges.push(range);
    owner.slots += last - first + 1;
    owner.rate += rates.subarray(first, last + 1).reduce((sum, rate) => sum + rate, 0);
    groups.set(group, owner);
  }
  const isCut = groups.size > OWNERS_SHOWN;
  const ordered = [...groups].sort(([a, left], [b, right]) => (isCut ? right.rate - left.rate : (a ?? 0) - (b ?? 0)));
  const total = rates.reduce((sum, rate) => sum + rate, 0);
  const rows = ordered
    .slice(0, OWNERS_SHOWN)
    .map(([group, { ranges, slots, rate }]) => [
      [!isCut && h("span.swatch", { class: toneOfGroup(group) }), groupName(group)],
      count(slots),
      rangeList(ranges),
      total > 0 ? [`${Math.round((100 * rate) / total)}%`, meter(rate / total)] : "–",
    ]);
  const remark = isCut ? `The busiest ${OWNERS_SHOWN} of ${count(groups.size)} groups` : plural(groups.size, "group");
  return card("Owners", note(remark), table("Owners", ["Group", ">Slots", "Ranges", "Share of the load"], rows));
}

/** @type {(migrations: Migration[] | null) => Content} */
function migrationList(migrations) {
  if (!migrations) return empty("Unknown, because the controller has no majority.");
  if (migrations.length === 0) return empty("No slots are migrating.");
  const rows = migrations.map(({ ranges, from, to, stage, sent_bytes }) => [
    rangeList(ranges),
    `${groupName(from)} → ${groupName(to)}`,
    badge("accent", capitalize(stage.replaceAll(/[-_]/g, " "))),
    sent_bytes === null ? "–" : bytes(sent_bytes),
  ]);
  return table("Migrations", ["Slots", "Direction", "Stage", ">Sent"], rows);
}

/** @type {Page} */
export function slotsPage(context) {
  /** @type {Feed<SlotsSnapshot>} */
  const feed = subscribe(context, "slots");
  /** @type {SlotsSnapshot | undefined} */
  let painted;
  /** The slot under the pointer. @type {number | undefined} */
  let pointed;
  const point = (/** @type {PointerEvent} */ { type, target, offsetX, offsetY }) => {
    const cell = /** @type {Element} */ (target).clientWidth / COLUMNS;
    const slot = Math.floor(offsetY / cell) * COLUMNS + Math.floor(offsetX / cell);
    pointed = type === "pointermove" && slot >= 0 && slot < SLOTS ? slot : undefined;
    context.redraw();
  };

  /** @type {(snapshot: SlotsSnapshot) => VNode} */
  function heatMap(snapshot) {
    const hottest = snapshot.heat.reduce((best, it) => (it[1] > best[1] ? it : best), [-1, 0])[0];
    const slot = pointed ?? hottest;
    const owner = snapshot.ranges.find(([first, last]) => first <= slot && slot <= last)?.[2] ?? null;
    const rate = snapshot.heat.find(([it]) => it === slot)?.[1] ?? 0;
    const label = pointed === undefined ? "Hottest: slot" : "Slot";
    const reading = `${label} ${slot} in ${groupName(owner).toLowerCase()} · ${compact(rate)} requests per second`;
    const canvas = h("canvas.heat-map", {
      width: COLUMNS * CELL_PIXELS,
      height: (SLOTS / COLUMNS) * CELL_PIXELS,
      role: "img",
      "aria-label": "The slots in rows of 256, tinted by owner and shaded by load",
      onpointermove: point,
      onpointerleave: point,
      after: (/** @type {HTMLCanvasElement} */ element) => {
        if (painted !== snapshot) paint(element, snapshot);
        painted = snapshot;
      },
    });
    const key = legend(Object.entries({ heat: "Requests, sampled while this page is open", migrating: "Migrating" }));
    return card("16,384 slots", note(slot < 0 ? "No requests sampled yet" : reading), canvas, key);
  }

  return () => [
    heading("Slots"),
    loaded(feed, (snapshot) => [
      missingNodes(snapshot.missing),
      heatMap(snapshot),
      h("div.columns", null, owners(snapshot), card("Migrations", null, migrationList(snapshot.migrations))),
    ]),
  ];
}
