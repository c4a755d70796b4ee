// The entry point of `kontiki sim --html`: a player for a recorded run.

import { h, patch, withValue } from "./dom.js";
import { plural } from "./format.js";
import { raftView } from "./raft-view.js";
import { button, card, empty, groupSelect, heading, note, table } from "./widgets.js";

/** The real time for which a frame is shown, at half the simulated speed. */
const FRAME_MS = 200;

/** @type {Recording} */
const recording = JSON.parse(document.getElementById("recording")?.textContent ?? "");
const { frames } = recording;
const groups = [...new Set(frames.flatMap((frame) => Object.keys(frame.groups).map(Number)))];
const player = { group: groups.find((id) => id > 0) ?? 0, index: 0, isPlaying: false };
const view = raftView(draw);

/** @type {(millis: number) => string} */
const seconds = (millis) => `${(millis / 1000).toFixed(1)} s`;

/** @type {(index: number) => RaftSnapshot} */
function snapshotAt(index) {
  const { time, groups: replicas, missing } = frames[index];
  const { group } = player;
  const events = recording.events.filter((event) => event.group === group && event.time <= time);
  return { time, group, groups, voters: [], replicas: replicas[group] ?? [], events, isolated: [], missing };
}

/** @type {(changes: Partial<typeof player>) => void} */
function update(changes) {
  Object.assign(player, changes);
  view.reset();
  draw();
}

/** Goes to the first frame after `time`. @type {(time: number) => void} */
function goTo(time) {
  const index = frames.findIndex((frame) => frame.time > time);
  update({ index: index < 0 ? frames.length - 1 : index });
}

function draw() {
  const { group, index, isPlaying } = player;
  const snapshot = snapshotAt(index);
  const { ring, election, logs } = view.render(snapshot, index > 0 ? snapshotAt(index - 1) : undefined);
  const wins = recording.events.filter((event) => event.group === group && event.step === "won");
  const next = wins.find(({ time }) => time > snapshot.time);
  const faults = recording.faults.map(({ time, name }) => [
    button(seconds(time), () => goTo(time), { class: "link" }),
    name,
  ]);
  const controls = h(
    "div.player",
    null,
    button(isPlaying ? "Pause" : "Play", () => update({ isPlaying: !isPlaying }), { class: "primary" }),
    h("input", {
      type: "range",
      min: 0,
      max: frames.length - 1,
      "aria-label": "Simulated time",
      "aria-valuetext": seconds(snapshot.time),
      value: index,
      oninput: withValue((value) => update({ index: Number(value) })),
    }),
    note(`${seconds(snapshot.time)} of ${seconds(frames[frames.length - 1].time)}`),
    button("Next election", () => next && goTo(next.time + 20), { disabled: !next }),
  );
  patch(document.body, [
    h("header.top", null, h("span.brand", null, "Kontiki"), note("Deterministic simulation")),
    h(
      "main",
      null,
      heading(
        `Seed ${recording.seed}`,
        groupSelect(groups, group, (group) => update({ group })),
      ),
      recording.violation !== null && h("p.notice.bad", null, `Violation: ${recording.violation}`),
      card("Timeline", note(plural(wins.length, "election")), controls),
      h("div.columns", null, ring, election),
      logs,
      card("Planned faults", null, faults.length ? table("Faults", ["Time", "Fault"], faults) : empty("None.")),
    ),
  ]);
}

setInterval(() => {
  if (!player.isPlaying) return;
  update(player.index + 1 < frames.length ? { index: player.index + 1 } : { isPlaying: false });
}, FRAME_MS);
draw();
