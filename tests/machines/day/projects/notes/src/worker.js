// Marks each note of the queue as indexed.
const { Worker } = require("bullmq");
const { database, redis } = require("./settings");

const index = (job) => database.query("update notes set is_indexed = true where id = $1", [job.data.id]);
const worker = new Worker("index", index, { connection: redis });

process.on("SIGTERM", () => worker.close().then(() => process.exit()));
