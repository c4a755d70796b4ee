// Two Socket.IO servers with clients: what an adapter between them is for.

const assert = require("node:assert/strict");
const { Server } = require("socket.io");
const { io } = require("socket.io-client");
const given = require("./given");

async function serve(adapter) {
  const server = new Server({ adapter, serveClient: false });
  server.on("connection", (socket) => socket.on("join", (room, done) => done(socket.join(room))));
  server.listen(0, { host: "127.0.0.1" });
  await given.until(() => server.httpServer.address(), "a server listens");
  return server;
}

async function check(adapter) {
  const servers = [await serve(await adapter()), await serve(await adapter())];
  const heard = [];
  const clients = [0, 1, 2, 3].map((number) => {
    const { port } = servers[number % 2].httpServer.address();
    const client = io(`http://127.0.0.1:${port}`, { transports: ["websocket"] });
    client.on("news", (text) => heard.push(`${text} ${number}`));
    return client;
  });
  await given.until(() => clients.every((client) => client.connected), "clients connect");
  for (const client of clients.slice(0, 3)) await client.emitWithAck("join", "room");
  // Each server knows of the other's clients once their adapters are connected.
  for (const server of servers) {
    await given.until(async () => (await server.fetchSockets()).length === 4, "servers see each other's clients");
  }
  const members = clients.slice(0, 3).map((client) => client.id);
  for (const server of servers) {
    const fetched = await server.in("room").fetchSockets();
    assert.deepEqual(fetched.map((socket) => socket.id).sort(), members.sort());
  }

  const hears = async (expected) => {
    await given.until(() => heard.length >= expected.length, `${expected}`);
    assert.deepEqual(heard.splice(0).sort(), expected);
  };
  servers[0].to("room").emit("news", "room");
  await hears(["room 0", "room 1", "room 2"]);
  servers[1].emit("news", "all");
  await hears(["all 0", "all 1", "all 2", "all 3"]);
  servers[0].in("room").socketsLeave("room");
  await given.until(async () => (await servers[1].in("room").fetchSockets()).length === 0, "clients leave");
  servers[1].to("room").emit("news", "nobody");
  servers[1].emit("news", "end");
  await hears(["end 0", "end 1", "end 2", "end 3"]);
  clients.forEach((client) => client.disconnect());
  await Promise.all(servers.map((server) => server.close()));
}

module.exports = { check };
