const { createSentinel } = require("redis");
const { count, sentinels } = require("./count");

const store = createSentinel({
  name: "mymaster",
  sentinelRootNodes: sentinels,
  sentinelClientOptions: { socket: { socketTimeout: 3000 }, pingInterval: 1000 },
});
store.on("error", (error) => console.error(error.message));
store.connect().then(() => count(() => store.incr("node-redis")));
