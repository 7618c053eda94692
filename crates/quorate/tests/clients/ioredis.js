// ioredis' Cluster while the cluster changes. Run by e2e/clients.rs with the ports of the nodes.
//
// Writes until its input ends, says how far it is, and checks in the end what it wrote.

const assert = require("assert");
const Redis = require("ioredis");

const ports = process.argv.slice(2).map(Number);
const KEYS = 50;

async function main() {
  const r = new Redis.Cluster(ports.map((port) => ({ host: "127.0.0.1", port })));
  r.on("error", () => {});
  assert.equal(await r.mset("{a}x", 1, "{a}y", 2), "OK");
  assert.deepEqual(await r.mget("{a}x", "{a}y"), ["1", "2"]);
  assert.equal(await r.eval("return redis.call('INCR', KEYS[1])", 1, "scripted"), 1);
  let ended = false;
  process.stdin.resume();
  process.stdin.on("end", () => (ended = true));
  const [last, errors] = [{}, {}];
  let n = 0;
  while (!ended) {
    n += 1;
    const key = `key${n % KEYS}`;
    for (;;) {
      try {
        assert.equal(await r.set(key, n), "OK");
        break;
      } catch (error) {
        const word = String(error.message).split(" ")[0];
        assert.notEqual(word, "MOVED");
        errors[word] = (errors[word] || 0) + 1;
      }
    }
    last[key] = String(n);
    if (n % 50 == 0) console.log(`done ${n}`);
  }
  for (const [key, value] of Object.entries(last)) assert.equal(await r.get(key), value, key);
  console.log(`fine: ${n} writes with ioredis; errors on the way: ${JSON.stringify(errors)}`);
  r.disconnect();
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
