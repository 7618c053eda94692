// sentinel.js KEY PORT...: writes through Sentinel until standard input ends.
const { setTimeout: sleep } = require("node:timers/promises");
const Redis = require("ioredis");

async function main([key, ...ports]) {
  const sentinels = ports.map((port) => ({ host: "127.0.0.1", port: Number(port) }));
  const redis = new Redis({ sentinels, name: "mymaster", failoverDetector: true });
  // The client reconnects and repeats its commands.
  redis.on("error", () => {});
  process.stdin.resume();
  let done = 0;
  while (!process.stdin.readableEnded) {
    await redis.sadd(key, done);
    console.log(`done ${++done}`);
    await sleep(20);
  }
  const found = await redis.scard(key);
  console.log(`${found === done ? "fine" : "lost"}: ${found} of ${done}`);
  process.exit(0);
}

main(process.argv.slice(2));
