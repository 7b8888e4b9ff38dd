// The settings and connections that the site, the worker and the nightly job share.
const { Pool } = require("pg");

exports.TITLE = "Notes, edition 0";
exports.database = new Pool({ connectionString: process.env.DATABASE_URL });
exports.redis = { host: "redis" };
