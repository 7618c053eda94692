// A BullMQ worker for `cargo xtask bench applications`; queues.rs describes the contract.
const { appendFileSync, openSync, writeSync } = require("node:fs");
const { Queue, Worker } = require("bullmq");

const CHAINS = 32;
const CONCURRENCY = 16;

const connection = { host: "127.0.0.1", port: Number(process.env.BENCH_PORT) };
const done = openSync(process.env.BENCH_DONE, "a");
const queue = new Queue("bench", { connection, defaultJobOptions: { removeOnComplete: 100 } });

function logError(error) {
  appendFileSync(process.env.BENCH_ERRORS, `${error.message}\n`);
}

async function relay(job) {
  await queue.add(job.name, job.data);
  writeSync(done, ".");
}

const worker = new Worker(queue.name, relay, { connection, concurrency: CONCURRENCY });
worker.on("failed", (_job, error) => logError(error));
worker.on("error", logError);
queue.on("error", logError);

const first = { name: "relay", data: { payload: "x".repeat(64) } };
queue.addBulk(Array(CHAINS).fill(first)).catch(logError);
