const Redis = require("ioredis");
const { count, sentinels } = require("./count");

const store = new Redis({ sentinels, name: "mymaster" });
store.on("error", (error) => console.error(error.message));
count(() => store.incr("ioredis"));
