// Shared by the Node.js programs: the Sentinels' addresses, the end of the input, and a counter.

const { setTimeout: sleep } = require("node:timers/promises");

const sentinels = process.argv.slice(2).map((address) => {
  const [host, port] = address.split(":");
  return { host, port: Number(port) };
});
const inputEnded = new Promise((resolve) => process.stdin.on("end", resolve).resume());

// Calls `increment` in a loop, and five more times after the input ends.
async function count(increment) {
  let hasEnded = false;
  inputEnded.then(() => (hasEnded = true));
  for (let remaining = 5; remaining > 0; await sleep(20)) {
    try {
      await increment();
      console.log(Date.now());
      remaining -= Number(hasEnded);
    } catch (error) {
      console.error(error.message);
    }
  }
  process.exit(0);
}

module.exports = { count, inputEnded, sentinels, sleep };
