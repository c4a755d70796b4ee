const { createSentinel } = require("redis");
const { count, sentinels } = require("./count");

const store = createSentinel({ name: "mymaster", sentinelRootNodes: sentinels });
store.on("error", (error) => console.error(error.message));
store.connect().then(() => count(() => store.incr("node-redis")));
