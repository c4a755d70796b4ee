// express-session with connect-redis: what a visitor left stays on the server.

const assert = require("node:assert/strict");
const path = require("node:path");
// The package exports itself only to `import`, which ignores NODE_PATH.
const { RedisStore } = require(path.join(process.env.NODE_PATH, "connect-redis/dist/connect-redis.js"));
const express = require("express");
const session = require("express-session");
const { createClient } = require("redis");
const given = require("./given");

async function main() {
  const client = await createClient({ url: given.url }).connect();
  const store = new RedisStore({ client, prefix: `${given.prefix}:`, ttl: 600 });
  const app = express();
  app.use(session({ store, secret: "secret", resave: false, saveUninitialized: false }));
  app.get("/add/:item", (request, response) => {
    request.session.basket = [...(request.session.basket ?? []), request.params.item];
    response.json(request.session.basket);
  });
  app.get("/leave", (request, response) => request.session.destroy(() => response.json([])));
  const server = await new Promise((resolve) => {
    const listening = app.listen(0, "127.0.0.1", () => resolve(listening));
  });

  const cookies = {};
  const get = async (visitor, route) => {
    const headers = cookies[visitor] ? { cookie: cookies[visitor] } : {};
    const answer = await fetch(`http://127.0.0.1:${server.address().port}${route}`, { headers });
    cookies[visitor] = answer.headers.get("set-cookie")?.split(";")[0] ?? cookies[visitor];
    return answer.json();
  };
  assert.deepEqual(await get("one", "/add/tea"), ["tea"]);
  assert.deepEqual(await get("other", "/add/milk"), ["milk"]);
  assert.deepEqual(await get("one", "/add/cake"), ["tea", "cake"]);
  const [first] = await client.keys(`${given.prefix}:*`);
  assert.ok((await client.ttl(first)) > 500);
  await get("one", "/leave");
  assert.deepEqual(await get("one", "/add/tea"), ["tea"]);
  assert.equal(await new Promise((resolve) => store.length((_, count) => resolve(count))), 2);
  return "sessions";
}

given.program("connect-redis", main);
