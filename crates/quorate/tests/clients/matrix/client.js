// ioredis and node-redis, with the arguments and output that e2e/client_matrix.rs describes.
const { setTimeout: sleep } = require("node:timers/promises");

const TIMEOUT_MS = 2000;
const INTERVAL_MS = 50;

const [name, ...addresses] = process.argv.slice(2);
const nodes = addresses.map((address) => {
  const [host, port] = address.split(":");
  return { host, port: Number(port) };
});
const report = (error) => console.log(`error ${error}`);

function ioredisSentinel() {
  const { Redis } = require("ioredis");
  const client = new Redis({
    sentinels: nodes,
    name: "mymaster",
    failoverDetector: true,
    sentinelCommandTimeout: TIMEOUT_MS,
  });
  // ioredis gives up for good if +switch-master arrives while it is asking for the master.
  client.on("end", () => sleep(INTERVAL_MS).then(() => client.connect()).catch(report));
  return client.on("error", report);
}

function ioredisCluster() {
  const { Cluster } = require("ioredis");
  return new Cluster(nodes, { redisOptions: { socketTimeout: TIMEOUT_MS } }).on("error", report);
}

// node-redis notices a silent server only through an idle socket, so pings keep healthy ones busy.
const nodeRedisOptions = () => ({
  pingInterval: TIMEOUT_MS / 4,
  socket: { socketTimeout: TIMEOUT_MS, reconnectStrategy: INTERVAL_MS },
});

function nodeRedisSentinel() {
  const { createSentinel } = require("redis");
  const client = createSentinel({
    name: "mymaster",
    sentinelRootNodes: nodes,
    nodeClientOptions: nodeRedisOptions(),
    sentinelClientOptions: nodeRedisOptions(),
  });
  return client.on("error", report).connect();
}

function nodeRedisCluster() {
  const { createCluster } = require("redis");
  const rootNodes = nodes.map((socket) => ({ socket }));
  const client = createCluster({ rootNodes, defaults: nodeRedisOptions() });
  return client.on("error", report).connect();
}

// node-redis gives up if its first connection fails, as it can on a busy machine.
async function retry(connect) {
  for (;;) {
    const client = await connect().catch(report);
    if (client) return client;
    await sleep(TIMEOUT_MS);
  }
}

async function write(client) {
  for (let number = 0; ; number++) {
    const key = `${name}:${number}`;
    await client.set(key, String(number)).then(() => console.log(`ok ${number}`), report);
    await sleep(INTERVAL_MS);
  }
}

function subscribe(client) {
  client.on("connect", () => console.log("connected"));
  client.on("message", (_channel, number) => console.log(`ok ${number}`));
  return client.subscribe("numbers");
}

const programs = {
  "ioredis/sentinel": () => write(ioredisSentinel()),
  "ioredis/cluster": () => write(ioredisCluster()),
  "ioredis/subscriber": () => subscribe(ioredisSentinel()),
  "node-redis/sentinel": () => retry(nodeRedisSentinel).then(write),
  "node-redis/cluster": () => retry(nodeRedisCluster).then(write),
};
process.stdout.on("error", () => process.exit(1));
programs[name]();
