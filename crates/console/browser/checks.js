// Assertions that hold for every page.

import assert from "node:assert/strict";
import axe from "axe-core";

/** Checks accessibility in both colour schemes, and that a narrow window needs no horizontal scrolling. */
export async function assertUsable(page) {
  await page.evaluate(axe.source);
  for (const [colorScheme, width] of [
    ["dark", 380],
    ["light", 1200],
  ]) {
    await page.emulateMedia({ colorScheme });
    await page.setViewportSize({ width, height: 800 });
    // The option `preload` would fetch the style sheet in a way that the content security policy forbids.
    const { violations } = await page.evaluate(() => window.axe.run({ preload: false }));
    const findings = violations.map(({ id, nodes }) => `${id}: ${nodes[0].html} ${nodes[0].failureSummary}`);
    assert.deepEqual(findings, [], `${page.url()}, ${colorScheme}`);
    assert.ok((await page.evaluate(() => document.documentElement.scrollWidth)) <= width, `${page.url()} overflows`);
  }
}
