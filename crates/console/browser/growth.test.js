// The playground on the README's cluster, which has one group until it grows.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { assertUsable } from "./checks.js";
import { cardOf, openPage, startBrowser, startCluster, until } from "./support.js";

let browser, cluster;
before(async () => {
  [browser, cluster] = await Promise.all([startBrowser(), startCluster({ args: [] })]);
});
after(() => Promise.all([browser?.close(), cluster?.stop()]));

const api = async (path) => (await fetch(`${cluster.url}/api/${path}`)).json();

test("a migration of the only group's slots adds a node, and shows its progress", async () => {
  const { page, errors } = await openPage(browser, `${cluster.url}/#playground`);
  await page.getByText("One group has all slots").waitFor();
  await assertUsable(page);
  await page.getByRole("button", { name: "Migrate slots" }).click();
  await page.getByRole("button", { name: "Kill node 4" }).waitFor();
  await page.getByText(/Resharding to 4 groups for 4 nodes: [1-9]\d* of 12288 slots moved/).waitFor();
  await until("slots of a new group", async () => (await api("slots")).ranges?.some(([, , group]) => group > 1));
  assert.match(await cardOf(page, "Counter").innerText(), /Lost\s+0\s/);
  assert.deepEqual(errors, []);
});
