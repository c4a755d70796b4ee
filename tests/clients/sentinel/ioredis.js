const Redis = require("ioredis");
const { count, sentinels } = require("./count");

const store = new Redis({ sentinels, name: "mymaster", socketTimeout: 3000, sentinelCommandTimeout: 1000 });
store.on("error", (error) => console.error(error.message));
count(() => store.incr("ioredis"));
