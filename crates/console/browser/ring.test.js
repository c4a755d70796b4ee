// The drawing of a group.

import assert from "node:assert/strict";
import { test } from "node:test";
import { ring } from "../web/ring.js";

test("messages merge into a band as their rate grows", () => {
  const nodes = [1, 2].map((id) => ({ id, role: "follower", label: "" }));
  const classOf = (rate) =>
    ring(nodes, [{ from: 1, to: 2, kind: "append", rate }])
      .children.map((child) => child.attributes?.class?.trim())
      .find((name) => name?.includes("append"));
  assert.deepEqual([4, 50, 5000].map(classOf), ["flow append", "flow append dense", "flow append band"]);
});
